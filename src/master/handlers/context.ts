/** The parts of a running master that its RPC handlers use, and the point in time that a read is served at. */
import type { Clock } from "../../lib/clock.ts";
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import type { Config } from "../../lib/config/config.ts";
import type { Logger } from "../../lib/logger.ts";
import type { RaftNode } from "../../raft/host/node.ts";
import type { InodeId } from "../../lib/ids.ts";
import { syncIntervalsKey } from "../state/core/keys.ts";
import { clusterOf, inodeOf } from "../state/core/queries.ts";
import { freshSinceMs } from "../state/mounts/sync-interval.ts";
import type { Metastore } from "../metastore/types.ts";
import type { ChangeFeed } from "../reads/change-feed.ts";
import type { LeaderServices } from "../runtime/leader-services.ts";
import type { Leadership } from "../runtime/leadership.ts";
import type { Locations } from "../workers/locations.ts";
import type { MachineHost } from "../runtime/machine-host.ts";
import type { Pauses } from "../runtime/pause-monitor.ts";
import type { Proposer } from "../runtime/proposer.ts";
import type { WorkerProofs } from "../auth/worker-auth.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import type { CallContext } from "../../rpc/transport/server.ts";
import { abortable } from "../runtime/signals.ts";

type Consistency = "linearizable" | "stale";

export interface MasterParts {
  /** Of this master in the configuration. */
  readonly name: string;
  /** Of the software. */
  readonly version: string;
  readonly config: Config;
  readonly metastore: Metastore;
  readonly machine: MachineHost;
  readonly raft: RaftNode;
  readonly leadership: Leadership;
  readonly proposer: Proposer;
  readonly feed: ChangeFeed;
  readonly locations: Locations;
  readonly registry: WorkerRegistry;
  readonly pauses: Pauses;
  readonly proofs: WorkerProofs;
  /** Of masters and workers, if they have one. */
  readonly secret: ClusterSecret | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
  /**
   * The services of the leader, as soon as this master may act as it.
   * @throws WeirError `NotLeader`, or the reason of `signal`
   */
  leader(signal: AbortSignal): Promise<LeaderServices>;
  /** The same, if this master acts as the leader now. */
  leading(): LeaderServices | undefined;
}

/**
 * Resolves when the state may be read: at once for a stale read; else when it reflects everything that was acknowledged
 * before the call. Any master serves it, a follower by asking the leader for the point of the log.
 * @throws WeirError `NotLeader` when no leader confirms it, or the reason of `signal`
 */
export async function readPoint(
  parts: MasterParts,
  consistency: Consistency,
  call: { readonly signal: AbortSignal },
): Promise<void> {
  if (consistency === "stale") return;
  const { signal } = call;
  const { leadership, raft, machine } = parts;
  if (leadership.status?.role === "leader") await leadership.whenLeading(signal);
  const confirmed = raft.readIndex().catch(() => Promise.reject(leadership.error()));
  await machine.waitApplied(await abortable(confirmed, signal, "Cannot confirm the lead"), signal);
  needCluster(parts);
}

/**
 * What `read` makes of the state once it may be read, as `readPoint` says. Nothing is made for the call but one link to
 * the promise that all reads of the turn share: that one ends with the leader at the latest, and a caller that has gone
 * by then is not answered.
 */
export function answerFrom<T>(
  parts: MasterParts,
  consistency: Consistency,
  call: CallContext,
  read: () => T | Promise<T>,
): T | Promise<T> {
  if (consistency === "stale") return read();
  const { leadership, raft, machine } = parts;
  if (leadership.leaderTerm === undefined && leadership.status?.role === "leader") {
    return readPoint(parts, consistency, call).then(read);
  }
  return raft.readIndex().then(
    (index) => {
      if (machine.appliedIndex < index) {
        return machine.waitApplied(index, call.signal).then(() => {
          needCluster(parts);
          return read();
        });
      }
      needCluster(parts);
      return read();
    },
    () => Promise.reject(leadership.error()),
  );
}

/** Before the first command there is nothing to read: the leader, which makes it, is the one to wait for. */
function needCluster({ leadership, metastore }: MasterParts): void {
  if (leadership.leaderTerm === undefined && clusterOf(metastore) === undefined)
    throw leadership.error();
}

/** Whether nothing that is loaded is ever looked at again, wherever it lies. */
export function isNeverSynced({ metastore, config }: MasterParts): boolean {
  return config.master.syncIntervalMs < 0 && metastore.get(syncIntervalsKey) === undefined;
}

/**
 * Resolves when what is known of a directory, or of one name in it, is as young as its interval wants it, as far as that
 * can be had in good time. Only the leader asks stores: others answer `NotLeader` where something is too old.
 */
export async function freshen(
  parts: MasterParts,
  directory: InodeId,
  name: string | undefined,
  signal: AbortSignal,
): Promise<void> {
  const sinceMs = syncNeededSinceMs(parts, directory);
  if (sinceMs === undefined) return;
  const { loader } = await parts.leader(signal);
  const maxAgeMs = parts.leadership.clusterTimeMs() - sinceMs;
  await loader.freshen(directory, { name, maxAgeMs }, signal);
}

/** Whether `freshen` has nothing to do, as for nearly all reads. */
export function isFresh(parts: MasterParts, directory: InodeId): boolean {
  return syncNeededSinceMs(parts, directory) === undefined;
}

function syncNeededSinceMs(parts: MasterParts, directory: InodeId): number | undefined {
  const { metastore, config, leadership } = parts;
  const inode = inodeOf(metastore, directory);
  if (inode?.kind !== "directory" || !inode.loaded) return undefined;
  if (!inode.mountPoint && inode.persistence !== "persisted") return undefined;
  const sinceMs = freshSinceMs(
    metastore,
    inode,
    config.master.syncIntervalMs,
    leadership.clusterTimeMs(),
  );
  return (inode.syncedAtMs ?? inode.createdAtMs ?? -1) >= sinceMs ? undefined : sinceMs;
}
