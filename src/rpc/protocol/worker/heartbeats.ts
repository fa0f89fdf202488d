/** A worker's heartbeat, and the response that brings its tasks. */
import type { WritebackOpId } from "../../../lib/ids.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { shareReport, shareTable } from "../types/cache-shares.ts";
import { diskTrouble, misplacedPins } from "../types/workers.ts";
import { cpuStarvation, retriedOp } from "../problems.ts";
import { blockFileId, inodeId, mountId, workerId, writeId } from "../ids.ts";
import { resourceOffer } from "../lineage/job-resources.ts";
import { resources } from "../../../lib/ufs-rate-limits.ts";
import { cachedDataSet, dataSetShare } from "../data-sets.ts";
import { task } from "../tasks.ts";

/**
 * The state of a tracked replica: one that is dirty, or whose data is not known to be in the UFS.
 * Workers do not report other cached data.
 */
export const blockFileReport = struct({
  inode: inodeId,
  writeId,
  /** Indexes of the complete blocks. */
  blocks: list(unsigned()),
  /** The replica is dirty: the worker retains it until the leader releases or drops it. */
  dirty: optional(boolean),
  /** Contiguous bytes from offset 0. Set for written block files, not those loaded from a UFS. */
  length: optional(unsigned()),
  /** The dirty replica is stuck on a failed or hung disk and must be copied to another worker. */
  isEndangered: appended(boolean),
});
export type BlockFileReport = Infer<typeof blockFileReport>;

/** A mount whose UFS a worker cannot reach, with the duration and the last error. */
export const unhealthyMount = struct({
  mount: mountId,
  forMs: unsigned(),
  reason: text,
  /** Set if only this layer of a union mount is affected. */
  layer: appended(text),
});
export type UnhealthyMount = Infer<typeof unhealthyMount>;

/** A position in a leader's list of pin changes. */
const pinPosition = struct({ term: unsigned(), sequence: unsigned() });

/** The files whose pin, minimum replica count or share of the cache may have changed. */
const pinChangeList = struct({
  /** False if the cluster has no pin, replication policy or share. */
  any: boolean,
  inodes: list(inodeId),
  upTo: pinPosition,
  /** The list does not reach back to `pinsAfter`, so the worker must check all of its files. */
  hasGap: boolean,
  /** There are shares, but no pins or replication policies. */
  hasOnlyShares: fieldSince(18, boolean),
});
export type PinChangeList = Infer<typeof pinChangeList>;

export const heartbeat = struct({
  worker: workerId,
  /** Random id, generated each time the worker starts. */
  incarnation: text,
  /**
   * Counts the reports sent to this master since the worker started, from 0. If the master sees a
   * gap, it asks for a full report.
   */
  sequence: unsigned(),
  /**
   * Whether this is a full report of all tracked replicas, rather than only the changes. The first
   * report after the worker starts is full, and may span several heartbeats.
   */
  full: boolean,
  /** The full current state of each block file that changed since the previous report. */
  changed: list(blockFileReport),
  /** Block files that are gone or no longer tracked. */
  removed: list(blockFileId),
  usedBytes: list(unsigned()),
  /**
   * How many more tasks the worker can accept. If `jobSlots` is set, jobs are counted separately.
   */
  freeSlots: unsigned(),
  /** Long-poll time: how long the master may delay a response that has no tasks. */
  waitMs: unsigned(),
  /** Set on the last page of a report: the master now knows all tracked replicas. */
  complete: optional(boolean),
  /** False if the worker does not run jobs. */
  jobs: optional(boolean),
  /** Mounts whose UFS the worker currently cannot reach. */
  unhealthy: appended(list(unhealthyMount)),
  /** The highest leader term that the worker has seen. */
  term: appended(unsigned()),
  /**
   * Write-back operations that may still change the UFS: their call is hung, or an earlier leader
   * started them and they have not finished.
   */
  ending: appended(list(unsigned<WritebackOpId>())),
  misplaced: appended(list(misplacedPins)),
  /** Absent if there are no known disk problems. */
  disks: appended(diskTrouble),
  /** Used bytes that are unpersisted and cannot be evicted. */
  dirtyBytes: appended(unsigned()),
  /** The worker has refused a write for lack of space in the last few seconds. */
  isFull: appended(boolean),
  /** Tasks that are running or whose results no leader has acknowledged. */
  taskIds: appended(list(unsigned())),
  /**
   * Only a few workers at a time may send a master a full report of several pages. `wanted` asks
   * for permission and reports no block files. `held` keeps the permission, because more pages
   * follow.
   */
  slot: appended(word("wanted", "held")),
  /** The `upTo` of the last `obsolete` list that the worker has received. */
  obsoleteAfter: appended(unsigned()),
  /** Maximum number of concurrent jobs. */
  jobSlots: appended(unsigned()),
  /** The worker can enforce CPU and memory limits on jobs. */
  limitsJobs: appended(boolean),
  /**
   * The path at which the worker can present a job's files as if Weir were mounted there. Empty if
   * it cannot.
   */
  jobMountPoint: appended(text),
  /** The worker can run a job as the non-root user who owns it, in a sandbox. */
  isolatesJobs: appended(boolean),
  /** The base URL of the worker's metrics and health checks. */
  metricsUrl: appended(text),
  /** Absent unless the worker is starved of CPU. */
  starvation: appended(cpuStarvation),
  retried: appended(list(retriedOp)),
  dataSetShares: appended(list(dataSetShare)),
  /** Why the worker cannot reach its NATS server. */
  natsProblem: appended(text),
  /** The `upTo` of the last `pins` list that the worker has received. */
  pinsAfter: appended(pinPosition),
  /** For each tier, the parts of `usedBytes` that other cached data cannot displace. */
  held: appended(list(struct({ pinnedBytes: unsigned(), dirtyBytes: unsigned() }))),
  /** How much more pinned data the worker would load. */
  pinRoomBytes: appended(unsigned()),
  /** Bytes written to all tiers since the worker started. */
  tierWrittenBytes: appended(unsigned()),
  /** The sum of the quotas of the usable tiers, each limited by the space on its disks. */
  capacityBytes: appended(unsigned()),
  /** The error code with which the audit log cannot be written. */
  auditFailure: appended(text),
  jobResources: appended(resourceOffer),
  /** Absent unless the cluster has shares of the cache. */
  cacheShares: fieldSince(18, list(shareReport)),
  /**
   * For a while after an election: the latest operations on local files that earlier leaders gave to this
   * worker. If a result was lost, only this worker can explain the file's ctime.
   */
  formerOps: fieldSince(18, list(unsigned<WritebackOpId>())),
});

/** The fields that name a rate limit. */
export const limitId = { mount: mountId, layer: optional(text), resource: word(...resources) };

/** The UFS object `to`, of `size` bytes, has replaced the object `from`, and equals it in `ranges`. */
const carryOver = struct({
  inode: inodeId,
  from: writeId,
  to: writeId,
  size: unsigned(),
  ranges: list(struct({ from: unsigned(), to: unsigned() })),
});
export type CarryOver = Infer<typeof carryOver>;

export const heartbeatReply = struct({
  term: unsigned(),
  /** Whether this master is the leader. Workers accept tasks only from the leader. */
  leader: boolean,
  appliedIndex: unsigned(),
  tasks: list(task),
  /** The master missed earlier reports and needs a full one. */
  resync: boolean,
  /** Tells the worker to register, because it is unknown or was declared lost. */
  register: boolean,
  /**
   * Dirty replicas that the worker may now evict, because as of `appliedIndex` their data is
   * persisted or other workers retain it. Only the leader sets this, in response to the worker's
   * periodic reports of its dirty replicas.
   */
  released: optional(list(blockFileId)),
  /** Released replicas that need no more reports, because their data is in the UFS. */
  untracked: appended(list(blockFileId)),
  /**
   * Dirty or released replicas whose writer has vanished after committing `size` bytes. The worker keeps a
   * longer one if it was synced (master/state/cluster/abandoned-writes.ts).
   */
  abandoned: appended(list(struct({ inode: inodeId, writeId, size: unsigned() }))),
  /** Replicas that the master misses. The worker must report those that it has, even clean ones. */
  wanted: appended(list(blockFileId)),
  /** Cached data that was deleted or replaced, up to log index `upTo`. Only the leader sets this. */
  obsolete: appended(
    struct({
      blockFiles: list(blockFileId),
      upTo: unsigned(),
      /** The list does not reach back to `obsoleteAfter`, so the worker must check its cache. */
      hasGap: boolean,
    }),
  ),
  /** RPC addresses of all known masters. The worker reports to each of them. */
  masters: optional(list(text)),
  /** This master's entry in `masters`; the worker may know it by another host name. */
  ownAddress: optional(text),
  /** How long the worker may run write-back after sending this heartbeat. Set by the leader. */
  writebackLeaseMs: appended(unsigned()),
  /** Tasks to cancel. Repeated until their results arrive. */
  cancelled: appended(list(unsigned())),
  /**
   * Whether the worker, which asked with `slot: "wanted"`, may now send its multi-page full report.
   */
  slot: appended(boolean),
  /** Replaces the cluster's id in hidden UFS names. A worker may keep running during a restore. */
  restoredId: appended(text),
  /** All data sets that have objects of their own. Only the leader sends them. */
  dataSets: appended(list(cachedDataSet)),
  /** The URI schemes of the mounts, so that the worker loads their libraries before the first read. */
  schemes: appended(list(text)),
  /** The limits of all mounts, so that a new one also applies to work that is already running. */
  rateLimits: appended(list(struct({ ...limitId, perSecond: unsigned() }))),
  /** Only the leader sets this. */
  pins: appended(pinChangeList),
  /** Those after `obsoleteAfter`, the oldest first. The worker must take them before `obsolete`. */
  carryOvers: appended(list(carryOver)),
  /** It may have risen since the worker has registered. */
  clusterVersion: fieldSince(18, unsigned()),
  /** Only the leader sets this, and not in every response. */
  cacheShares: fieldSince(18, shareTable),
});
export type HeartbeatReply = Infer<typeof heartbeatReply>;

/**
 * Returns the length of a worker's write-back lease, given the timeout after which its tasks are
 * reassigned. The lease starts when the worker sends a heartbeat that the leader acknowledges with
 * the confirmation of a quorum. The rest of the timeout covers clock drift, a delayed UFS call, and
 * the 5 s for which a cancelled upload leaves its last request running (`withGrace`).
 */
export function writebackLeaseMsOf(suspectMs: number): number {
  return Math.floor(Math.max(suspectMs / 2, suspectMs - 10_000));
}
