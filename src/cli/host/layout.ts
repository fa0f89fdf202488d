/** The paths of a joined host, and the record of how it has joined. */
import { hash } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { homedir, hostname } from "node:os";
import { dirname, join, resolve } from "node:path";
import type { Config } from "../../lib/config/config.ts";
import { type ConfigSearch, existsTrusted, systemDirectory } from "../../lib/config/find-config.ts";
import { WeirError } from "../../lib/errors.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import type { HostRole } from "../../security/joining/join-token.ts";

export type HostLayout = ReturnType<typeof hostLayoutOf>;

/** Returns the paths of the host in `home`. Only /etc/weir keeps its data elsewhere. */
export function hostLayoutOf(home: string) {
  const isSystem = home === systemDirectory;
  const run = isSystem ? "/run/weir" : join(home, "run");
  return {
    home,
    isSystem,
    config: join(home, "weir.yaml"),
    localSettings: join(home, "local.yaml"),
    record: join(home, "host.json"),
    certs: join(home, "certs"),
    data: isSystem ? "/var/lib/weir" : home,
    logs: isSystem ? "/var/log/weir" : join(home, "logs"),
    run,
    lock: join(run, "supervisor.lock"),
    memory: `/dev/shm/weir${isSystem ? "" : `-${hash("sha256", home).slice(0, 12)}`}`,
    mountPoint: isSystem ? "/mnt/weir" : join(home, "mnt"),
  };
}

/** Returns the layout for `--dir`. A user's default names the machine, as homes are often shared. */
export function chooseLayout({ cwd, environment }: ConfigSearch, dir?: string): HostLayout {
  const state = () => environment["XDG_STATE_HOME"] || join(homedir(), ".local/state");
  const byDefault = () =>
    process.geteuid?.() === 0 ? systemDirectory : join(state(), "weir/hosts", hostname());
  const layout = hostLayoutOf(resolve(cwd, dir ?? byDefault()));
  // The owner of the directory decides which cluster gets this host's data.
  existsTrusted(layout.home);
  return layout;
}

/** The contents of `host.json`. It is apart from the master's data, so that it outlives that. */
export interface HostRecord {
  readonly clusterName: string;
  /** Absent on the first host until it has initialized the cluster. */
  readonly clusterId?: string | undefined;
  readonly name: string;
  /** The address at which other hosts reach this one. */
  readonly address: string;
  /** Further names in a gateway's certificate. */
  readonly aliases: readonly string[];
  readonly roles: readonly HostRole[];
  readonly rpcPort: number;
  readonly raftPort: number;
  /** With `--ports auto`, the ports of a gateway. A worker takes new ones at each start. */
  readonly freePorts?: { readonly port: number; readonly s3Port: number } | undefined;
  readonly mountPoint: string;
  readonly mountOptions?: string | undefined;
  readonly usesSystemd: boolean;
  /** The default directory of a memory tier, at or below the layout's `memory`. */
  readonly memoryDir: string;
  /** The size of the default memory tier; 0 for none. */
  readonly memoryBytes: number;
  /** The CA pins of the tokens that this host has used. They outlast a rotation of the CA. */
  readonly pins: readonly string[];
  /** On the first host, a hash of the arguments that only take effect in a new cluster. */
  readonly createdWith?: string | undefined;
  /** The root's options, until the initialization has stored them encrypted. */
  readonly rootOptions?: Readonly<Record<string, string>> | undefined;
  /** Whether the master has become a voter with its present data. */
  readonly isVoter?: boolean | undefined;
  /** Whether all processes have once been ready. */
  readonly hasStarted?: boolean | undefined;
}

export function readRecord({ record }: HostLayout): HostRecord | undefined {
  return existsSync(record) ? (JSON.parse(readFileSync(record, "utf8")) as HostRecord) : undefined;
}

/** Returns the record of the joined host that a configuration belongs to, if this user can read it. */
export function recordOfConfig({ security }: Pick<Config, "security">): HostRecord | undefined {
  try {
    return readRecord(hostLayoutOf(dirname(security.certsDir)));
  } catch {
    return undefined;
  }
}

/** @throws WeirError `NotFound` */
export function requireRecord(layout: HostLayout): HostRecord {
  const record = readRecord(layout);
  if (record !== undefined) return record;
  throw new WeirError(
    "NotFound",
    `Cannot find a joined host in "${layout.home}". Hint: pass its directory as --dir, or see weir join --help`,
  );
}

export function writeRecord(layout: HostLayout, record: HostRecord): void {
  replaceFile(layout.record, `${JSON.stringify(record, undefined, 2)}\n`);
}

export function updateRecord(layout: HostLayout, change: Partial<HostRecord>): void {
  writeRecord(layout, { ...requireRecord(layout), ...change });
}

/** The roles that have a process. */
export type ProcessRole = Exclude<HostRole, "admin">;

/** Returns the host's processes in the order in which they start. They stop in reverse. */
export function processesOf({ roles }: Pick<HostRecord, "roles">): ProcessRole[] {
  return (["master", "worker", "mount", "gateway"] as const).filter((each) => roles.includes(each));
}
