/** The progress of a rolling upgrade, as `weir cluster upgrade status` shows it. */
import { build } from "../../lib/codec/format-version.ts";
import {
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";

export const upgradeStatus = struct({
  /** The format in use. */
  clusterVersion: unsigned(),
  /** The newest format that any server supports. Finalizing raises the cluster version to it. */
  targetVersion: unsigned(),
  /** The masters and the live workers. A master that the leader cannot reach has no `build`. */
  servers: list(struct({ kind: word("master", "worker"), name: text, build: optional(build) })),
  /** The number of open sessions of each release: mounts, gateways and other clients. */
  clients: list(struct({ build, sessions: unsigned() })),
  /** Why the upgrade cannot be finalized yet. Empty if it can, or if there is none. */
  blockers: list(text),
});
export type UpgradeStatus = Infer<typeof upgradeStatus>;

/**
 * - `current`: all servers run one release, and the cluster uses its newest format.
 * - `rolling`: the servers run several releases, or some cannot use the new format yet.
 * - `ready`: the upgrade can be finalized. Until then it can be rolled back.
 */
export type UpgradeState = "current" | "rolling" | "ready";

export function upgradeStateOf(status: UpgradeStatus): UpgradeState {
  if (status.targetVersion > status.clusterVersion) {
    return status.blockers.length === 0 ? "ready" : "rolling";
  }
  return serverReleasesOf(status).length > 1 ? "rolling" : "current";
}

/** Returns the releases that the servers run, oldest first. */
export function serverReleasesOf({ servers }: UpgradeStatus): string[] {
  const releases = new Set(servers.flatMap(({ build }) => build?.release ?? []));
  return [...releases].sort(compareReleases);
}

export function compareReleases(a: string, b: string): number {
  return a.localeCompare(b, "en", { numeric: true });
}
