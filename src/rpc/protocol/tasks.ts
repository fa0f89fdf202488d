/**
 * What a leader asks of a worker, and what comes back. Tasks ride on heartbeat replies (long polls), carry the leader's
 * term, and are idempotent: a worker may get one twice, or get one that another worker executes as well.
 */
import type {
  InodeId,
  LineageId,
  MountId,
  WritebackOpId,
  WorkerId,
  WriteId,
} from "../../lib/ids.ts";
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
  union,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { baseVersion, objectVersion, ufsObstacle } from "./conflicts.ts";
import { attemptOutput, ufsEntry } from "./leader-commands.ts";
import {
  diskTrouble,
  fileLayout,
  job,
  medium,
  misplacedPins,
  mountLayer,
  timestamp,
  ufsObject,
} from "./namespace.ts";
import { formatMark } from "../../lib/codec/format-version.ts";
import { toDisk } from "./durability.ts";

/** A mount with all its options: what a worker needs to open the store. Never shown, never logged. */
export const mountTarget = struct({
  id: unsigned<MountId>(),
  uri: text,
  readOnly: boolean,
  options: textMap,
  /** Of several stores as one, in order of priority. */
  layers: appended(list(mountLayer)),
  writeLayer: appended(text),
});
export type MountTarget = Infer<typeof mountTarget>;

/** The id in a task about a store that is not mounted (yet): a worker keeps nothing of it. */
export const unmountedId = 0 as MountId;

/** What is to become of the object of a file that lost its last name, while somebody may read it. */
const aside = struct({
  path: name,
  /** False: only where that costs no more than removing it. */
  must: boolean,
});

/**
 * How long a worker may go on with side effects on stores after it asked for the last heartbeat that a leader answered, as
 * a part of the silence after which masters count it as lost: what it was asked to do may then be given to another one.
 * The rest is for clocks that run apart, and for what a deposed leader takes to notice.
 */
export const writebackLeasePart = 0.5;

/**
 * A side effect on a store. Paths are below the mount's root, without a leading slash. `base` is the
 * only version that may be replaced, moved or deleted; directories and hidden names have none.
 */
export const ufsAction = union({
  /**
   * Writes the file's bytes straight to the final key, with parents as needed. Where the layout says that it ends before the file
   * does, the worker asks for the rest as it goes.
   */
  persist: {
    path: name,
    layout: fileLayout,
    mode: unsigned(),
    uid: unsigned(),
    gid: unsigned(),
    mtime: timestamp,
    base: appended(baseVersion),
    /** Writes zeros for ranges that were only in an object which is gone. */
    salvage: appended(boolean),
    /** Objects of hard links with the same bytes as `layout.ufs`, to read if that is gone. */
    replicas: appended(list(struct({ path: name, fingerprint: text }))),
  },
  /** The end of the persist is in the state: what its object replaced is needed no more. */
  forgetReplaced: { path: name, fingerprint: text },
  /** Removes an object, or a directory and all below it; missing is done. */
  delete: {
    path: name,
    of: word("file", "emptyDirectory"),
    base: appended(baseVersion),
    aside: appended(aside),
  },
  /** Moves an object or a tree; a missing source with a present target is done. `aside`: for what it replaces. */
  rename: {
    from: name,
    to: name,
    of: appended(word("file", "directory")),
    aside: appended(aside),
    /** What a file that is moved is known by, as of before. */
    fingerprint: appended(text),
    base: appended(baseVersion),
    targetBase: appended(baseVersion),
    /** Report a name that the UFS refuses as an obstacle, not as an error. */
    maySubstitute: appended(boolean),
  },
  mkdir: { path: name, mode: unsigned(), uid: unsigned(), gid: unsigned() },
  symlink: {
    path: name,
    target: name,
    base: appended(baseVersion),
    attributes: appended(struct({ uid: unsigned(), gid: unsigned(), mtime: timestamp })),
  },
  /** Moves or copies an object between layers of a union, if it is the one with the fingerprint. */
  migrate: { path: name, from: text, to: text, keep: boolean, fingerprint: appended(text) },
  setAttributes: {
    path: name,
    mode: optional(unsigned()),
    uid: optional(unsigned()),
    gid: optional(unsigned()),
    mtime: optional(timestamp),
    base: appended(baseVersion),
  },
  /**
   * Removes files as `delete` does, each for an operation of its own: the task's is the first one's.
   */
  deleteFiles: {
    files: list(
      struct({
        op: unsigned<WritebackOpId>(),
        path: name,
        base: optional(baseVersion),
        aside: optional(aside),
      }),
    ),
  },
});
export type UfsAction = Infer<typeof ufsAction>;

export const task = union({
  /** Lists a directory of a store, `after` a name (exclusive) where a page ended. */
  listDirectory: {
    taskId: unsigned(),
    mount: mountTarget,
    path: name,
    after: optional(name),
    limit: unsigned(),
    /** Asks for this one name alone, wherever it would stand in the listing. */
    only: appended(name),
    /** Asks for these paths of the mount instead of a listing. Entries are named by their paths. */
    paths: appended(list(name)),
  },
  writebackOp: {
    taskId: unsigned(),
    op: unsigned<WritebackOpId>(),
    mount: mountTarget,
    action: ufsAction,
  },
  /** Uploads the bytes of the layout, which are those of one block file, as a staging object. */
  stage: { taskId: unsigned(), mount: mountTarget, path: name, layout: fileLayout },
  deleteStaging: { taskId: unsigned(), mount: mountTarget, path: name },
  /** Asks how many more bytes a UFS can take. */
  freeSpace: { taskId: unsigned(), uri: text },
  runJob: {
    taskId: unsigned(),
    lineage: unsigned<LineageId>(),
    epoch: unsigned<WriteId>(),
    job,
    /** A layout may end before its file does, as that of a persist. */
    inputs: list(struct({ path: name, layout: fileLayout })),
    outputs: list(
      struct({
        path: name,
        inode: unsigned<InodeId>(),
        size: optional(unsigned()),
        hash: optional(text),
      }),
    ),
    /** The worker has the attempt from a leader of before, or answers `NotFound`: there are no inputs. */
    resume: appended(boolean),
  },
  /** Drops block files that nothing names any more, or cached copies that `free` asked for (never kept ones). */
  dropBlockFiles: {
    taskId: unsigned(),
    blockFiles: list(struct({ inode: unsigned<InodeId>(), writeId: unsigned<WriteId>() })),
    /** Also when the worker keeps them: the committed state says that they are garbage. */
    kept: boolean,
  },
  /**
   * Puts bytes [from, to) of a file, which the layout has, together in the block file of this write, on all workers of the
   * chain. For the first worker of the chain.
   */
  compact: {
    taskId: unsigned(),
    layout: fileLayout,
    writeId: unsigned<WriteId>(),
    from: unsigned(),
    to: unsigned(),
    chain: list(unsigned<WorkerId>()),
    /** "required" applies to the first worker of the chain. */
    toDisk: appended(toDisk),
  },
  /**
   * The worker is to have the first `size` bytes of a block file: from those that have them, else from the store's object, whose
   * bytes they are. Without `ufs` no store has them, and the worker keeps them.
   */
  copyBlockFile: {
    taskId: unsigned(),
    inode: unsigned<InodeId>(),
    writeId: unsigned<WriteId>(),
    size: unsigned(),
    from: list(unsigned<WorkerId>()),
    ufs: optional(ufsObject),
    /** Where the copy is to lie, if there is such a tier with room. */
    medium: optional(medium),
    /** The store is to give no more than that, in the mean over blocks. */
    bytesPerSecond: appended(unsigned()),
    /** Only blocks [from, to) of what a store has. Only for a worker that says `ranges`: others have all. */
    blocks: appended(struct({ from: unsigned(), to: unsigned() })),
    toDisk: appended(toDisk),
  },
});
export type Task = Infer<typeof task>;

/** The operations that a task about a store carries out. */
export function opsOf({
  op,
  action,
}: Extract<Task, { kind: "writebackOp" }>): readonly WritebackOpId[] {
  return action.kind === "deleteFiles" ? action.files.map((file) => file.op) : [op];
}

export const taskResult = union({
  listed: {
    taskId: unsigned(),
    entries: list(ufsEntry),
    last: boolean,
    /** Where the next page begins, if that is not behind the last entry. */
    after: appended(name),
  },
  ufsDone: {
    taskId: unsigned(),
    op: unsigned<WritebackOpId>(),
    fingerprint: optional(text),
    /** What was removed or replaced lies aside now. */
    aside: appended(boolean),
    /** Of `deleteFiles`, by their operations: files that lie aside now, and those that stay. All others are gone. */
    files: appended(
      struct({
        aside: list(unsigned<WritebackOpId>()),
        failed: list(struct({ op: unsigned<WritebackOpId>(), code: text, message: text })),
        skipped: appended(list(unsigned<WritebackOpId>())),
      }),
    ),
    /** The new base version of the name that was written. */
    stored: appended(objectVersion),
    /** Nothing was done, because the base version to delete, move or change is not there. */
    skipped: appended(boolean),
    /** Nothing was done, and the operation must be changed before it runs again. */
    obstacle: appended(ufsObstacle),
  },
  jobDone: {
    taskId: unsigned(),
    lineage: unsigned<LineageId>(),
    epoch: unsigned<WriteId>(),
    exitCode: signed,
    durationMs: unsigned(),
    /** The last part of standard error, for people. */
    stderrTail: text,
    /** Present if the exit code is 0: what the attempt wrote and this worker keeps. */
    outputs: optional(list(attemptOutput)),
    /** The last part of standard output, where that is no output of the job. */
    stdoutTail: appended(text),
  },
  staged: { taskId: unsigned(), fingerprint: text },
  freeSpace: { taskId: unsigned(), bytes: unsigned() },
  dropped: { taskId: unsigned() },
  /** The worker has the block file, and keeps it if it was to. */
  copied: { taskId: unsigned() },
  /** These workers have the whole block file, and keep it. */
  compacted: { taskId: unsigned(), holders: list(unsigned<WorkerId>()) },
  failed: {
    taskId: unsigned(),
    code: text,
    message: text,
    /** A side effect hangs in the store, and may yet happen: it is among the worker's `ending` until it ended. */
    goesOn: appended(boolean),
  },
});
export type TaskResult = Infer<typeof taskResult>;

/** A block file as a worker holds it: a contiguous set of blocks in one of its tiers. */
export const blockFileReport = struct({
  inode: unsigned<InodeId>(),
  writeId: unsigned<WriteId>(),
  /** Indexes of the blocks that are whole there. */
  blocks: list(unsigned()),
  /** The worker holds it as its duty and does not evict it, until a leader releases it or has it dropped. */
  kept: optional(boolean),
  /** Of one that was written here, not loaded from a store: bytes that are there from its start on. */
  length: optional(unsigned()),
  /** It is kept on a disk that fails or hangs, and has no other place at the worker: others are to keep it. */
  isEndangered: appended(boolean),
});
export type BlockFileReport = Infer<typeof blockFileReport>;

/** Blocks [from, to) of a block file. */
export const blockSpan = struct({
  inode: unsigned<InodeId>(),
  writeId: unsigned<WriteId>(),
  from: unsigned(),
  to: unsigned(),
});
export type BlockSpan = Infer<typeof blockSpan>;

/** A mount whose store does not answer a worker: for how long, and what its last call came to. */
export const unhealthyMount = struct({
  mount: unsigned<MountId>(),
  forMs: unsigned(),
  reason: text,
  /** It is about this layer alone: what the others have is reached. */
  layer: appended(text),
});
export type UnhealthyMount = Infer<typeof unhealthyMount>;

export const heartbeat = struct({
  format: formatMark,
  worker: unsigned<WorkerId>(),
  /** Random per start of the process. */
  incarnation: text,
  /** Counts reports of this incarnation towards this master, from 0; a gap asks for a full report. */
  sequence: unsigned(),
  /** The first report of an incarnation is full, in as many pages as needed. */
  full: boolean,
  /** Block files as they are now (all their blocks), that changed since the report before. */
  changed: list(blockFileReport),
  /** Block files that are gone. */
  removed: list(struct({ inode: unsigned<InodeId>(), writeId: unsigned<WriteId>() })),
  usedBytes: list(unsigned()),
  /** How many tasks the worker can take now; jobs are none of them where it says `jobSlots`. */
  freeSlots: unsigned(),
  /** The reply may be held back so long when there is nothing to do. */
  waitMs: unsigned(),
  /** With this report the master has been told everything, up to when it was made: no page of it follows. */
  complete: optional(boolean),
  /** False: the worker takes no `runJob`. */
  jobs: optional(boolean),
  /** Mounts whose stores do not answer the worker now. */
  unhealthy: appended(list(unhealthyMount)),
  /** The latest term of a leader that the worker follows. */
  term: appended(unsigned()),
  /** Side effects that have not ended here yet, and whose results nobody waits for: of earlier terms, or hanging. */
  ending: appended(list(unsigned<WritebackOpId>())),
  misplaced: appended(list(misplacedPins)),
  /** Absent: none that is known. */
  disks: appended(diskTrouble),
  /** Of the bytes in use those that the worker has to keep: all others give way to what is written. */
  dirtyBytes: appended(unsigned()),
  /** The worker has refused a write for lack of space in the last few seconds. */
  isFull: appended(boolean),
  /** Tasks that the worker has: in flight, or with results that no leader took yet. */
  taskIds: appended(list(unsigned())),
  /**
   * Of a full report of several pages: many workers may have one to make at once. `wanted`: it waits for a slot, and this one says
   * nothing of block files. `held`: this is a page of it, and more are to come.
   */
  slot: appended(word("wanted", "held")),
  /** Of what leaders of earlier terms had it copy: some of it may still be on its way from the store. */
  arriving: appended(list(blockSpan)),
  /** Jobs that it runs at once. */
  jobSlots: appended(unsigned()),
  /** The worker can hold jobs to limits of processor time and memory. */
  limitsJobs: appended(boolean),
  /** Where it can show jobs their files as on a mount; "": nowhere. */
  jobMountPoint: appended(text),
});

export const heartbeatReply = struct({
  term: unsigned(),
  /** Only the leader's tasks count. */
  leader: boolean,
  appliedIndex: unsigned(),
  tasks: list(task),
  /** The master does not know the reports before: start over with a full one. */
  resync: boolean,
  /** The worker is unknown or was declared lost: register (again). */
  register: boolean,
  /**
   * Of the block files reported as kept: those that are no duty of this worker by the committed state at `appliedIndex`,
   * since they are persisted or kept by others. The worker may evict them from now on. Only the leader says so; workers
   * report what they keep again and again.
   */
  released: optional(list(struct({ inode: unsigned<InodeId>(), writeId: unsigned<WriteId>() }))),
  /** RPC addresses of the masters, as far as this one knows: the worker reports to all of them. */
  masters: optional(list(text)),
  /** Which of them is this one, which the worker may know by another name of its host. */
  ownAddress: optional(text),
  /** See `writebackLeasePart`. Only of a leader. */
  writebackLeaseMs: appended(unsigned()),
  /** Tasks of this worker that are to be ended; said again until their results came. */
  cancelled: appended(list(unsigned())),
  /** To who wants a slot: whether it has one now. */
  slot: appended(boolean),
});
export type HeartbeatReply = Infer<typeof heartbeatReply>;
