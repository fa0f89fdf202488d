/** The commands that the leader itself proposes: for what it hears of clients, workers and stores, and for its own housekeeping. */
import type { SessionId, TreeOpId, WritebackOpId } from "../../lib/ids.ts";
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
} from "../../lib/codec/schema.ts";
import { objectVersion, ufsObstacle } from "./conflicts.ts";
import { inodeId as inode, lineageId, workerId, writeId } from "./ids.ts";
import { extent, fileKind, medium, timestamp } from "./namespace.ts";

/** What a listing of a store says of one name. */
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
  /** The listing does not show mode, owner and mtime. */
  attributesPending: appended(boolean),
  /** Bytes of a sparse file that take no space. */
  holes: appended(unsigned()),
});
export type UfsEntry = Infer<typeof ufsEntry>;

/** Most names in one `expire`. */
export const maxExpired = 250;

/** Most block files in one `holderGone` or `addHolder`. */
export const maxKept = 500;

/** Most names that one `stepTreeOp` is about. */
export const maxTreeStep = 200;

/** An output as an attempt wrote it: extents of the block file (output inode, epoch). */
export const attemptOutput = struct({
  inode,
  size: unsigned(),
  hash: text,
  extents: list(extent),
  /** Fingerprint of its staging object, if it was too large for the tiers. */
  staged: appended(text),
});

/** Most failures of a step that are told one by one. */
export const maxFailures = 8;

/** What became of files that a data job has come to. */
export const filesDone = struct({
  /** Those that it is about, and their bytes. */
  matched: unsigned(),
  matchedBytes: unsigned(),
  /** Those that are as they were to be, and the bytes of those that were not before. */
  done: unsigned(),
  movedBytes: unsigned(),
  failed: unsigned(),
  /** The first of these, at most `maxFailures`. */
  failures: list(struct({ inode, code: text, detail: text })),
  /**
   * Of `matchedBytes` those of files that are told later, as large ones that are in flight: how many the directory has been told
   * of before the step, without which the step is refused, and with it.
   */
  ahead: appended(struct({ was: unsigned(), is: unsigned() })),
});
export type FilesDone = Infer<typeof filesDone>;

export const leaderCommands = {
  // Sessions
  /** The result's `id` is the session. */
  openSession: { clientName: text, timeoutMs: unsigned() },
  /** Extends the named sessions to now + their timeout (cluster time). Batched. */
  touchSessions: { sessions: list(unsigned<SessionId>()) },
  /** Ended by its client, or expired: bounded, repeated by the leader until `more` is false (`id` 0). */
  closeSession: { session: unsigned<SessionId>() },

  // Workers
  /** Binds a uuid to an id (the result's `id`) and makes a lost worker live again. */
  registerWorker: {
    uuid: text,
    host: text,
    address: text,
    tiers: list(struct({ medium, quotaBytes: unsigned() })),
  },
  workerLost: { worker: workerId },
  /**
   * The worker no longer has block files that it was to keep, or not all that was committed of them, or is to have them no
   * more: it is no holder of them from now on. At most `maxKept`; those that are being written are passed over.
   */
  holderGone: { worker: workerId, blockFiles: list(struct({ inode, writeId })) },
  /**
   * The worker has whole copies of block files that are in no store, and does not drop them: it keeps them from now on, each in
   * the place of a holder that is lost or drained, if there is one. At most `maxKept`; what is not `size` bytes long any more,
   * is being written or is needed no more is passed over. Result: `id` is how many it keeps now.
   */
  addHolder: {
    worker: workerId,
    blockFiles: list(struct({ inode, writeId, size: unsigned() })),
  },

  // Staging
  /** A sealed block file is about to be uploaded to `path`, a new staging path of its mount. */
  startStaging: { inode, writeId, path: name },
  /** The staging object is durable: the block file needs no holders any more. */
  finishStaging: { inode, writeId, path: name, fingerprint: text },
  /** The staging object, which no block file uses, has been deleted. */
  forgetStaging: { inode, writeId, path: name },

  // Stores
  /** Names below a directory, as listed at `listedAtIndex`; names changed since are left alone. `last`: now complete. */
  loadPage: {
    directory: inode,
    entries: list(ufsEntry),
    listedAtIndex: unsigned(),
    last: boolean,
    /** Names, as they were known here, that the store does not have any more; what it may not know of yet stays. */
    missing: appended(list(struct({ name, inode }))),
    /** Cluster time at which the listing of the directory began: with `last`, what the directory reflects from now on. */
    startedAtMs: appended(unsigned()),
    /** The leader has left out every name that write-back may have changed since the listing. */
    omitsChanged: appended(boolean),
  },
  /** Sets the attributes of inodes that still have `attributesPending`. */
  loadAttributes: {
    inodes: list(
      struct({ inode, mode: unsigned(), uid: unsigned(), gid: unsigned(), mtime: timestamp }),
    ),
  },
  /** Makes all that is known of every UFS count as too old, whatever the sync interval. */
  expireUfsMetadata: {},
  /** A side effect on a store was executed; `error`: it was given up and is forgotten. */
  ufsDone: {
    op: unsigned<WritebackOpId>(),
    fingerprint: optional(text),
    error: optional(text),
    /** What was removed or replaced lies aside now. */
    aside: appended(boolean),
    /** Of a persist: the version that the store has, and its size, where the file had moved on from what was queued. */
    written: appended(struct({ version: unsigned(), size: unsigned() })),
    /** As in the worker's result. */
    stored: appended(objectVersion),
    skipped: appended(boolean),
  },
  /** An upload of an object with this size and mtime is about to start. */
  ufsAttempt: { op: unsigned<WritebackOpId>(), size: unsigned(), mtime: timestamp },
  /** An operation met an outside change. `affected`: those up to `scannedUpTo` that use its path. */
  ufsConflict: {
    op: unsigned<WritebackOpId>(),
    obstacle: ufsObstacle,
    affected: list(unsigned<WritebackOpId>()),
    scannedUpTo: unsigned<WritebackOpId>(),
  },
  /** As `ufsDone` for operations that each remove a file, as far as they are still queued. `aside`: it lies aside now. */
  filesRemoved: {
    files: list(
      struct({ op: unsigned<WritebackOpId>(), aside: boolean, skipped: appended(boolean) }),
    ),
  },
  /** A side effect on a store is given up for now: the store refuses it for what it is. */
  ufsFailed: {
    op: unsigned<WritebackOpId>(),
    error: text,
    attempts: unsigned(),
    /** The `ErrorCode` of the last attempt. */
    code: appended(text),
  },

  // Lineage
  /** Starts an attempt if none is in flight; the result's `writeId` is its epoch. */
  startAttempt: { lineage: lineageId, worker: workerId },
  commitAttempt: {
    lineage: lineageId,
    epoch: writeId,
    worker: workerId,
    outputs: list(attemptOutput),
    durationMs: unsigned(),
    /** How many workers are to keep the outputs until a store has them; absent: the one that made them. */
    wanted: appended(unsigned()),
    /** The end of what the job printed; absent: nothing. */
    log: appended(text),
  },
  failAttempt: {
    lineage: lineageId,
    epoch: writeId,
    exitCode: optional(signed),
    error: text,
    durationMs: unsigned(),
    /** The worker or the leader went away, it is no fault of the job: does not count towards the cap. */
    blameless: boolean,
    /** The leader gives up: the lineage is `failed` until it is reset. Otherwise it may be tried again. */
    final: optional(boolean),
  },
  /** Lets a failed lineage try again. */
  resetLineage: { lineage: lineageId },

  // Mounts
  /**
   * In the place of a client's mount or rename, in its request and under its sequence: the UFS cannot take it. The result is
   * this refusal, so that every copy of the request gets it; its code is kept as it is sent.
   */
  refuseCommand: { code: text, detail: text },

  // Leases
  /** The holder of a recalled lease did not let it go in time: it is over. */
  fenceLease: { inode, writeId },

  // Background
  /** Forgets retired content whose grace is over; bounded by the number of keys. */
  reapGarbage: {
    keys: list(name),
    /** Inodes among them whose bytes recorded jobs may have to read again. */
    retained: appended(list(inode)),
  },
  /**
   * The next names of a directory that an operation on a tree has come to: those behind `after`, where it stands, in byte
   * order, at most `maxTreeStep`. `last`: no more are known; `error`: its names could not be read, it is given up.
   *
   * Of a removal they are names anywhere below that may be gone by then; `last`: they are not tried again, and what stays is told.
   * The root is the last one. Without names the leader begins anew, and what failed is forgotten.
   */
  stepTreeOp: {
    treeOp: unsigned<TreeOpId>(),
    directory: inode,
    after: optional(name),
    names: list(name),
    /** The last name that was looked at; of a migration only those that are to go, and directories, are in `names`. */
    upTo: optional(name),
    scanned: unsigned(),
    last: boolean,
    error: optional(text),
    /**
     * Of a data job, which goes twice through a directory: first through the directories in it, which are in `names`; then
     * through the files, without names, and this is what became of them.
     */
    files: appended(filesDone),
  },
  /** Takes up to a bounded number of extents away that count no more. Result: `id` 1 while more is to do. */
  clearExtents: { inode, generation: unsigned() },
  /**
   * Bytes [from, to) of a file that has very many small extents are to be put together, on a worker that is to read them
   * from now on. The result's `writeId` names the block file; it is over when one of these bytes changes.
   */
  startCompaction: { inode, from: unsigned(), to: unsigned() },
  /** The block file has the bytes of the range from its start on, at these holders, and takes the place of what is there. */
  compactContent: { inode, writeId, holders: list(workerId) },
  /**
   * The block file is not to be made. Without a write id: nothing of the file is to be put together for now, as it was at
   * `version`; `Stale` when it has another one.
   */
  endCompaction: { inode, writeId: optional(writeId), version: appended(unsigned()) },
  /** What is left in block files of a file that are mostly overwritten is to be copied. The result's `writeId` names the new one. */
  startBlockFileGc: { inode },
  /**
   * The block file has the bytes of these extents one behind the other, at these holders: those that the file still has name it from
   * now on. Result: `id` is how many they are.
   */
  moveExtents: { inode, writeId, holders: list(workerId), extents: list(extent) },
  /** No block file is being made, and so many of the bytes that the file has lost are dealt with; with 0 it stays to be evacuated. */
  endBlockFileGc: { inode, deadBytes: unsigned() },
  /** Takes up to a bounded number of names out of a directory in the trash. */
  reapTrash: { directory: inode, names: list(name) },
  /**
   * Removes those of the names, at most `maxExpired`, whose time to live is over by then and that nobody uses: files, and
   * directories that have become empty. Result: `id` is how many there were.
   */
  expire: { directory: inode, names: list(name) },

  // Cluster
  /** The first command of a cluster: its identity, its block size for ever, and the mount of "/". */
  bootstrap: {
    clusterId: text,
    clusterName: text,
    blockSizeBytes: unsigned(),
    rootUri: text,
    rootOptions: textMap,
    uid: unsigned(),
    gid: unsigned(),
  },
} as const;
