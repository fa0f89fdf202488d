/**
 * The commands that clients send. All refer to directories by inode and name, so that applying one needs no path walk and means
 * the same whatever was renamed meanwhile.
 */
import type { MountId, Position, TreeOpId, WritebackOpId } from "../../lib/ids.ts";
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
import { inodeId as inode, lineageId, workerId, writeId } from "./ids.ts";
import { lockRange, lockWanted } from "../posix/locks.ts";
import {
  dataJob,
  extent,
  fileKind,
  job,
  lineageInput,
  migration,
  mountLayer,
  timestamp,
  treeChange,
  writeType,
} from "./namespace.ts";
import { pathPolicy, policyKey } from "./path-policy.ts";

/** Most reads in one `touchAtimes`. */
export const maxAtimes = 500;

export const clientCommands = {
  // Names
  /** Makes a name. `lease` takes the write lease with it (files). `exclusive: false` returns an existing file instead. */
  create: {
    parent: inode,
    name,
    fileKind,
    mode: unsigned(),
    uid: unsigned(),
    gid: unsigned(),
    target: optional(name),
    lease: boolean,
    exclusive: boolean,
    writeType: optional(writeType),
    /** Of a device node: major · 2^32 + minor. */
    rdev: appended(unsigned()),
    /** Bits that are taken from `mode`, unless the directory has a default access control list. */
    umask: appended(unsigned()),
    /** The write type is that of a client which was told none for this file: a policy's comes first. */
    byDefault: appended(boolean),
    /** With `lease`: a new file starts as a draft, see `endDraft`. */
    draft: appended(boolean),
  },
  link: { inode, parent: inode, name },
  /** `held`: the client has the file open and will `release` it; its data outlives the name until then. */
  unlink: { parent: inode, name, held: boolean },
  rmdir: { parent: inode, name },
  /**
   * Removes a name and all below it: the edge moves to the trash now, the rest is reaped in the background. Where the rights of
   * the caller have to be looked for below, that is an operation on the tree, if `inSteps`, and `NotEmpty` otherwise. Result:
   * `id` of the operation; absent: it is gone.
   */
  deleteTree: { parent: inode, name, inSteps: appended(boolean) },
  /** rename(2) within one mount. `noReplace` refuses an existing target, `exchange` has the two change places. */
  rename: {
    sourceParent: inode,
    sourceName: name,
    targetParent: inode,
    targetName: name,
    noReplace: boolean,
    exchange: appended(boolean),
  },

  // Attributes
  setAttributes: {
    inode,
    mode: optional(unsigned()),
    uid: optional(unsigned()),
    gid: optional(unsigned()),
    atime: optional(timestamp),
    mtime: optional(timestamp),
    /** Both times become that of the entry, which whoever may write the inode may ask for; in the place of given ones. */
    touch: appended(boolean),
  },
  /**
   * Reads, told late and together, how long ago each was: an access time follows by the rule of relatime in mount(8), if it
   * lags behind the other two or by a day. At most `maxAtimes`; what is not there, or must not change, is passed over.
   */
  touchAtimes: { reads: list(struct({ inode, agoMs: unsigned() })) },
  /**
   * Changes an inode, and in the background everything below it; who asks must be allowed to change the inode itself, and
   * is asked about each one below when it is its turn. Result: the inode's status, and in `id` the operation.
   */
  startTreeOp: { inode, change: treeChange },
  /**
   * Loads, replicates, frees or persists a file, or all below a directory, in the background. Who asks must be allowed to look into the
   * directory, and is asked about each file when it is its turn. Result: `id` is the operation.
   */
  startDataJob: { inode, job: dataJob },
  /** What it has not done yet stays as it is; one that has ended is fine. */
  cancelTreeOp: { treeOp: unsigned<TreeOpId>() },
  /** setxattr(2): `create` refuses an attribute that is there, `replace` one that is not. */
  setXattr: { inode, name, value: bytes, how: word("set", "create", "replace") },
  removeXattr: { inode, name },

  // Policies
  /** Sets the keys that `policy` has, for a file, or a directory and what is below. */
  setPathPolicy: { inode, policy: pathPolicy },
  /** Takes the keys away; without any, all. */
  clearPathPolicy: { inode, keys: list(policyKey) },

  /**
   * Takes the present wall time and cluster time as right ones together, for times to live; refused where one of them has
   * moved much further than the other, unless the superuser says `accept`. The leader proposes it by itself too.
   */
  setTtlClock: { accept: boolean },

  // Content
  /** Changes the size alone; refused with `LeaseConflict` while another session holds the write lease. */
  truncate: {
    inode,
    size: unsigned(),
    /** With size 0: starts a draft, see `endDraft`. */
    draft: appended(boolean),
  },
  /**
   * Takes the bytes [from, to) away: they read as zeros, the size stays. `Busy` where a first part is done: sent again it goes on.
   * `NotSupported` where a store's object has too much of the file: then zeros are to be written.
   */
  punch: { inode, from: unsigned(), to: unsigned() },
  /** Takes the write lease, or answers with the one that this session holds. */
  lease: {
    inode,
    /** The writer appends, so the leader first revalidates the file against the UFS. */
    append: appended(boolean),
  },
  /**
   * Publishes what was written under the lease as the next version: extents replace what they overlap, the file gets
   * `size`. `holders` hold the block file (inode, writeId) until the version is persisted.
   */
  commit: {
    inode,
    writeId,
    baseVersion: unsigned(),
    size: unsigned(),
    extents: list(extent),
    holders: list(workerId),
    mtime: optional(timestamp),
    /** Ends the lease; by the write type this queues the persist. */
    release: boolean,
    /** How many holders there are to be: where there are fewer, or some are lost, the leader has others keep it too. */
    wanted: appended(unsigned()),
    /** When it was last written to, if somebody was told: these stay its times. */
    seenAt: appended(timestamp),
  },
  releaseLease: {
    inode,
    writeId,
    /** The writer takes the next lease in the same request, so no write-back is due. */
    continues: appended(boolean),
  },
  /**
   * Ends the session's draft of a file, if it began at `version` or earlier. `complete` allows
   * write-back. The other outcomes give the name its UFS content back; `interrupted` keeps the
   * partial content under another name.
   */
  endDraft: { inode, version: unsigned(), outcome: word("complete", "interrupted", "discarded") },
  /**
   * Holds a version of a file that the client has open, and the file beyond its last name: for what it learns that others
   * have overwritten, cut or unlinked. Before, `retiredGraceMs` keeps what is needed.
   */
  retain: { inode, version: unsigned() },
  /** Ends the session's holds of a file; with a version that of the version alone. */
  release: { inode, version: appended(unsigned()) },
  /** Queues the write of the present version to the UFS; `Busy` during an overwrite. */
  persist: { inode },
  /**
   * flock(2) and fcntl(2): a lock in the place of what its owner has in that range. Where others are in the way: `Locked`, or with
   * `waits` a wait, and `Deadlock` where that would never end. Result: the inode's status; with `id` it waits, and the change feed
   * will tell that position.
   */
  lock: { inode, ...lockWanted, waits: boolean },
  /** Takes the range from the owner; with the whole file what he waits for there is over, too. */
  unlock: { inode, ...lockRange },
  /** Result: `id` 1 where the wait was over before, which leaves the lock. */
  endLockWait: { inode, wait: unsigned<Position>() },

  // Side effects on stores
  /** Has an operation tried again that was given up. For the superuser. */
  retryWriteback: { op: unsigned<WritebackOpId>() },
  /**
   * Forgets an operation that was given up; the store keeps what it has. What was to be deleted is shown again when its
   * directory is loaded anew, a file stays un-persisted until it is written again. A rename to a name that
   * the UFS refuses gets a substitute name; other renames can only be retried. For the superuser.
   */
  discardWriteback: { op: unsigned<WritebackOpId>() },
  /** Stops reporting these conflicts; no file changes. Only for the superuser. */
  dismissConflicts: { ids: list(name) },

  // Workers
  /**
   * Others are to keep what the worker keeps, and nothing new is written there, until it is drained no more (`end`). Of one that is
   * being drained a limit changes, if one is said. For the superuser.
   */
  drainWorker: { worker: workerId, end: boolean, bytesPerSecond: appended(unsigned()) },
  /**
   * A lost worker is not waited for any more: what it alone kept is lost. Should it come back after all, it is another one, and
   * what it still has is used. For the superuser.
   */
  forgetWorker: { worker: workerId },

  // Mounts
  mount: {
    parent: inode,
    name,
    uri: text,
    readOnly: boolean,
    options: textMap,
    /** False: only its owner and the superuser may enter. Absent: whom the modes let in. */
    shared: appended(boolean),
    /** Of a mount that is not shared. Absent: the superuser. */
    owner: appended(struct({ uid: unsigned(), gid: unsigned() })),
    /** Another mount may have the same store or a part of it: who asks knows that neither sees the changes of the other. */
    overlap: appended(boolean),
    /** Several stores under one path, in order of priority; `uri` and `options` mean nothing then. */
    layers: appended(list(mountLayer)),
    /** Name of the layer that takes what is written. Absent: nothing is. */
    writeLayer: appended(text),
  },
  /**
   * Refused while something below is in no store. `force`: not then; the mount's queued changes that are given up with it, a
   * thousand at most. Result: `id` how many others wait, while which it stays mounted.
   */
  unmount: { parent: inode, name, force: appended(list(unsigned<WritebackOpId>())) },
  /** Changes what is given of a mount; what is queued for its store goes on with that. `unset` takes options away. */
  updateMount: {
    mount: unsigned<MountId>(),
    set: textMap,
    unset: list(text),
    readOnly: optional(boolean),
    shared: optional(boolean),
    overlap: optional(boolean),
    /** All layers, in the order that they are to have; of a known name what is not given stays. */
    layers: appended(
      list(
        struct({
          name: text,
          uri: optional(text),
          readOnly: optional(boolean),
          set: textMap,
          unset: list(text),
        }),
      ),
    ),
  },
  /**
   * Makes a data policy for what is below a directory, or changes the one of that name; what it waits for to run again
   * begins anew. Result: `id` is the policy.
   */
  setDataPolicy: { name: text, inode, migration, everyMs: optional(unsigned()) },
  /** A run that is in flight is cancelled. */
  deleteDataPolicy: { name: text },
  /** Starts a run, or a trial; `bytesPerSecond`: in the place of the policy's. Result: `id` is the operation. */
  runDataPolicy: { name: text, isTrial: boolean, bytesPerSecond: appended(unsigned()) },

  /**
   * Sets how deep the tree below a directory reaches by what the directories in it say: `below` are all of these, else it is `Stale`.
   * Result: `id` is 1 where it was taken for deeper.
   */
  lowerHeight: { directory: inode, below: list(inode) },

  // Lineage
  /** Makes missing outputs as empty files that the lineage owns, all or none. */
  recordLineage: {
    inputs: list(lineageInput),
    outputs: list(struct({ path: name, parent: inode, name })),
    job,
    uid: unsigned(),
    gid: unsigned(),
  },
  /** `NotEmpty` where something could not be made without it. */
  deleteLineage: { lineage: lineageId },
  /**
   * What it has made counts no more: it is to be made anew, of `inputs`, which take the places of the former ones. `outputs` are all
   * that it has.
   */
  invalidateLineage: {
    lineage: lineageId,
    inputs: list(lineageInput),
    outputs: list(inode),
    /** Of a traced job: its new `trace.placeholders`. */
    placeholders: appended(list(text)),
  },

  /**
   * A new process continues the session: ends the write leases of the previous one, whose write ids
   * must not be used again. Locks, holds and the drafts of `keptDrafts` stay; other drafts are
   * abandoned. Result: `id` 1 if it must be sent again.
   */
  resumeSession: { keptDrafts: list(inode) },
  /** Returns a closed file to its version in the UFS, and keeps Weir's under another name. */
  revert: { inode },
} as const;

/** Most directories in one whose height is lowered: each is a row that is read. */
export const maxLoweredDirectories = 4096;

export const clientCommand = union(clientCommands);
export type ClientCommand = Infer<typeof clientCommand>;
