/** Commands that the leader proposes itself, for client, worker and UFS events and housekeeping. */
import type { SessionId, TreeOpId, WritebackOpId } from "../../lib/ids.ts";
import { fieldSince } from "../../lib/codec/additions.ts";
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
  textMap,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { encodedAcls, rights, xattrChanges } from "./acls.ts";
import { localDisks } from "./disks.ts";
import { objectVersion, ufsObstacle } from "./conflicts.ts";
import { inodeId as inode, lineageId, workerId, writeId, mountId } from "./ids.ts";
import { skippedLinks } from "./links.ts";
import { extent, fileKind, medium, natsServer, timestamp } from "./namespace.ts";
import { inputFile } from "./lineage/inputs.ts";
import { login, sessionHold, storedToken, tokenInfo, user } from "./users.ts";
import { leaseMode, leaseRecall } from "./directory-leases.ts";
import { returning } from "./command-result.ts";
import { trashItemName } from "./trash.ts";
import { hostKey, storedJoinToken } from "./hosts.ts";
import { resealing, revocations } from "./revocations.ts";
import { bucketVersion } from "./lineage/bucket-versions.ts";
import { build } from "../../lib/codec/format-version.ts";
import { indexedFields } from "./data-sets.ts";
import { jobRuntime } from "./lineage/job-runtime.ts";

/** One entry of a UFS directory listing. */
export const ufsEntry = struct({
  name,
  kind: fileKind,
  size: unsigned(),
  mode: unsigned(),
  uid: unsigned(),
  gid: unsigned(),
  mtime: timestamp,
  fingerprint: text,
  target: optional(name),
  /** Mode, owner and mtime are placeholders, because the UFS listing does not include them. */
  attributesPending: appended(boolean),
  /** Absent if the UFS cannot store ACLs. */
  acls: appended(encodedAcls),
  /** Bytes of a sparse file that take no space. */
  holes: appended(unsigned()),
  /** For a directory of an object store: whether it has a marker, if that is known. */
  hasMarker: appended(boolean),
  /** The UFS stores no mode or owner for this entry, so it shows the mount's defaults. */
  hasDefaultRights: appended(boolean),
  /** Tells a directory from an earlier one at its path. Absent if the UFS cannot. */
  directoryId: appended(text),
  /** The UFS refused to show the mode and owner, so they admit only the superuser. */
  hasGuessedRights: appended(boolean),
  /** If a lookup named a `known` fingerprint, and this is Weir's copy of it: that fingerprint. */
  copyOf: appended(text),
  /** Set for the objects of an object store. `UfsStat` describes these four fields. */
  writtenSec: appended(unsigned()),
  isWriteTime: appended(boolean),
  isCopiedTime: appended(boolean),
  markerSec: appended(unsigned()),
  /** The UFS shows no time for the entry, so `mtime` is 0. */
  lacksMtime: appended(boolean),
  /** The `user` attributes of a local entry, if it has any. */
  xattrs: fieldSince(18, xattrChanges),
  /** The device and inode number of a local file that has other hard links. */
  hostFile: fieldSince(18, text),
  /** Other names under which the leader has seen `hostFile`. */
  otherNames: fieldSince(18, list(struct({ parent: inode, name }))),
  /** The number of hard links of `hostFile`. */
  linkCount: fieldSince(18, unsigned()),
  storageClass: fieldSince(18, text),
});
export type UfsEntry = Infer<typeof ufsEntry>;

export const idsPerLookupRange = 4096;

/** Maximum number of directory entries that one `expire` command removes. */
export const maxExpired = 250;

/** Maximum number of block files in one `holderGone` or `addHolder`. */
export const maxHolderBatch = 500;

/** Maximum number of names in one `stepTreeOp`. */
export const maxTreeStep = 200;

/**
 * An output file of a job attempt. Its extents refer to the block file whose write id is the
 * attempt's `epoch`.
 */
export const attemptOutput = struct({
  inode,
  size: unsigned(),
  hash: text,
  extents: list(extent),
  /**
   * If the output did not fit on the worker: the fingerprint of the temporary UFS object holding
   * it.
   */
  staged: appended(text),
  /** For a declared output: the mode that the job gave it. */
  mode: appended(unsigned()),
});

/** A file, directory or symbolic link that a job has created. */
export const outputEntry = struct({
  /** Relative to the declared output. Empty if that output is this file. */
  path: name,
  kind: word("file", "directory", "symlink"),
  /** For a symbolic link: a relative path within the output, or to the job's declared files. */
  target: appended(name),
  /** The mode that the job gave a file or directory. */
  mode: appended(unsigned()),
});

/** Directory outputs that contained only their job's files as of log index `index`. */
const checkedTrees = appended(list(struct({ root: inode, index: unsigned() })));

/** An entry that a job may replace without having produced it, as the leader found it. */
const checkedEntry = struct({
  inode,
  version: unsigned(),
  ctime: timestamp,
  childCount: unsigned(),
  /** The index of the output that it is in. */
  output: unsigned(),
  /** Its name, if the inode has several. */
  link: optional(struct({ parent: inode, name })),
  /** The new entry that takes over its UFS object. */
  heir: optional(inode),
});

/** Maximum number of failures that one step reports individually. */
export const maxFailures = 8;

/** Bytes of cache space on workers. */
export const cacheShares = list(struct({ worker: workerId, bytes: unsigned() }));
export type CacheShares = Infer<typeof cacheShares>;

/** Results for the files processed in one step of a load, free, persist or replicate job. */
export const filesDone = struct({
  /** Number and total size of the files that the job selected. */
  matched: unsigned(),
  matchedBytes: unsigned(),
  /**
   * Number of files that were processed successfully, and the bytes moved for them. Files that
   * needed no work add no bytes.
   */
  done: unsigned(),
  movedBytes: unsigned(),
  failed: unsigned(),
  /** Details of the first `maxFailures` failures. */
  failures: list(struct({ inode, code: text, detail: text })),
  /**
   * Progress within large files that are not finished yet: the bytes counted before (`was`) and
   * after (`is`) this step. A step whose `was` differs from the stored value is rejected as stale.
   */
  ahead: appended(struct({ was: unsigned(), is: unsigned() })),
  /** The cache space that the finished files of a load use. */
  cached: appended(cacheShares),
  /** The rows of a data set's index that were examined. Unlike `scanned`, they have no limit. */
  rows: appended(unsigned()),
  skippedLinks: fieldSince(18, skippedLinks),
});
export type FilesDone = Infer<typeof filesDone>;

export const leaderCommands = {
  // Sessions
  /** Opens a client session. */
  openSession: returning(["session"], {
    clientName: text,
    timeoutMs: unsigned(),
    owner: appended(text),
    hold: appended(sessionHold),
    build: appended(build),
  }),
  /** Renews a batch of sessions, restarting the timeout of each. `count` is the number renewed. */
  touchSessions: returning(["count"], {
    sessions: list(unsigned<SessionId>()),
    /** Set if the client has no valid token. */
    isHold: appended(boolean),
    /** With `isHold`: the token was revoked, and has not merely expired. */
    isRevoked: appended(boolean),
    /** Without `isHold`: the client's token, if it uses one. */
    token: appended(tokenInfo),
  }),
  /**
   * Cleans up part of a closed or expired session. The leader repeats the command while the
   * result says `hasMore`.
   */
  closeSession: returning(["hasMore"], { session: unsigned<SessionId>() }),

  // Directory leases
  /**
   * Grants a directory lease to a session that requested one along with a directory listing. Has
   * the same effect as the client command `acquireDirectories`.
   */
  grantDirectory: {
    session: unsigned<SessionId>(),
    directory: inode,
    mode: leaseMode,
    isWide: appended(boolean),
  },
  /**
   * Asks clients to give up directory leases, even ones that they have reacquired in the meantime.
   * With `isContended`, new exclusive leases on those directories are refused for a while. The
   * leader repeats the command until the result's `count` of remaining recalls is 0.
   */
  recallDirectories: returning(["count"], { recalls: list(leaseRecall), isContended: boolean }),
  /** Revokes directory leases that clients were asked to give up at least `revokeAfterMs` ago. */
  revokeDirectories: { recalls: list(leaseRecall) },
  /** Ends all directory leases of a client that is known to have stopped using them. */
  endDirectoryLeases: { session: unsigned<SessionId>() },

  // Workers
  /** Registers a worker by its UUID, or marks a lost worker as live again. */
  registerWorker: returning(["worker"], {
    uuid: text,
    host: text,
    address: text,
    tiers: list(struct({ medium, quotaBytes: unsigned() })),
    zone: appended(text),
    cachePerZone: appended(boolean),
    nats: appended(natsServer),
    /** The effective ids of the worker's process. */
    runsAs: appended(struct({ uid: unsigned(), gid: unsigned() })),
    build: appended(build),
    incarnation: appended(text),
    certificateName: appended(text),
  }),
  /** Records that a worker has been silent for so long that its write-back lease has expired. */
  workerSuspect: { worker: workerId },
  /**
   * Gives a worker up. It becomes suspect as well, unless it still `holdsLease`. If it `mayReturn`,
   * it still owns its stripes, until the command is repeated without that.
   */
  workerLost: { worker: workerId, holdsLease: appended(boolean), mayReturn: appended(boolean) },
  /**
   * Records that the worker is no longer responsible for storing these dirty block files (at most
   * `maxHolderBatch`), because its replicas are missing, incomplete or not needed. Skips block
   * files that are being written.
   */
  holderGone: { worker: workerId, blockFiles: list(struct({ inode, writeId })) },
  /**
   * Records that the worker has copied these dirty block files (at most `maxHolderBatch`) and must
   * now retain them, in place of a lost or draining worker if there is one. Skips block files that
   * changed size, are being written or are no longer needed. `count` is the number accepted.
   */
  addHolder: returning(["count"], {
    worker: workerId,
    blockFiles: list(struct({ inode, writeId, size: unsigned() })),
  }),
  /** Records the workers that cache all of a UFS object, so that its owners ask them for it. */
  setLastHolders: {
    inode,
    writeId,
    holders: list(workerId),
    /** An owner is full, so readers need the holders to avoid another download. */
    overflows: appended(boolean),
  },

  // Staging
  /**
   * Records that a fully written block file is about to be uploaded to `path`, a hidden temporary
   * location in its mount's UFS (a staging object).
   */
  startStaging: { inode, writeId, path: name },
  /**
   * Records that the upload of a staging object has finished. The data is now durable in the UFS,
   * so workers no longer have to keep the block file.
   */
  finishStaging: { inode, writeId, path: name, fingerprint: text },
  /** Removes the record of an unused staging object after it has been deleted from the UFS. */
  forgetStaging: { inode, writeId, path: name },

  // UFS
  /**
   * Applies one page of a UFS listing taken at `listedAtIndex`, skipping names changed since.
   * `last` marks the directory as fully loaded.
   */
  loadPage: {
    directory: inode,
    entries: list(ufsEntry),
    listedAtIndex: unsigned(),
    last: boolean,
    /** Known entries that the UFS no longer has. Entries awaiting write-back are preserved. */
    missing: appended(list(struct({ name, inode }))),
    /** Cluster time when the listing began. With `last`, it becomes the directory's sync time. */
    startedAtMs: appended(unsigned()),
    /**
     * Normally a page is rejected as stale if write-back changed the directory after it was listed.
     * This flag skips that check, because the leader has left the affected names out of the page.
     */
    omitsChanged: appended(boolean),
    /** In the first page from an object store: whether the directory has a marker. */
    hasMarker: appended(boolean),
    /** The status of the directory itself, taken after the listing. */
    self: appended(ufsEntry),
    /** For each of `entries`, the id of its inode if the name is new. See `reserveLookupIds`. */
    ids: appended(list(inode)),
  },
  /** Reserves `idsPerLookupRange` inode ids from `inode` on. The leader must use each only once. */
  reserveLookupIds: returning(["inode"], {}),
  /**
   * Stores the mode, owner and mtime fetched from the UFS for inodes that had only placeholders.
   */
  loadAttributes: {
    inodes: list(
      struct({
        inode,
        rights,
        mtime: timestamp,
        hasMarker: appended(boolean),
        /** The file's version that the attributes belong to. Any other version ignores them. */
        version: appended(unsigned()),
        hasDefaultRights: appended(boolean),
        /** For a directory of a union: the layer that it was found in. */
        layer: appended(text),
      }),
    ),
  },
  /** Stores the rights of directories that have no marker, before their parent's change. */
  markPrefixes: { inodes: list(inode) },
  /**
   * Gives a restored cluster its own id, skips the inode ids below `firstInode`, and marks all cached
   * UFS metadata as stale.
   */
  markRestored: { restoredId: text, restoredAt: unsigned(), firstInode: unsigned() },
  /** The first command of each leader. `startedMs` is its wall-clock time. */
  beginTerm: { term: unsigned(), startedMs: unsigned() },
  /** Completes a write-back operation. With `error`, the operation failed and is dropped. */
  ufsDone: {
    op: unsigned<WritebackOpId>(),
    fingerprint: optional(text),
    error: optional(text),
    /**
     * The removed or replaced object was moved to a hidden UFS path instead of being deleted,
     * because clients may still be reading it.
     */
    movedToUnlinkedPath: appended(boolean),
    /** The version and size that were persisted, if newer than the queued version. */
    written: appended(struct({ version: unsigned(), size: unsigned() })),
    /**
     * The object version that was written, and whether the operation was skipped because of an
     * external change. Both come from the worker's task result.
     */
    stored: appended(objectVersion),
    skipped: appended(boolean),
    /** The rights that the operation left on the entry, if it set any. */
    rights: appended(rights),
    /** The uploaded object was not seen to have the client's tags. */
    lacksTags: appended(boolean),
    /** The store's time of the directory marker that the operation wrote. */
    markerSec: appended(unsigned()),
    /** The leader skips a failed operation. Fails with `Stale` if that was retried or replaced since. */
    hadFailed: appended(boolean),
  },
  /** Adds local disks to those on which a mount must stay. */
  recordDisks: { mount: mountId, disks: localDisks },
  /** Makes all metadata of a mount due for a comparison with the UFS on its next access. */
  expireMount: { mount: mountId },
  /** Records the result of a build's task. `work` is a `workKey`. */
  addIndexPart: { mount: mountId, build: unsigned(), work: name, ...indexedFields },
  /** Ends a build that cannot succeed. The current generation stays. */
  failIndexBuild: { mount: mountId, build: unsigned(), error: text },
  /** Records that a part of this revision of an index is unreadable, and starts its repair. */
  markIndexDamaged: { mount: mountId, revision: unsigned(), reason: text },
  /** Removes a generation that has been replaced, unless it is named or mounted. */
  dropGeneration: { mount: mountId, number: unsigned() },
  /** Removes entries from before a mount became a data set. */
  dropHiddenEntries: { mount: mountId, names: list(name) },
  /**
   * Records the size and mtime of an upload before it starts, so that a retry can recognize the
   * object as Weir's own rather than as an external change. Also ends the merging of changes into
   * an operation of any kind. `revision` is the operation's when its task was built.
   */
  ufsAttempt: {
    op: unsigned<WritebackOpId>(),
    size: appended(unsigned()),
    mtime: appended(timestamp),
    revision: appended(unsigned()),
    version: appended(unsigned()),
    uid: appended(unsigned()),
  },
  /**
   * Reports that a write-back operation conflicts with an external change. `affected` lists the
   * queued operations, up to id `scannedUpTo`, that use the conflicting path.
   */
  ufsConflict: {
    op: unsigned<WritebackOpId>(),
    obstacle: ufsObstacle,
    affected: list(unsigned<WritebackOpId>()),
    scannedUpTo: unsigned<WritebackOpId>(),
  },
  /** Batched `ufsDone` for file removals. Ignores operations that are no longer queued. */
  filesRemoved: {
    files: list(
      struct({
        op: unsigned<WritebackOpId>(),
        movedToUnlinkedPath: boolean,
        skipped: appended(boolean),
      }),
    ),
  },
  /**
   * Drops the delete `op`, and leaves its object to the last of the operations that follow on its path
   * and its ancestors. None of those may have changed since the leader saw this revision.
   */
  handOverObject: {
    op: unsigned<WritebackOpId>(),
    later: list(struct({ op: unsigned<WritebackOpId>(), revision: unsigned() })),
  },
  /** Marks a write-back operation as failed because the UFS rejects it permanently. */
  ufsFailed: {
    op: unsigned<WritebackOpId>(),
    error: text,
    attempts: unsigned(),
    /** The `ErrorCode` of the last attempt. */
    code: appended(text),
  },

  // Lineage
  /**
   * Appends a page of files to a job's input manifest. Without `manifest`, replaces the manifest
   * with a new one.
   */
  expandInputs: returning(["manifest"], {
    lineage: lineageId,
    manifest: optional(unsigned()),
    files: list(inputFile),
    isLast: boolean,
  }),
  /** Deletes one page of an input manifest that no job uses, or releases an archived run's. */
  dropInputs: { manifest: unsigned() },
  /**
   * Stores the hex BLAKE3 of file versions, skipping files that have changed. Then copies the known
   * hashes of the file inputs of `lineage` into its record, unless the job has started.
   */
  recordHashes: {
    files: list(struct({ inode, version: unsigned(), hash: text })),
    lineage: optional(lineageId),
  },
  /**
   * Stores the bucket's versions of files, skipping files that have changed. Then gives the stored
   * versions of `files` to the inputs on one page of `lineage`.
   */
  recordVersions: {
    lineage: lineageId,
    page: unsigned(),
    files: list(struct({ inode, version: unsigned(), found: optional(bucketVersion) })),
  },
  /**
   * Starts an attempt to run a job, unless one is running. The result's `writeId` identifies the
   * attempt and is passed as `epoch` to `commitAttempt` or `failAttempt`.
   */
  startAttempt: returning(["writeId"], {
    lineage: lineageId,
    worker: workerId,
    logPath: appended(name),
    /** For a job that has not succeeded yet. See `versionHistory`. */
    inputDigests: appended(list(text)),
    source: appended(lineageId),
    isRerun: appended(boolean),
    /** For a resumable job. See `keptAttempt`. */
    resumeKey: appended(text),
  }),
  /** Makes a running attempt's checkpoint directory the one that later attempts restore. */
  keepCheckpoint: { lineage: lineageId, epoch: writeId },
  /**
   * Creates hidden inodes for the entries of a declared output, starting at manifest index `from`.
   * Paths are relative, and parents come first. For a file, `entries` is ignored. Idempotent.
   */
  stageOutputs: {
    lineage: lineageId,
    epoch: writeId,
    output: unsigned(),
    from: unsigned(),
    entries: list(outputEntry),
  },
  /** Sets the content of staged files, or restores files of a published directory. Idempotent. */
  fillOutputs: {
    lineage: lineageId,
    epoch: writeId,
    files: list(attemptOutput),
    wanted: appended(unsigned()),
  },
  /** Publishes the differing outputs of rerun `epoch` in place of the recorded ones. */
  acceptOutputs: { lineage: lineageId, epoch: writeId, checked: checkedTrees },
  /** Does a bounded part of the background work on a directory output. */
  stepOutputs: { root: inode },
  /** Gives unpublished entries the owner, mode and ACLs of those that they will replace. */
  inheritOutputRights: { lineage: lineageId, entries: list(struct({ inode, replaces: inode })) },
  /** Ends an attempt successfully. `outputs` has one element per declared output. */
  commitAttempt: {
    lineage: lineageId,
    epoch: writeId,
    worker: workerId,
    outputs: list(attemptOutput),
    durationMs: unsigned(),
    /**
     * Number of workers that should keep a replica of the outputs. Default: only the one that ran
     * the job.
     */
    wanted: appended(unsigned()),
    checked: checkedTrees,
    /** Modules from outside the job's code snapshot whose edits cannot be noticed. At most 10. */
    unrecordedCode: appended(list(text)),
    existing: appended(list(checkedEntry)),
    /** The values in the job's metrics file, as JSON. */
    metrics: appended(text),
    /** Keep the replaced outputs even if their run has no tag. */
    keeps: appended(boolean),
    runtime: appended(jobRuntime),
  },
  failAttempt: {
    lineage: lineageId,
    epoch: writeId,
    exitCode: optional(signed),
    error: text,
    durationMs: unsigned(),
    /**
     * True if the worker or leader failed rather than the job. The retry limit ignores such
     * attempts.
     */
    blameless: boolean,
    /** Stops retries: the lineage stays `failed` until it is reset. */
    final: optional(boolean),
    /** An input was gone. The attempt is kept like a failed one, although it is `blameless`. */
    lostInput: appended(boolean),
  },
  /** Allows a job that has used up its attempts to run again. */
  resetLineage: { lineage: lineageId },
  /** Deletes the kept outputs of a run. */
  expireRun: { lineage: lineageId },
  /** Reduces a replaced run without kept outputs to its description. */
  archiveRun: { lineage: lineageId },

  // Mounts
  /**
   * A command that always fails with this error. The leader logs it in place of a client's mount or
   * rename that the UFS cannot accept, under the same sequence number, so that every retry of the
   * request gets the same error.
   */
  refuseCommand: { code: text, detail: text },

  // Leases
  /** Revokes a write lease whose owner was asked to release it and did not do so in time. */
  fenceLease: { inode, writeId },
  /** Lets lock requests pass the waiters that one holder has blocked for too long. */
  passLockWaiters: { inode },
  /** Removes the records of abandoned writes whose data no worker has. */
  forgetAbandonedWrites: { writeIds: list(writeId) },

  // Background
  /**
   * Deletes the data of overwritten or removed files, once the grace period for clients that may
   * still be reading it has expired.
   */
  reapGarbage: {
    keys: list(name),
    /** Inodes whose data must stay because recorded jobs may need it for recomputation. */
    retained: appended(list(inode)),
  },
  /**
   * Applies a tree operation to up to `maxTreeStep` entries of a directory that follow the cursor
   * `after` in byte order. `last` finishes the directory. If `error` is set, the directory could
   * not be listed and is skipped.
   *
   * Recursive removal uses no cursor: entries may be anywhere in the tree or already gone, and the
   * root comes last. There, `last` reports entries that cannot be removed as failures instead of
   * leaving them for a retry, and empty `names` restarts the removal and clears its failures.
   * `count` is the number of directories that are known and not finished yet.
   */
  stepTreeOp: returning(["count"], {
    treeOp: unsigned<TreeOpId>(),
    directory: inode,
    after: optional(name),
    names: list(name),
    /** The last name scanned. It may be missing from `names`, which omits skipped files. */
    upTo: optional(name),
    scanned: unsigned(),
    last: boolean,
    error: optional(text),
    /**
     * The results for the files processed in this step of a load, free, persist or replicate job.
     * `names` is then empty; such a job uses it only in earlier steps, to queue subdirectories.
     */
    files: appended(filesDone),
  }),
  /** Deletes a bounded batch of obsolete extents. */
  clearExtents: returning(["hasMore"], { inode, generation: unsigned() }),
  /**
   * Starts compacting the fragmented range [from, to) on a worker. The result's `writeId`
   * identifies the new block file. Any change to the range aborts the compaction.
   */
  startCompaction: returning(["writeId"], { inode, from: unsigned(), to: unsigned() }),
  /** Replaces the compacted range with the new block file, which holds it from offset 0. */
  compactContent: { inode, writeId, holders: list(workerId) },
  /**
   * Aborts a compaction. Without `writeId`, records that `version` of the file needs no compaction
   * for now, or fails with `Stale` if the file has changed.
   */
  endCompaction: { inode, writeId: optional(writeId), version: appended(unsigned()) },
  /**
   * Starts copying the live data out of a file's mostly overwritten block files. The result's
   * `writeId` identifies the new block file.
   */
  startBlockFileGc: returning(["writeId"], { inode }),
  /**
   * Points extents at the new block file into which garbage collection copied them back to back.
   * Skips extents that the file no longer has. `count` is the number moved.
   */
  moveExtents: returning(["count"], {
    inode,
    writeId,
    holders: list(workerId),
    extents: list(extent),
  }),
  /**
   * Ends block file garbage collection and subtracts `deadBytes` from the file's count of dead
   * bytes. If `deadBytes` is 0, the file stays queued for collection.
   */
  endBlockFileGc: { inode, deadBytes: unsigned() },
  /** Removes a bounded batch of entries from a directory in a removed tree. */
  reapRemoved: { directory: inode, names: list(name) },
  /**
   * Aborts a multipart upload if it is open, and otherwise releases the parts with these numbers.
   * Fails with `Stale` if the upload was used after `idleSinceMs`.
   */
  reapUpload: { upload: unsigned(), idleSinceMs: unsigned(), numbers: list(unsigned()) },
  /**
   * Removes up to `maxExpired` unused files and empty directories whose TTL has expired. Result:
   * `count` is the number removed.
   */
  expire: returning(["count"], { directory: inode, names: list(name) }),
  /** Deletes up to `maxEmptiedItems` items of the trash whose retention time has ended. */
  expireTrash: { items: list(trashItemName) },

  // Users
  /**
   * Adds a token from single sign-on. With `subject`, also creates or updates that subject's user.
   * Without it, the user must exist as given. `derivedId` is reserved for the subject for good.
   */
  addLogin: {
    user,
    subject: optional(text),
    token: storedToken,
    nowMs: unsigned(),
    derivedId: appended(unsigned()),
  },
  /** Revokes all tokens and S3 keys of the user who has the token `id`, if that is still valid. */
  revokeAllTokens: { id: text },
  /** Records the renewal of a token, and the current groups of its user. */
  updateLogin: { id: text, login, groups: appended(list(unsigned())) },
  /**
   * Adds a user's token and deletes those that expired before `nowMs`. The leader supplies the time
   * because the state machine's own wall time never decreases: after a clock jumped ahead, it would
   * keep deleting valid tokens.
   */
  addToken: { name: text, token: storedToken, nowMs: unsigned() },

  // Cluster
  /** The first command of a cluster. Sets its identity, permanent block size and root mount. */
  bootstrap: {
    clusterId: text,
    clusterName: text,
    blockSizeBytes: unsigned(),
    rootUri: text,
    rootOptions: textMap,
    hiddenKey: text,
    uid: unsigned(),
    gid: unsigned(),
    /** The first cluster version. */
    version: unsigned(),
  },
  /** Finalizes an upgrade. A master that does not support `version` stops here. */
  raiseClusterVersion: { version: unsigned() },
  /** Records revocations, and ignores known ones. Fails if the entry `unless` is recorded. */
  addRevocations: { revocations, unless: optional(text) },
  /** Replaces encrypted credentials in the row `key`, where they are still present. */
  reseal: { key: name, changes: list(resealing) },

  // Joining
  /** At the limit, the token replaces one that was revoked or that expired before `nowMs`. */
  addJoinToken: { token: storedJoinToken, nowMs: unsigned() },
  revokeJoinTokens: { ids: list(text) },
  /**
   * Records keys of a host, unless one is revoked. `joining` is absent for a renewal. With it, a
   * name that is taken requires one of its keys, among `keys` or as `provenId`.
   */
  addHostKeys: {
    name: text,
    address: text,
    keys: list(hostKey),
    joining: optional(struct({ token: text, provenId: optional(text) })),
  },
  setHostRevision: { name: text, revision: unsigned() },
  /** Forgets a host, and revokes its keys. */
  removeHost: { name: text, atMs: unsigned() },

  // Commit markers
  /**
   * Moves a commit marker behind the data that waits for it. `affected` and `scannedUpTo` are as in
   * `ufsConflict`. `freeId` is the id of an earlier operation that has ended.
   */
  deferMarker: {
    op: unsigned<WritebackOpId>(),
    affected: list(unsigned<WritebackOpId>()),
    scannedUpTo: unsigned<WritebackOpId>(),
    freeId: unsigned<WritebackOpId>(),
  },
} as const;
