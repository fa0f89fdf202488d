/**
 * Worker tasks (results: worker/task-results.ts). The leader sends tasks, with its term, in
 * heartbeat responses. Tasks are idempotent because they may run twice, or on two workers.
 */
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { fieldSince, variantSince } from "../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  bytes,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  textMap,
  union,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { ctimeRecord } from "../../lib/own-ctimes.ts";
import { rights } from "./acls.ts";
import { localDisks } from "./disks.ts";
import { knownDirectory } from "./conflicts.ts";
import { caller } from "./namespace.ts";
import { fileLayout, ufsObject } from "./types/layouts.ts";
import { job, jobOwner, lineageOutput } from "./lineage/jobs.ts";
import { medium } from "./types/workers.ts";
import { markerPass } from "./types/restores.ts";
import { mountLayer } from "./types/mounts.ts";
import { linksToFollow } from "./links.ts";
import { toDisk } from "./durability.ts";
import { blockFileId, inodeId, lineageId, mountId, workerId, writeId } from "./ids.ts";
import { savingOrder } from "./lineage/saved-files.ts";
import { jobPython } from "./lineage/job-python.ts";
import { pinnedObject } from "./lineage/bucket-versions.ts";
import {
  indexedInput,
  indexPart,
  indexParts,
  indexRange,
  indexSource,
  indexWork,
} from "./data-sets.ts";
import { ufsAction } from "./worker/ufs-actions.ts";

/** Bytes [from, to) of a block file. */
export const byteRange = struct({ from: unsigned(), to: unsigned() });

/** A mount with the credentials that a worker needs to open its UFS. Never display or log it. */
export const mountTarget = struct({
  id: mountId,
  uri: text,
  readOnly: boolean,
  options: textMap,
  /** Layers of a union mount, in priority order. */
  layers: appended(list(mountLayer)),
  writeLayer: appended(text),
  disks: appended(localDisks),
});
export type MountTarget = Infer<typeof mountTarget>;

/** Mount id for a UFS that is not mounted yet. Workers cache no state for it. */
export const unmountedId = 0 as MountId;

const lookupHint = word("likelyFile", "unknown", "known", "likelyMarked");
export type LookupHint = Infer<typeof lookupHint>;

/** Lets a lookup fetch a file's first bytes. Without `length`, the worker decides by recent reads. */
const earlyRead = struct({
  length: optional(unsigned()),
  /** Also returns the S3 properties, under this id, if they cost no further request. */
  propertiesOf: appended(inodeId),
});
export type EarlyRead = Infer<typeof earlyRead>;

export const task = union({
  /** Lists one page of a UFS directory, starting after `after`. */
  listDirectory: {
    taskId: unsigned(),
    mount: mountTarget,
    path: name,
    after: optional(name),
    limit: unsigned(),
    /** Asks for the digest of the page, and omits its entries if that is this one. */
    digest: appended(text),
    /** Omits the directory's own status if the page shows that its marker has this time. */
    markerSec: appended(unsigned()),
    /** Also reports new local disks: those on the way to `path`, or all (`newDisks` of a UFS). */
    findsDisks: appended(word("onPath", "all")),
    /** Looks up only this name. An empty name stands for the directory and its marker. */
    only: appended(name),
    /** Looks up these mount-relative paths instead of listing. Each result's name is its path. */
    paths: appended(
      list(
        struct({
          path: name,
          isDirectory: boolean,
          hint: appended(lookupHint),
          earlyRead: appended(earlyRead),
        }),
      ),
    ),
    /** Also return the status of the directory itself. If `only` is empty, return nothing else. */
    withSelf: appended(boolean),
    /** Fetches that status concurrently with the lookup, with this `StatHint`. */
    selfHint: appended(word("directory", "likelyMarked")),
    /** What to expect under `only`; see `StatHint` in ufs/types.ts. */
    hint: appended(lookupHint),
    earlyRead: appended(earlyRead),
    /** The object that was last seen under `only`. See `copyOf` in the result. */
    known: appended(struct({ fingerprint: text, size: unsigned() })),
    /** Reports the `paths` that the UFS refuses in `refused`, instead of failing. */
    skipsRefused: appended(boolean),
  },
  /** See `listTree` of a UFS. */
  listTree: {
    taskId: unsigned(),
    mount: mountTarget,
    path: name,
    directories: optional(list(struct({ path: name, markerSec: appended(unsigned()) }))),
    maxPages: unsigned(),
  },
  writebackOp: {
    taskId: unsigned(),
    op: unsigned<WritebackOpId>(),
    mount: mountTarget,
    action: ufsAction,
    /** Further operations, which make the task a batch. They may run in any order. */
    others: appended(list(struct({ op: unsigned<WritebackOpId>(), action: ufsAction }))),
    /** Without `others`: the rights of the directories above the target, nearest first. */
    parents: appended(list(rights)),
    /** The directories above all targets. Nothing is created in one that has been replaced. */
    directories: appended(list(knownDirectory)),
    /** In a local UFS: the stored records of the task's files. The result then has the new ones. */
    ctimes: fieldSince(18, list(ctimeRecord)),
  },
  /** Uploads one block file, described by `layout`, to a temporary (staging) object in the UFS. */
  stage: { taskId: unsigned(), mount: mountTarget, path: name, layout: fileLayout },
  /** Deletes a staging object or a log. */
  deleteStaging: { taskId: unsigned(), mount: mountTarget, path: name },
  /** Reads the S3 properties of the first of `paths` that exists. */
  readProperties: {
    taskId: unsigned(),
    mount: mountTarget,
    paths: list(name),
    of: word("file", "directory"),
  },
  /** Passes the notifications in these stores' SQS queues to the leader, for at most 20 s. */
  pollQueues: {
    taskId: unsigned(),
    queues: list(struct({ mountId, uri: text, options: textMap })),
    durationMs: unsigned(),
  },
  /** Queries the free space of a UFS, in bytes. */
  freeSpace: { taskId: unsigned(), uri: text },
  runJob: {
    taskId: unsigned(),
    lineage: lineageId,
    epoch: writeId,
    job,
    owner: jobOwner,
    /**
     * The job's declared inputs. Only a file has a layout; if it is partial, the worker fetches the
     * rest. The worker lists the files of a directory or glob with `jobInputs`.
     */
    inputs: list(
      struct({
        path: name,
        layout: optional(fileLayout),
        /** Absent for a file. */
        kind: appended(word("directory", "glob")),
        /** Takes the place of the layout if only a bucket still has the recorded content. */
        pinned: appended(pinnedObject),
        /** Takes the place of layouts and of `jobInputs` for the files of a data set. */
        indexed: appended(indexedInput),
        /** A file's permission bits. */
        mode: appended(unsigned()),
        /** With `indexed`: the user whose rights to each file must be checked. */
        reader: fieldSince(18, caller),
      }),
    ),
    outputs: list(lineageOutput),
    /**
     * Asks for the result of an attempt that an earlier leader started. Inputs are omitted. Fails
     * with `NotFound` if the worker does not know the attempt.
     */
    resume: appended(boolean),
    /** Where to store the attempt's log in the root mount's UFS. */
    logPath: appended(name),
    /** Absent without a log. The files are saved beside the log. */
    saving: appended(savingOrder),
    /** Copy an earlier run's outputs, which have these hashes, instead of running the job. */
    copies: appended(list(text)),
    /** For a rerun: the image in which the outputs were first computed. */
    formerImage: appended(text),
    /** Whether the result and the checkpoints may have `modules`. */
    listsModules: fieldSince(18, boolean),
    /** Whether the result may have `io`. */
    reportsIo: fieldSince(18, boolean),
  },
  /**
   * Reads a page of a job's log from the worker's memory, or else from the root mount's UFS.
   * Without `offset`, reads the end of each stream.
   */
  readLog: { taskId: unsigned(), path: name, offset: optional(unsigned()) },
  /** Reads a page of an attempt's saved object or index from the root mount's UFS. */
  readSaved: { taskId: unsigned(), path: name, offset: unsigned() },
  /** Deletes the index at `path` of an attempt's saved files, and the objects that it lists. */
  dropSaved: { taskId: unsigned(), path: name },
  /**
   * Deletes block files that no file references, or evicts cached replicas that a user has freed.
   */
  dropBlockFiles: {
    taskId: unsigned(),
    blockFiles: list(
      struct({
        inode: inodeId,
        writeId,
        /** Only the stripes at these offsets are evicted. */
        stripes: appended(list(unsigned())),
        /** The data stays as a second copy, which is evicted when its space is needed. */
        asSecondCopy: appended(boolean),
      }),
    ),
    /**
     * If true, unpersisted replicas are deleted too, because the committed metadata shows that no
     * file needs them.
     */
    includesDirty: boolean,
  },
  /**
   * Rewrites a file's range [from, to) into one block file on every worker of `chain`. Sent to the
   * first of them.
   */
  compact: {
    taskId: unsigned(),
    layout: fileLayout,
    writeId,
    from: unsigned(),
    to: unsigned(),
    chain: list(workerId),
    /** Whether to write to a disk tier. Only the first worker of the chain enforces "required". */
    toDisk: appended(toDisk),
  },
  /**
   * Replicates the first `size` bytes of a block file from the workers in `from`, falling back to
   * `ufs`. Without `ufs`, the new replica is dirty and must be retained.
   */
  copyBlockFile: {
    taskId: unsigned(),
    inode: inodeId,
    writeId,
    size: unsigned(),
    from: list(workerId),
    ufs: optional(ufsObject),
    /** Preferred medium, used if such a tier has free space. */
    medium: optional(medium),
    /** Rate limit for UFS reads, averaged over blocks. */
    bytesPerSecond: appended(unsigned()),
    /** Copy only these stripes of a persisted block file. */
    stripes: appended(list(byteRange)),
    toDisk: appended(toDisk),
    /** Fetch nothing. If the worker has the whole object, make it one verified file. */
    isJoin: appended(boolean),
    /** A pin or a minimum replica count requires this replica. */
    isPinned: appended(boolean),
    /** This and other tasks give the worker the whole object, so it stores the stripes in one file. */
    isWhole: fieldSince(18, boolean),
  },
  /** Asks what the worker has of bytes [from, to) of each block file. Counts as no access. */
  findCached: {
    taskId: unsigned(),
    objects: list(struct({ inode: inodeId, writeId, from: unsigned(), to: unsigned() })),
    /** Also asks for a sample of all that the worker stores, of at most this many inodes. */
    maxSamples: fieldSince(18, unsigned()),
  },
  /** Counts the cached data of these block files as just loaded, so that it is evicted last. */
  refreshBlockFiles: { taskId: unsigned(), blockFiles: list(blockFileId) },
  /** Loads small UFS objects into the cache. Each fits in one block. */
  loadObjects: {
    taskId: unsigned(),
    objects: list(struct({ inode: inodeId, size: unsigned(), ufs: ufsObject })),
    /** Nobody asked for the objects yet, so the worker skips those that it does not admit. */
    isPrefetch: appended(boolean),
    /**
     * A client waits for the attributes of these objects, which another such task has or will have.
     * They go first, and the result does not wait for their content.
     */
    isPromotion: appended(boolean),
  },
  /** Deletes abandoned hidden files in a UFS directory. See `SweepOptions` in ufs/types.ts. */
  sweep: {
    taskId: unsigned(),
    mount: mountTarget,
    path: name,
    ageMs: unsigned(),
    after: optional(name),
    unused: list(name),
    busy: list(name),
  },
  /**
   * Caches stripes of an object that was just uploaded from `layout`, without reading the UFS. The
   * layout needs only the segments of these stripes.
   */
  cacheJoined: {
    taskId: unsigned(),
    layout: fileLayout,
    ufs: ufsObject,
    stripes: list(byteRange),
  },
  /** Computes the BLAKE3 of whole files. If a layout is partial, the worker fetches the rest. */
  hashFiles: { taskId: unsigned(), files: list(fileLayout) },
  /** Looks up the version ids of at least one object. */
  findVersions: {
    taskId: unsigned(),
    mountId,
    objects: list(struct({ path: name, fingerprint: text })),
  },
  /** Begins a piece of a data set's build, and stores about `maxRows` rows in the root mount's UFS. */
  buildIndex: {
    taskId: unsigned(),
    mount: mountTarget,
    work: indexWork,
    source: optional(indexSource),
    /** The sorted runs of the source that overlap a range. */
    runs: indexParts,
    /** Also divide the rest of a range, so that more tasks can run. */
    splits: boolean,
    maxRows: unsigned(),
    omitsPrivate: boolean,
    /** Where versions are pinned, ignore those that are later than this Unix time. */
    untilMs: optional(unsigned()),
    /** The cluster id in the names of the new parts. */
    owner: text,
    /** Look for the links and private directories of a bucket. */
    readsMarks: fieldSince(18, boolean),
  },
  /** Reads a whole part from the root mount's UFS, and verifies its checksums. */
  checkPart: { taskId: unsigned(), part: indexPart },
  /** Computes the digest of what a job's input would select in a generation. */
  select: { taskId: unsigned(), first: inodeId, path: name, pattern: optional(name) },
  /** Loads or frees this worker's share of some rows of a generation. */
  share: {
    taskId: unsigned(),
    range: indexRange,
    /** A glob for `above`, followed by the rest of a key. */
    pattern: optional(name),
    above: name,
    /** The number of workers that load each stripe; 0 frees them. */
    replicas: unsigned(),
    /** The cache space that the share may use. */
    roomBytes: unsigned(),
    bytesPerSecond: optional(unsigned()),
    /** The id of the data job, which is the same for all its slices. */
    job: fieldSince(18, unsigned()),
    /** Absent if symbolic links are not followed. */
    links: fieldSince(18, linksToFollow),
  },
  /** Checks the digests of the files that `share` has loaded. Each of the `workers` takes every nth. */
  checkDigests: variantSince(18, {
    taskId: unsigned(),
    range: indexRange,
    pattern: optional(name),
    above: name,
    /** The write ids of the objects that could not be loaded. */
    skipped: list(unsigned()),
    rank: unsigned(),
    workers: unsigned(),
    links: optional(linksToFollow),
  }),
  /** Tests whether versions can still be read. */
  checkVersions: { taskId: unsigned(), objects: list(pinnedObject) },
  /** Lists the packages in the Python environment at `prefix`, as a job of `owner` would see it. */
  listPackages: { taskId: unsigned(), python: jobPython, owner: jobOwner },
  /** Compares the `modules` of a run with the files that a job of `owner` would import now. */
  checkModules: variantSince(18, {
    taskId: unsigned(),
    modules: bytes,
    /** The job's Python environment. */
    prefix: optional(text),
    owner: jobOwner,
  }),
  /** See `listPast` of a UFS. */
  listPast: variantSince(18, {
    taskId: unsigned(),
    mount: mountTarget,
    path: name,
    asOfMs: unsigned(),
    after: optional(name),
    markers: optional(markerPass),
  }),
  /** Asks the UFS for the attributes of rows of a generation. */
  describeRows: variantSince(18, {
    taskId: unsigned(),
    mount: mountTarget,
    first: inodeId,
    positions: list(unsigned()),
  }),
});
export type Task = Infer<typeof task>;
export type RunJobTask = Extract<Task, { kind: "runJob" }>;

/** Returns the ids of the operations that a write-back task executes. */
export function opsOf({
  op,
  action,
  others = [],
}: Extract<Task, { kind: "writebackOp" }>): readonly WritebackOpId[] {
  return action.kind === "deleteFiles"
    ? action.files.map((file) => file.op)
    : [op, ...others.map((each) => each.op)];
}

/** Returns the mount whose UFS a task uses, if that is its main work. */
export function mountUsedBy(each: Task): MountId | undefined {
  if (each.kind === "loadObjects") return each.objects[0]?.ufs.mountId;
  if (each.kind === "copyBlockFile") return each.ufs?.mountId;
  return "mount" in each ? each.mount.id : undefined;
}

/** Returns whether a task looks up a single name or file. It is idempotent, with a small result. */
export function isLookup(each: Task): boolean {
  if (each.kind === "loadObjects") return each.isPromotion === true;
  return each.kind === "listDirectory" && (each.only !== undefined || each.paths?.length === 1);
}
