/**
 * Hosts on a private network, for tests that drive them from outside with shell commands. Each has
 * its own name, address, mounts, /run and /dev/shm. Closing ends all of their processes. Needs root.
 */
import { execFile } from "node:child_process";
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { eventually } from "../eventually.ts";
import { ControlledProcess } from "../local-cluster.ts";

const repository = join(import.meta.dirname, "../../..");
const systemPath = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin";

/** Sets up the host $1 with the address $2, and keeps its namespaces alive. */
const hostScript = `
hostname $1
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none /dev/shm
mkdir -m 1777 /run/tmp
mount --bind hosts /etc/hosts
# The device is usually open to everyone, but not in every container.
mknod -m 666 /run/fuse c 10 229
mount --bind /run/fuse /dev/fuse
ip link add eth0 type veth peer name $1 netns 1
nsenter --net=/proc/1/ns/net ip link set $1 master bridge0 up
ip address add $2/24 dev eth0
ip link set eth0 up
ip link set lo up
echo $$ >$1.new; mv $1.new $1.pid
exec sleep infinity`;

export interface RunOptions {
  /** The uid and gid. Default: root. */
  readonly uid?: number;
  readonly environment?: Readonly<Record<string, string>>;
}

export class Hosts {
  /** Visible on all hosts, like a shared file system. Its `bin` has `weir`, and is on the PATH. */
  readonly directory = mkdtempSync(join(tmpdir(), "weir-hosts-"));
  readonly #names: readonly string[];
  readonly #holder: ControlledProcess;

  constructor(names: readonly string[]) {
    this.#names = names;
    const starts = names.map(
      (name) => `unshare --net --mount --uts sh -e host.sh ${name} ${this.addressOf(name)} &`,
    );
    const script = ['cd "$0"', "ip link add bridge0 up type bridge", ...starts, "wait"].join("\n");
    this.#holder = new ControlledProcess({
      name: "hosts",
      command: "sh",
      args: [join(repository, "scripts/in-namespaces.sh"), "sh", "-ec", script, this.directory],
      logPath: join(this.directory, "hosts.log"),
      environment: { PATH: systemPath },
    });
  }

  addressOf(name: string): string {
    return `10.9.0.${this.#names.indexOf(name) + 1}`;
  }

  /** Needs the built programs. Call `close` even if this fails. */
  async start(): Promise<void> {
    const lines = this.#names.map((name) => `${this.addressOf(name)} ${name}\n`);
    this.write("hosts", `127.0.0.1 localhost\n${lines.join("")}`);
    this.write("host.sh", hostScript);
    chmodSync(this.directory, 0o755);
    mkdirSync(join(this.directory, "bin"));
    const program = `${process.execPath} ${repository}/dist/programs/cli/main.js`;
    this.write("bin/weir", `#!/bin/sh\nexec ${program} "$@"\n`, 0o755);
    this.#holder.start();
    await eventually("the hosts", () => this.#names.every((name) => this.read(`${name}.pid`)));
  }

  read(path: string): string {
    return readFileSync(join(this.directory, path), "utf8");
  }

  write(path: string, text: string, mode = 0o644): void {
    writeFileSync(join(this.directory, path), text, { mode });
  }

  /**
   * Runs a Bash script in `directory`, with a fresh environment whose HOME and TMPDIR are private to
   * the host. Returns its standard output, and rejects with all output if a command fails.
   */
  async run(name: string, script: string, options: RunOptions = {}): Promise<string> {
    const { uid = 0, environment = {} } = options;
    const path = [join(this.directory, "bin"), environment["PATH"], systemPath];
    const env = {
      HOME: `/run/tmp/home-${uid}`,
      TMPDIR: "/run/tmp",
      LANG: "C.UTF-8",
      ...environment,
      PATH: path.filter(Boolean).join(":"),
    };
    const holder = this.#holder.pid!;
    const first = readFileSync(`/proc/${holder}/task/${holder}/children`, "utf8").trim();
    const words = [
      ...["--target", first, "--pid", "--mount"],
      ...["nsenter", "--target", this.read(`${name}.pid`).trim(), "--net", "--mount", "--uts"],
      ...["setpriv", `--reuid=${uid}`, `--regid=${uid}`, "--clear-groups"],
      ...["bash", "--norc", "-euo", "pipefail", "-c"],
      ...[`mkdir -p "$HOME"; cd "$0"\n${script}`, this.directory],
    ];
    const running = promisify(execFile)("nsenter", words, { env, maxBuffer: 2 ** 26 });
    running.child.stdin?.end();
    const { stdout } = await running.catch((error: unknown) => {
      const failure = error as Error & { stdout: string };
      throw new Error(failure.message + failure.stdout);
    });
    return stdout;
  }

  async close(): Promise<void> {
    await this.#holder.kill();
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 10 });
  }
}
