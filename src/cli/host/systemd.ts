/** Runs a joined host's processes with the units of deploy/systemd. */
import { spawnSync } from "node:child_process";
import {
  chmodSync,
  chownSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  statSync,
} from "node:fs";
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import { packageRoot } from "../../lib/package.ts";
import type { HostFiles } from "./files.ts";
import { type HostLayout, processesOf, type ProcessRole, requireRecord } from "./layout.ts";
import type { Runner } from "./supervisor.ts";

const templates = join(packageRoot, "deploy/systemd");
const programDirectories = ["/usr/local/bin", "/usr/bin"];
/** A process that has been restarted this often without becoming ready has failed. */
const maxRestarts = 2;

/** @throws WeirError `NotSupported` unless the units can run here */
export function requireSystemd(layout: HostLayout): void {
  const missing = ["weir", "node"].find(
    (name) => !programDirectories.some((each) => existsSync(join(each, name))),
  );
  const problem = [
    (process.geteuid?.() !== 0 || !layout.isSystem) && "it needs root, and no --dir",
    !existsSync("/run/systemd/system") && "systemd does not run on this host",
    missing !== undefined && `"${missing}" is not in ${programDirectories.join(" or ")}`,
  ].find(Boolean);
  if (problem) throw new WeirError("NotSupported", `Cannot use --systemd: ${problem}`);
}

/** Creates the servers' user if needed, and returns its ids. */
export function ensureServiceUser(): { uid: number; gid: number } {
  mkdirSync("/etc/sysusers.d", { recursive: true });
  copyFileSync(join(templates, "sysusers.conf"), "/etc/sysusers.d/weir.conf");
  run("systemd-sysusers", "/etc/sysusers.d/weir.conf");
  return { uid: Number(run("id", "-u", "weir")), gid: Number(run("id", "-g", "weir")) };
}

export class Systemd implements Runner {
  readonly #files: HostFiles;
  /** The restarts of each unit before this command. */
  readonly #earlierRestarts = new Map<ProcessRole, number>();

  constructor(files: HostFiles) {
    this.#files = files;
  }

  isRunning(): boolean {
    return propertyOf("weir-agent", "ActiveState") === "active";
  }

  async start(): Promise<void> {
    const { layout } = this.#files;
    const record = requireRecord(layout);
    for (const name of readdirSync(templates).filter((each) => each.startsWith("weir"))) {
      replaceFile(
        join("/etc/systemd/system", name),
        readFileSync(join(templates, name), "utf8"),
        0o644,
      );
    }
    // The servers may read their files, but not change them: root's agent and mount read them too.
    const { gid } = ensureServiceUser();
    for (const directory of [layout.home, layout.certs]) {
      chownSync(directory, 0, gid);
      chmodSync(directory, 0o2755);
    }
    for (const path of this.#files.serverFiles) {
      chownSync(path, 0, gid);
      chmodSync(path, statSync(path).mode | 0o040);
    }
    // Root may have restored a backup there.
    const { dataDir } = this.#files.config.master;
    if (existsSync(dataDir)) run("chown", "-RhP", "--from=0", "weir:weir", dataDir);
    setVariables(join(layout.home, "environment"), {
      MASTER_NAME: record.name,
      MOUNT_POINT: record.mountPoint,
      MOUNT_OPTIONS: record.mountOptions ?? "rw",
    });
    const units = ["weir-agent", ...processesOf(record).map(unitOf), "weir.target"];
    run("systemctl", "daemon-reload");
    run("systemctl", "enable", ...units);
    run("systemctl", "start", "--no-block", ...units);
  }

  async stop(): Promise<string[]> {
    if (!existsSync("/etc/systemd/system/weir.target")) return [];
    const roles = processesOf(requireRecord(this.#files.layout));
    const running = roles.filter((role) => propertyOf(unitOf(role), "SubState") === "running");
    run("systemctl", "stop", "weir.target", "weir-agent", ...roles.map(unitOf));
    return running
      .filter((role) => propertyOf(unitOf(role), "Result") !== "success")
      .map((role) => `The ${role} did not stop cleanly. Log: ${this.logOf(role)}`);
  }

  isReady(role: ProcessRole): boolean {
    const unit = unitOf(role);
    const invocation = `_SYSTEMD_INVOCATION_ID=${propertyOf(unit, "InvocationID")}`;
    const isRunning = propertyOf(unit, "SubState") === "running";
    if (isRunning && linesOf(invocation).some((each) => each.startsWith("READY "))) return true;
    const restarts = Number(propertyOf(unit, "NRestarts"));
    this.#earlierRestarts.set(
      role,
      Math.min(restarts, this.#earlierRestarts.get(role) ?? restarts),
    );
    if (restarts - this.#earlierRestarts.get(role)! < maxRestarts) return false;
    const error = linesOf(`--unit=${unit}`, "--lines=200").findLast((l) => l.startsWith("Cannot "));
    const reason = error === undefined ? "it exits immediately" : error;
    throw new WeirError(
      "Unavailable",
      `Cannot start the ${role}: ${reason}. Log: ${this.logOf(role)}`,
    );
  }

  logOf(role: ProcessRole): string {
    return `journalctl -u ${unitOf(role)}`;
  }
}

const unitOf = (role: ProcessRole) => `weir-${role}`;
const propertyOf = (unit: string, name: string) =>
  run("systemctl", "show", "--value", `--property=${name}`, unit);
const linesOf = (...filter: string[]) =>
  spawnSync("journalctl", ["--output=cat", ...filter], { encoding: "utf8" }).stdout?.split("\n") ??
  [];

/** Sets variables in an `EnvironmentFile`, and keeps its other lines. */
function setVariables(path: string, variables: Readonly<Record<string, string>>): void {
  const kept = (existsSync(path) ? readFileSync(path, "utf8") : "")
    .split("\n")
    .filter((line) => line !== "" && !(line.split("=")[0]! in variables));
  const added = Object.entries(variables).map(
    ([name, value]) => `${name}=${JSON.stringify(value)}`,
  );
  replaceFile(path, `${[...kept, ...added].join("\n")}\n`);
}

function run(program: string, ...args: string[]): string {
  const { status, stdout, stderr, error } = spawnSync(program, args, { encoding: "utf8" });
  if (status === 0) return stdout.trim();
  const reason = error?.message ?? stderr.trim();
  throw new WeirError("Unavailable", `Cannot run "${program} ${args.join(" ")}": ${reason}`);
}
