/** The results that workers report for their tasks (tasks.ts). */
import type { WritebackOpId } from "../../../lib/ids.ts";
import { fieldSince, variantSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  signed,
  struct,
  text,
  union,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { rights } from "../acls.ts";
import { localDisks } from "../disks.ts";
import { objectVersion, ufsObstacle } from "../conflicts.ts";
import { attemptOutput } from "../commands/leader-lineage.ts";
import { ufsEntry } from "../commands/leader-ufs.ts";
import { timestamp } from "../namespace.ts";
import { linksLeft } from "../links.ts";
import { inodeId, lineageId, mountId, workerId, writeId } from "../ids.ts";
import { logPageFields } from "../lineage/job-logs.ts";
import { savedPageFields } from "../lineage/saved-files.ts";
import { jobRuntime } from "../lineage/job-runtime.ts";
import { clientProperties } from "../../../lib/object-properties.ts";
import { bucketVersion } from "../lineage/bucket-versions.ts";
import { indexedFields, storedEntry } from "../data-sets.ts";
import { ctimeRecord } from "../../../lib/own-ctimes.ts";
import { pastRun } from "../types/restores.ts";
import { batchOutcome } from "./ufs-actions.ts";
import { byteRange } from "../tasks.ts";
import { jobIo } from "../lineage/job-io.ts";
import { storedSample } from "../types/activity.ts";

const loadedObject = struct({
  /** The object's file attributes, if the UFS returned them along with its content. */
  attributes: optional(struct({ rights, mtime: timestamp, hasDefaultRights: appended(boolean) })),
});

/** The data that a worker has of one block file. */
const cachedData = struct({
  /** The position of the block file in the task's `objects`. */
  index: unsigned(),
  /** The bytes that are in an ordinary block file. */
  ranges: list(byteRange),
  /** That file is a second copy, which no pin protects. */
  isSecondCopy: appended(boolean),
  stripes: list(struct({ offset: unsigned(), bytes: unsigned(), isSecondCopy: appended(boolean) })),
});
export type CachedData = Infer<typeof cachedData>;

const earlyProperties = struct({ inode: inodeId, fingerprint: text, properties: clientProperties });
export type EarlyProperties = Infer<typeof earlyProperties>;

/** An object store whose clock is ahead of a worker's (positive) or behind it. */
const wrongClock = struct({ layer: optional(text), offsetMs: signed });
export type WrongClock = Infer<typeof wrongClock>;

/** For a write-back task with `ctimes`: the records that the masters may lack. */
const ctimes = fieldSince(18, list(ctimeRecord));

export const taskResult = union({
  listed: {
    taskId: unsigned(),
    entries: list(ufsEntry),
    last: boolean,
    /** Cursor for the next page, if it is not the last entry's name. */
    after: appended(name),
    digest: appended(text),
    /** The marker still has the time `markerSec`. */
    hasSameMarker: appended(boolean),
    /** The result of `findsDisks`. */
    disks: appended(localDisks),
    /** In the first page from an object store: whether the directory has a marker. */
    hasMarker: appended(boolean),
    self: appended(ufsEntry),
    wrongClock: appended(wrongClock),
    properties: appended(list(earlyProperties)),
    /** See `skipsRefused`. These paths may or may not exist. */
    refused: appended(list(name)),
  },
  listedTree: {
    taskId: unsigned(),
    /** See `TreeDirectory` in ufs/entries.ts. Absent if the tree is too large. */
    directories: optional(
      list(
        struct({
          path: name,
          entries: list(ufsEntry),
          hasMarker: optional(boolean),
          self: optional(ufsEntry),
        }),
      ),
    ),
  },
  ufsDone: {
    taskId: unsigned(),
    op: unsigned<WritebackOpId>(),
    fingerprint: optional(text),
    /**
     * The removed or replaced object was moved to a hidden UFS path instead of being deleted,
     * because clients may still be reading it.
     */
    movedToUnlinkedPath: appended(boolean),
    /** Per-operation outcomes of `deleteFiles`. Files not listed here were deleted. */
    files: appended(
      struct({
        movedToUnlinkedPath: list(unsigned<WritebackOpId>()),
        failed: list(struct({ op: unsigned<WritebackOpId>(), code: text, message: text })),
        skipped: appended(list(unsigned<WritebackOpId>())),
      }),
    ),
    /** The object version that was written. Later operations use it to detect external changes. */
    stored: appended(objectVersion),
    /** The operation was skipped, because the UFS no longer has the expected object version. */
    skipped: appended(boolean),
    /** The conflict that blocked the operation. The leader must resolve it before a retry. */
    obstacle: appended(ufsObstacle),
    /** The rights that the operation left on the entry, if it set any. */
    rights: appended(rights),
    /** The uploaded object was not seen to have the client's tags. */
    lacksTags: appended(boolean),
    /** The store's time of the directory marker that the operation wrote. */
    markerSec: appended(unsigned()),
    /** For a task with `others`: the result of each operation, in order. */
    batch: appended(list(batchOutcome)),
    /** The operation has moved an object to a hidden path on a disk that is nearly full. */
    isNearlyFull: appended(boolean),
    ctimes,
  },
  jobDone: {
    taskId: unsigned(),
    lineage: lineageId,
    epoch: writeId,
    exitCode: signed,
    durationMs: unsigned(),
    /**
     * One result per declared output, if the exit code is 0. An output that was reported with
     * `finishOutputs` has no extents here.
     */
    outputs: optional(list(attemptOutput)),
    /** Modules from outside the job's code snapshot whose edits cannot be noticed. At most 10. */
    unrecordedCode: appended(list(text)),
    /** The values in the job's metrics file, as JSON. */
    metrics: appended(text),
    runtime: appended(jobRuntime),
    io: fieldSince(18, jobIo),
  },
  /** `Packages` as JSON, or nothing if there is no such environment. */
  packages: { taskId: unsigned(), packages: optional(text) },
  /** The first paths that differ. Without `isComplete`, the run had too many modules to list. */
  modulesChecked: variantSince(18, {
    taskId: unsigned(),
    changed: list(text),
    isComplete: boolean,
  }),
  log: { taskId: unsigned(), ...logPageFields },
  saved: { taskId: unsigned(), ...savedPageFields },
  staged: { taskId: unsigned(), fingerprint: text },
  polled: { taskId: unsigned(), failures: list(struct({ mountId, uri: text, reason: text })) },
  freeSpace: { taskId: unsigned(), bytes: unsigned() },
  properties: {
    taskId: unsigned(),
    found: optional(struct({ fingerprint: text, properties: clientProperties })),
  },
  dropped: { taskId: unsigned() },
  /** The worker now has the replica, and retains it if it is dirty. */
  copied: { taskId: unsigned() },
  /** Omits the block files of which the worker has nothing. */
  cached: {
    taskId: unsigned(),
    found: list(cachedData),
    samples: fieldSince(18, list(storedSample)),
  },
  /**
   * The compaction succeeded. `holders` are the workers that have the complete new block file and
   * must keep it.
   */
  compacted: { taskId: unsigned(), holders: list(workerId) },
  failed: {
    taskId: unsigned(),
    code: text,
    message: text,
    /**
     * The task failed, but its UFS call is hung and may still take effect. The worker lists the
     * operation in the `ending` field of its heartbeats until the call returns.
     */
    isStillRunning: appended(boolean),
    /** Only for `listDirectory`. */
    wrongClock: appended(wrongClock),
    ctimes,
  },
  /** One outcome per object of `loadObjects`; absent if the task did not load that object. */
  objectsLoaded: { taskId: unsigned(), objects: list(optional(loadedObject)) },
  swept: { taskId: unsigned(), candidates: list(name), after: optional(name) },
  /** One hex hash per file of `hashFiles`; absent if the file could not be read. */
  hashed: { taskId: unsigned(), hashes: list(optional(text)) },
  /** One per object of `findVersions`, unless it has changed. Absent without versioning. */
  versionsFound: { taskId: unsigned(), versions: optional(list(optional(bucketVersion))) },
  indexed: { taskId: unsigned(), ...indexedFields },
  /** `damage` says why a part cannot be read, and is absent if it is intact. */
  partChecked: { taskId: unsigned(), damage: optional(text) },
  /** Absent if the path does not exist. */
  selected: { taskId: unsigned(), digest: optional(unsigned()) },
  shareDone: {
    taskId: unsigned(),
    /** Identifies the workers among which this one has divided the files, and counts them. */
    placement: unsigned(),
    workers: unsigned(),
    /** The selected files of all workers, and their size. */
    matched: unsigned(),
    matchedBytes: unsigned(),
    /** The size of this worker's share, and how much of that it has loaded or freed. */
    ownBytes: unsigned(),
    movedBytes: unsigned(),
    /** The write ids of the objects that failed. One with several stripes or replicas can fail on several workers. */
    failed: list(unsigned()),
    failures: list(struct({ code: text, detail: text })),
    links: fieldSince(18, linksLeft),
  },
  digestsChecked: variantSince(18, {
    taskId: unsigned(),
    corrupt: list(struct({ inode: inodeId, writeId, detail: text })),
  }),
  /** One error code per object of `checkVersions`; absent if it is readable. */
  versionsChecked: { taskId: unsigned(), errors: list(optional(text)) },
  /** See `PastPage` in ufs/entries.ts. */
  pastListed: variantSince(18, { taskId: unsigned(), runs: list(pastRun), after: optional(name) }),
  rowsDescribed: variantSince(18, {
    taskId: unsigned(),
    entries: list(optional(storedEntry)),
    /** What a token for the first row must grant, if that is a file. */
    grant: optional(struct({ inode: inodeId, writeId, size: unsigned(), ufs: text })),
  }),
});
export type TaskResult = Infer<typeof taskResult>;
