/** The master's RPC methods that workers call, and those that flush their unpersisted data. */
import { fieldSince } from "../../../lib/codec/additions.ts";
import type { WorkerId, WriteId } from "../../../lib/ids.ts";
import {
  appended,
  boolean,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { blockFileId, inodeId as inode } from "../ids.ts";
import { method } from "../../tcp/method.ts";
import { shareTable } from "../types/cache-shares.ts";
import { medium, natsServer } from "../types/workers.ts";
import { stagedObject } from "../types/layouts.ts";
import { mountTarget, task } from "../tasks.ts";
import { taskResult } from "../worker/task-results.ts";
import { heartbeat, heartbeatReply, limitId } from "../worker/heartbeats.ts";
import { dirtyFiles, flushProgress } from "../durability.ts";
import { callerBuild, nothing } from "./fields.ts";
import { priorities } from "../../../lib/ufs-rate-limits.ts";

export const workerMethods = {
  registerWorker: method(
    "registerWorker",
    struct({
      /** Fails with `ConfigInvalid` unless it supports the cluster version. */
      build: callerBuild,
      uuid: text,
      host: text,
      address: text,
      tiers: list(struct({ medium, quotaBytes: unsigned() })),
      /** The worker's block size. A mismatch fails with `ConfigInvalid` and assigns no id. */
      blockSizeBytes: optional(unsigned()),
      /**
       * Fingerprints of the worker's cluster secrets, which let the master detect a worker
       * configured with the wrong secret. It does not authenticate the worker.
       */
      secretFingerprints: appended(list(text)),
      zone: appended(text),
      cachePerZone: appended(boolean),
      nats: appended(natsServer),
      /** The effective ids of the worker's process. */
      runsAs: appended(struct({ uid: unsigned(), gid: unsigned() })),
      /** That of its heartbeats. Fails with `ConfigInvalid` while another one has this `uuid`. */
      incarnation: appended(text),
    }),
    struct({
      worker: unsigned<WorkerId>(),
      clusterId: text,
      /** The cluster's block size, fixed at bootstrap. Every worker must use it. */
      blockSizeBytes: optional(unsigned()),
      /** The leader's term. The worker must ignore tasks from earlier terms. */
      term: appended(unsigned()),
      clusterVersion: appended(unsigned()),
      /** So that they hold from the first read on. */
      cacheShares: fieldSince(18, shareTable),
    }),
  ),
  /** Long poll served by every master. Responds when there are tasks, or after `waitMs`. */
  heartbeat: method("heartbeat", heartbeat, heartbeatReply),
  taskResults: method(
    "taskResults",
    struct({ worker: unsigned<WorkerId>(), results: list(taskResult) }),
    nothing,
  ),
  /** Delivers the results of lookups to the leader of `term`, and waits briefly for further ones. */
  pollLookups: method(
    "pollLookups",
    struct({
      worker: unsigned<WorkerId>(),
      incarnation: text,
      term: unsigned(),
      results: list(taskResult),
    }),
    struct({ tasks: list(task) }),
  ),
  /** Waits at the leader for tokens of a mount's rate limit, unless `wanted` is 0. */
  takeUfsTokens: method(
    "takeUfsTokens",
    struct({
      ...limitId,
      priority: word(...priorities),
      wanted: unsigned(),
      /** Tokens that the worker has used without a grant since its last call. */
      owed: unsigned(),
    }),
    struct({
      /** At most `wanted` plus `reserve`. Absent if there is no such limit. */
      granted: optional(unsigned()),
      /** How many unused tokens the worker may keep for each priority. */
      reserve: unsigned(),
    }),
  ),
  /** Returns those of up to 1,000 cached block files that are not copies of UFS data. */
  checkCached: method(
    "checkCached",
    struct({ blockFiles: list(blockFileId) }),
    struct({ orphaned: list(blockFileId), unpersisted: list(blockFileId) }),
  ),
  /** Returns those of up to 1,000 dirty block files of which the metadata knows less than `length`. */
  findUnclaimed: method(
    "findUnclaimed",
    struct({
      blockFiles: list(struct({ inode, writeId: unsigned<WriteId>(), length: unsigned() })),
    }),
    struct({ unclaimed: list(blockFileId) }),
  ),
  /** Registers a hidden UFS path to which a worker will upload a job output. Returns the mount. */
  stageOutput: method(
    "stageOutput",
    struct({ inode, writeId: unsigned<WriteId>(), path: name }),
    struct({ mount: mountTarget }),
  ),
  /**
   * Returns the temporary UFS object (staging object) to which a block file was uploaded, if any.
   * Only workers may call this.
   */
  stagedObject: method(
    "stagedObject",
    struct({ inode, writeId: unsigned<WriteId>() }),
    struct({ staged: optional(stagedObject) }),
  ),
  /**
   * Queues write-back of all dirty files, or only those on `worker`, except MUST_CACHE files.
   * Returns the id of the last queued operation, to pass to `flushProgress`.
   */
  beginFlush: method(
    "beginFlush",
    struct({ worker: optional(unsigned<WorkerId>()) }),
    struct({ lastOp: unsigned() }),
  ),
  /**
   * Counts the write-back operations that are still queued, optionally only those up to `lastOp`.
   */
  flushProgress: method("flushProgress", struct({ lastOp: optional(unsigned()) }), flushProgress),
  dirtyFiles: method("dirtyFiles", struct({ worker: optional(unsigned<WorkerId>()) }), dirtyFiles),
  /**
   * Counts the temporary UFS copies of dirty data that are no longer needed but not yet deleted.
   */
  obsoleteStaging: method("obsoleteStaging", nothing, struct({ count: unsigned() })),
  /** Copies the dirty block files that only this worker holds to other workers. */
  handOff: method(
    "handOff",
    struct({ worker: unsigned<WorkerId>() }),
    struct({ copied: unsigned(), failed: unsigned() }),
  ),
  /** Returns all mounts including their UFS credentials. Only workers may call this. */
  mountTargets: method(
    "mountTargets",
    nothing,
    struct({ mounts: list(mountTarget), hiddenKey: optional(text) }),
  ),
};
