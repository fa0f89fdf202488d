/**
 * `weir start` as an ordinary user. The host's `/dev/fuse` and the repository may be closed to that
 * user, so a private mount namespace provides both.
 */
import { execFile, execFileSync } from "node:child_process";
import { chown } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { ControlledProcess, programOf } from "../../test/support/local-cluster.ts";

const script = `cd "$0"; mkdir dev weir; mount --bind "$1" weir
  mount -t tmpfs none dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse
  echo READY {}; exec sleep infinity`;

export class RootlessWeir {
  readonly mountPoint: string;
  /** The repository, as the user sees it. */
  readonly repository: string;
  readonly #home: string;
  readonly #uid: number;
  readonly #holder: ControlledProcess;

  constructor(home: string, uid: number) {
    this.#home = home;
    this.#uid = uid;
    this.mountPoint = join(home, "mnt");
    this.repository = join(home, "weir");
    this.#holder = new ControlledProcess({
      name: "namespace",
      command: "unshare",
      args: ["--mount", "sh", "-ec", script, home, join(import.meta.dirname, "../..")],
      logPath: join(home, "namespace.log"),
      environment: {},
    });
  }

  /** The path of the mount namespace that has the mount. */
  get namespace(): string {
    return `/proc/${this.#holder.pid}/ns/mnt`;
  }

  async start(): Promise<void> {
    await chown(this.#home, this.#uid, this.#uid);
    this.#holder.start();
    await this.#holder.ready();
    await this.command("start", "--detach", "--ports", "auto");
  }

  /** Runs a program as the only user who can enter the mount, and returns its output. */
  async asOwner(...words: string[]): Promise<string> {
    return (await promisify(execFile)("nsenter", this.#entering(words))).stdout;
  }

  /** Runs `weir ARGS` and returns its output. */
  command(...args: string[]): Promise<string> {
    return this.asOwner(...this.#cli, ...args);
  }

  destroy(): void {
    try {
      execFileSync("nsenter", this.#entering([...this.#cli, "stop"]));
      execFileSync("nsenter", this.#entering([...this.#cli, "destroy", "--yes"]));
    } finally {
      this.#holder.signal("SIGKILL");
    }
  }

  get #cli(): string[] {
    return [process.execPath, ...programOf("cli", this.repository)];
  }

  #entering(words: readonly string[]): string[] {
    const [home, uid] = [this.#home, this.#uid];
    return [
      ...[`--mount=${this.namespace}`, "setpriv", `--reuid=${uid}`, `--regid=${uid}`],
      ...["--clear-groups", "env", `--chdir=${home}`, "--unset=WEIR_CONFIG", `HOME=${home}`],
      ...words,
    ];
  }
}
