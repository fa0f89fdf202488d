/**
 * The paths of a local cluster. Everything is under `./.weir` except the memory tier (on tmpfs) and
 * the mount point `./mnt`. An ephemeral cluster keeps its state in `./.weir/ephemeral`, so deleting
 * it never affects the persistent cluster. The two use the same lock file and mount point.
 */
import { createHash } from "node:crypto";
import { join, resolve } from "node:path";

export interface Layout {
  /** The directory in which `weir start` was called. */
  readonly home: string;
  /** Whether the state is deleted when the cluster stops. */
  readonly ephemeral: boolean;
  readonly state: string;
  readonly config: string;
  /** The directory with the CA, all certificates and the cluster secret. */
  readonly certs: string;
  /** The file that records that the cluster was initialized, and its id. */
  readonly record: string;
  readonly logs: string;
  readonly run: string;
  readonly lock: string;
  /** The UFS directory mounted at "/". */
  readonly root: string;
  /** The memory tiers' directory on tmpfs, made unique by a hash of the state path. */
  readonly memory: string;
  readonly mountPoint: string;
}

export function layoutOf(home: string, { ephemeral = false } = {}): Layout {
  const absolute = resolve(home);
  const run = join(absolute, ".weir", "run");
  const state = join(absolute, ".weir", ephemeral ? "ephemeral" : "");
  const hash = createHash("sha256").update(state).digest("hex").slice(0, 12);
  return {
    home: absolute,
    ephemeral,
    state,
    config: join(state, "weir.yaml"),
    certs: join(state, "certs"),
    record: join(state, "cluster-id"),
    logs: join(state, "logs"),
    run,
    lock: join(run, "supervisor.pid"),
    root: join(state, "root"),
    memory: join("/dev/shm", `weir-${hash}`),
    mountPoint: join(absolute, "mnt"),
  };
}

/** Returns the path of a process's log file. */
export function logOf(layout: Pick<Layout, "logs">, name: string): string {
  return join(layout.logs, `${name}.log`);
}

/** Returns the UFS URI of a local directory. Only `%` needs escaping. */
export function fileUri(directory: string): string {
  return `file://${directory.replaceAll("%", "%25")}`;
}
