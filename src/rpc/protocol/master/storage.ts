/** The master's RPC methods for capacity, mounts, write-back and metadata sync with the UFS. */
import type { MountId, WritebackOpId, WorkerId } from "../../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  pair,
  signed,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import { stagingProgress } from "../durability.ts";
import { inodeId as inode } from "../ids.ts";
import { method } from "../../tcp/method.ts";
import { fileStatus, writeType } from "../namespace.ts";
import { mountInfo } from "../types/mounts.ts";
import { spaceOutlook } from "../types/layouts.ts";
import { workerInfo } from "../types/workers.ts";
import { consistency, appliedIndex, nothing, optionalCaller } from "./fields.ts";
import { writebackWait } from "../writeback-waits.ts";
import { conditionalOutcome, observation } from "../conflicts.ts";

const syncCounts = {
  added: unsigned(),
  changed: unsigned(),
  removed: unsigned(),
  kept: unsigned(),
};

/** An unfinished write-back operation. */
export const writebackEntry = struct({
  op: unsigned<WritebackOpId>(),
  mountId: unsigned<MountId>(),
  /** The mount point. `path` is relative to it. */
  mount: name,
  kind: word("persist", "delete", "rename", "mkdir", "symlink", "migrate", "setAttributes"),
  path: name,
  /** The target of a rename. */
  to: optional(name),
  state: word("waiting", "inFlight", "failed"),
  /** Failed attempts in this leader term, or before the operation was marked failed. */
  attempts: unsigned(),
  /** The error of the last attempt. */
  error: optional(text),
  /** Time since the operation, or the first upload that it supersedes, was queued. */
  ageMs: optional(unsigned()),
  wait: writebackWait,
});
export type WritebackEntry = Infer<typeof writebackEntry>;

const writebackCursor = struct({
  mountId: unsigned<MountId>(),
  op: unsigned<WritebackOpId>(),
  /** The number of the mount's operations up to `op`. */
  ahead: appended(unsigned()),
  /** Set once all operations are listed: the last path that was searched for unqueued files. */
  names: appended(list(name)),
});
export type WritebackCursor = Infer<typeof writebackCursor>;

const writebackQuery = {
  after: optional(writebackCursor),
  /** List only failed operations. */
  onlyFailed: boolean,
  limit: unsigned(),
  caller: optionalCaller,
};

const writebackListing = struct({
  writeback: list(writebackEntry),
  /** Files whose current content has no operation, with absolute paths. */
  unqueued: list(struct({ path: name, mountId: unsigned<MountId>(), wait: writebackWait })),
  /** Cursor for the next page; absent on the last page. */
  next: optional(writebackCursor),
});
export type WritebackListing = Infer<typeof writebackListing>;

/** A state of one master's worker list. Versions are comparable only within an epoch. */
const listVersion = struct({ epoch: unsigned(), version: unsigned() });
export type ListVersion = Infer<typeof listVersion>;

const workerChanges = struct({
  at: listVersion,
  rows: list(workerInfo),
  dirtyBytes: list(pair(unsigned<WorkerId>(), unsigned())),
});
export type WorkerChanges = Infer<typeof workerChanges>;

export const maxFreshnessQueries = 1024;

export const storageMethods = {
  /**
   * Tells a follower the cluster times at which the leader last compared each directory's listing,
   * its rights and one of its names with the UFS.
   */
  freshness: method(
    "freshness",
    struct({ queries: list(struct({ directory: inode, name: optional(name) })) }),
    struct({
      term: unsigned(),
      clusterTimeMs: unsigned(),
      appliedIndex,
      times: list(
        struct({
          listedAtMs: optional(unsigned()),
          rightsAtMs: optional(unsigned()),
          nameAtMs: optional(unsigned()),
        }),
      ),
    }),
  ),
  /**
   * Returns the changes of the worker list after `since`, or the whole list if the epoch differs.
   * Rows report no tier usage or disk problems, and `silentMs` only tells whether a worker is silent.
   */
  workerChanges: method("workerChanges", struct({ since: optional(listVersion) }), workerChanges),
  workers: method(
    "workers",
    struct({
      consistency,
      /** Selects the workers of a joined host, by the name in their certificates. */
      ofHost: appended(text),
      /** Fills in `deletedBytes`, for which the master reads the garbage queue. */
      countsDeleted: appended(boolean),
    }),
    struct({ appliedIndex, workers: list(workerInfo) }),
  ),
  /** Counts the dirty block files that a worker holds, up to 100,000. */
  unpersistedOn: method(
    "unpersistedOn",
    struct({ worker: unsigned<WorkerId>() }),
    struct({
      blockFiles: unsigned(),
      bytes: unsigned(),
      /** How many of these block files no other live worker is required to keep. */
      soleReplicas: unsigned(),
      /** Counting stopped at the limit. */
      more: boolean,
    }),
  ),
  mounts: method("mounts", nothing, struct({ mounts: list(mountInfo) })),
  /**
   * Evicts a persisted file's cached replicas, keeping only as many as its replication policy
   * requires. Needs write permission. Returns the number of block files scheduled for eviction.
   */
  free: method(
    "free",
    struct({ inode, caller: optionalCaller }),
    struct({ blockFiles: unsigned() }),
  ),
  /** Counts queued and running write-back operations, in total or under one inode. */
  pendingWritebackOps: method(
    "pendingWritebackOps",
    struct({ inode: optional(inode) }),
    struct({ count: unsigned() }),
  ),
  /**
   * Counts the queued renames, deletions and attribute changes under an inode, up to the operation
   * `lastOp` (default: the newest, which is returned). Of those, `failing` have had an error or
   * wait for an operation that has.
   */
  pendingChanges: method(
    "pendingChanges",
    struct({
      inode,
      lastOp: optional(unsigned()),
      /**
       * Counts the operations of all kinds that affect this name in the directory `inode` instead.
       * The name need not exist. An empty one stands for the directory.
       */
      name: appended(name),
      caller: optionalCaller,
    }),
    struct({ count: unsigned(), failing: unsigned(), lastOp: unsigned() }),
  ),
  /** Reports whether a writer that is blocked by full workers can expect space to be freed. */
  spaceOutlook: method("spaceOutlook", struct({ inode }), spaceOutlook),
  /** Spills the caller's flushed unnamed file to the UFS. Repeat the call until it is done. */
  stageUnnamed: method("stageUnnamed", struct({ inode }), stagingProgress),
  /** Like `stageUnnamed`, for the block file that the caller has sealed under its write lease. */
  stageSealed: method("stageSealed", struct({ inode }), stagingProgress),
  /**
   * Looks up at most 1,000 names in the UFS before they are replaced or deleted, and loads what has
   * changed. Their directory is at the path `below` under `parent`, and need not exist in Weir.
   * Returns what the commands that change those names must carry as `observed`.
   */
  observeNames: method(
    "observeNames",
    struct({
      parent: inode,
      below: list(name),
      names: list(name),
      /**
       * `strict` fails if the UFS does not respond, and `lenient` does not. `settled` is strict, and
       * first waits for the pending write-back of the names.
       */
      mode: word("lenient", "strict", "settled"),
      caller: optionalCaller,
    }),
    struct({ observed: list(struct({ name, observation })) }),
  ),
  /** Returns the outcome of a conditional write, after waiting up to a second for it to end. */
  awaitConditional: method(
    "awaitConditional",
    struct({ inode }),
    struct({ appliedIndex, status: fileStatus, outcome: conditionalOutcome }),
  ),
  /** Returns a file's write-back progress. Linearizable. */
  persistProgress: method(
    "persistProgress",
    struct({ inode }),
    struct({
      appliedIndex,
      status: fileStatus,
      /** The latest persisted version, or 0 if there is none. */
      storedVersion: unsigned(),
      /**
       * The file's last write-back error under the current leader, or the error that made
       * write-back fail permanently. Absent while an attempt is running.
       */
      error: optional(text),
      /** How long this file has been waiting without any write-back to its UFS succeeding. */
      quietMs: unsigned(),
      /**
       * Set while a change of tags is queued: the write type of the file or its path, and the error
       * if the change has failed permanently.
       */
      tagging: appended(struct({ writeType: optional(writeType), failure: optional(text) })),
      /** For a directory: the write type that a path policy sets. */
      policyWriteType: appended(writeType),
      /** The `ErrorCode` of `error`, if it is a refusal by the UFS. */
      refusal: appended(text),
      /** The upload is held up by a worker that is down, and not by the UFS. */
      lacksWorker: fieldSince(18, boolean),
    }),
  ),
  /** Lists write-back operations by mount and id, starting after `after`. */
  writeback: method("writeback", struct(writebackQuery), writebackListing),
  /** Like `writeback`, for what the caller may see at or below an inode, with unqueued files. */
  writebackAt: method("writebackAt", struct({ inode, ...writebackQuery }), writebackListing),
  /** Says in one line what the write-back at or below an inode waits for, if anything. */
  writebackWait: method(
    "writebackWait",
    struct({ inode, caller: optionalCaller }),
    struct({ waitsFor: optional(text) }),
  ),
  /** Counts all operations, and returns the age of the oldest change. It hurries none of them. */
  writebackBacklog: method(
    "writebackBacklog",
    struct({}),
    struct({ count: unsigned(), oldestMs: optional(unsigned()) }),
  ),
  /**
   * Syncs a directory with its UFS, unless a sync began at or after cluster time `since` (default:
   * now; -1: sync only if never loaded). Responds within `waitMs`. Until `done`, call again with
   * the returned `since`.
   */
  syncDirectory: method(
    "syncDirectory",
    struct({
      directory: inode,
      since: optional(signed),
      waitMs: unsigned(),
      caller: optionalCaller,
    }),
    struct({
      since: signed,
      done: boolean,
      names: unsigned(),
      ...syncCounts,
      /** It is the root of a data set, which only `syncDataSet` changes. */
      isIndexed: appended(boolean),
    }),
  ),
  /** As `syncDirectory`, for one name in a directory. */
  syncName: method(
    "syncName",
    struct({ parent: inode, name, caller: optionalCaller }),
    struct(syncCounts),
  ),
  /**
   * Lists the subdirectories that the master has loaded for a directory. Unlike `list`, it does not
   * return the files, of which there may be millions.
   */
  subdirectories: method(
    "subdirectories",
    struct({ directory: inode, after: optional(name), limit: unsigned(), caller: optionalCaller }),
    struct({ entries: list(struct({ name, inode })), after: optional(name) }),
  ),
  /** Returns a directory's sync interval, where it is set, and the age of the last sync. */
  syncInterval: method(
    "syncInterval",
    struct({ directory: inode, caller: optionalCaller }),
    struct({
      intervalMs: signed,
      /** The directory or mount root that sets the interval; absent if the configuration does. */
      from: optional(inode),
      /** Time since the last complete listing began, if known. */
      ageMs: optional(unsigned()),
    }),
  ),
  /**
   * Returns the capacity and usage of worker storage. With `inode`, returns the quota that applies
   * there, or else the space available to new files of `writeType` (a path policy may override the
   * type). Evictable cached data counts as free space.
   */
  statFs: method(
    "statFs",
    struct({ inode: appended(inode), caller: optionalCaller, writeType: appended(writeType) }),
    struct({
      inodes: unsigned(),
      capacityBytes: unsigned(),
      usedBytes: unsigned(),
      /** Remaining inodes, if a quota limits them. */
      freeInodes: appended(unsigned()),
      /** Remaining bytes, if a quota limits them. */
      freeQuotaBytes: appended(unsigned()),
      /** Without `inode`: what the tiers of the live workers contain. The parts do not overlap. */
      cache: appended(
        struct({
          pinnedBytes: unsigned(),
          dirtyBytes: unsigned(),
          cachedBytes: unsigned(),
          /** Data that was deleted or overwritten before its write-back, in its grace period. */
          deletedBytes: unsigned(),
          /** There was too much deleted data to count, and `dirtyBytes` includes the rest. */
          hasMoreDeleted: boolean,
        }),
      ),
    }),
  ),
};
