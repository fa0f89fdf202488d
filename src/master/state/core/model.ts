/**
 * The records of the replicated state, one per kind of key (keys.ts), each encoded with its version first.
 *
 * Invariants
 * 1. Records are values: a change puts a new one. Fields are only ever appended, as `optional`.
 * 2. Nothing here is a float, a local time or an address in memory: equal logs make equal bytes on every master.
 */
import type {
  DataPolicyId,
  InodeId,
  LineageId,
  Position,
  TreeOpId,
  WritebackOpId,
} from "../../../lib/ids.ts";
import {
  appended,
  boolean,
  bytes,
  encode,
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
} from "../../../lib/codec/schema.ts";
import {
  caller,
  dataPolicyRun,
  fileKind,
  job,
  lineageAttempt,
  lineageInput,
  lineageOutput,
  lineageState,
  medium,
  migration,
  mountLayer,
  persistence,
  stagedObject,
  timestamp,
  treeFailure,
  treeOpState,
  treeWork,
  usage,
  workerState,
  writeType,
} from "../../../rpc/protocol/namespace.ts";
import { commandResult } from "../../../rpc/protocol/command-result.ts";
import { conflictKind } from "../../../rpc/protocol/conflicts.ts";
import { inodeId, mountId, sessionId, workerId, writeId } from "../../../rpc/protocol/ids.ts";
import { fileLock } from "../../../rpc/posix/locks.ts";
import { mountTarget } from "../../../rpc/protocol/tasks.ts";

/** Holds what leaves the namespace until it is reaped; no name leads there. */
export const trashInodeId = 2 as InodeId;

/** `meta/cluster`: fixed by the first command. */
export const cluster = struct({
  clusterId: text,
  clusterName: text,
  /** For ever: block i of a block file begins at i times this. */
  blockSizeBytes: unsigned(),
});
export type Cluster = Infer<typeof cluster>;

/** `meta/clock`: neither ever goes back. `meta/ttlClock`: as they were at some moment. */
export const stateClock = struct({ clusterTimeMs: unsigned(), wallTime: timestamp });
export type StateClock = Infer<typeof stateClock>;

/** `meta/tree`: what holds for the tree as a whole. */
export const tree = struct({
  /** Number of policies with a quota. */
  quotas: unsigned(),
  /** Number of policies that say what new files and directories are like: a write type, or an owner. */
  defaults: unsigned(),
  /** Number of policies that readers and writers are to be told of: a read type, holders, replication. */
  transfers: unsigned(),
  pins: unsigned(),
  ttls: unsigned(),
  replications: unsigned(),
  immutables: unsigned(),
});
export type Tree = Infer<typeof tree>;

/** `meta/configuration`: the payload is consensus' own, the state only carries it. */
export const storedConfiguration = struct({ index: unsigned(), payload: bytes });

/** `inode/<id>`: small and of a bounded size, whatever the file holds. */
export const inode = struct({
  id: inodeId,
  kind: fileKind,
  /** 0 … 0o7777. */
  mode: unsigned(),
  uid: unsigned(),
  gid: unsigned(),
  /** Bytes of a file's content; 0 of all others (see `statusOf` for what `stat` says of them). */
  size: unsigned(),
  /** Of a directory 2 + its subdirectories. 0: no name leads here any more. */
  nlink: unsigned(),
  atime: timestamp,
  mtime: timestamp,
  ctime: timestamp,
  /** From 1, raised by each change of content. Equal versions have equal bytes. */
  version: unsigned(),
  mountId,
  /** The directory is the root of its mount. */
  mountPoint: boolean,
  /** Names in a directory, as far as they are loaded. */
  childCount: unsigned(),
  /** Of a directory: every name in the store is known here. Never goes back to false. */
  loaded: boolean,
  /** Of a directory: the last log index at which something below a name of it changed in the store by our doing. */
  removedIndex: unsigned(),
  target: optional(name),
  lineageId: optional(unsigned<LineageId>()),
  /** Absent: of a store's file, written like ASYNC_THROUGH. */
  writeType: optional(writeType),
  persistence,
  /** The version that the store's object has; 0: the store has none. */
  persistedVersion: unsigned(),
  /** The latest queued persist (mkdir, symlink); earlier ones are superseded. */
  persistOp: optional(unsigned<WritebackOpId>()),
  /**
   * The store's object as far as its bytes count: block i of the block file (inode, writeId) is its bytes
   * [i · block size, …), which end at `size`.
   */
  source: optional(
    struct({
      writeId,
      fingerprint: text,
      size: unsigned(),
      /**
       * In the form `extents`: the object's bytes [0, shown) are the file's wherever no extent lies. Absent: the extents
       * name all of them that are the file's.
       */
      shown: appended(unsigned()),
      /**
       * By which write id the extents name it, where that is another one: the object was replaced since, and has the same bytes
       * where they do.
       */
      named: appended(writeId),
      /** Wall time in seconds at which a listing first told of the file. Absent: it was made here. */
      since: appended(unsigned()),
      /** A lower bound of the bytes in holes of the object that still show in the file; for `du`. */
      holes: appended(unsigned()),
    }),
  ),
  /**
   * `source`: the content is exactly the source's bytes, no extents are stored. `extents`: the content is what the
   * extents say, and between them what is shown of the source, then holes; some extents may name the source's blocks.
   */
  form: word("source", "extents"),
  /** Number of keys of its extents (of the present generation, those behind `tailFrom` too). */
  extentCount: unsigned(),
  /** Who may write. The session may be gone: then the lease is free to take. */
  lease: optional(
    struct({
      session: sessionId,
      writeId,
      /** Cluster time at which another session first asked for it: from then on the holder is to let it go. */
      recalledAtMs: appended(unsigned()),
      /** A commit that follows version `of` has been done in part, and `is` is the version by that. */
      part: appended(struct({ of: unsigned(), is: unsigned() })),
    }),
  ),
  /** Sessions that hold the inode beyond its last name (`retained/…`). */
  holds: unsigned(),
  /** Its name, if it has only one. */
  link: optional(struct({ parent: inodeId, name })),
  /** Of a device node: major · 2^32 + minor. */
  rdev: appended(unsigned()),
  /** Number of `xattr/<id>/…` keys; absent: 0. */
  xattrCount: appended(unsigned()),
  /** Bit 0: it has an access ACL, bit 1: a default ACL (directories); both are xattrs. Absent: 0. */
  acl: appended(unsigned()),
  /** What its attributes count together (`xattrBytesOf`); absent: 0. */
  xattrBytes: appended(unsigned()),
  /** Of a file that had so many extents that they were, or are, taken away in steps. */
  cleared: appended(
    struct({
      /** All extents of earlier generations are gone, or wait to be taken away. */
      generation: unsigned(),
      /** From here on those of the present one wait to be taken away too: none of them counts, and none may be added. */
      tailFrom: optional(unsigned()),
      /** Number of `clearing/<id>/…` keys. */
      pending: unsigned(),
    }),
  ),
  /** Of a directory: what is counted below it; absent: nothing. */
  usage: appended(usage),
  /** The keys of its own policy (`policy/<id>`), a bit each as in `policyKeys`; absent: it has none. */
  policies: appended(unsigned()),
  /** The queued operation that takes its object out of the store, of one that lost its last name. */
  removeOp: appended(unsigned<WritebackOpId>()),
  /** Its object lies at its `unlinkedPath`, until it is reaped. */
  aside: appended(boolean),
  /** Of a directory: cluster time at which the last whole listing of it in its store began. Absent: unknown, or never. */
  syncedAtMs: appended(unsigned()),
  /** Of a file that has or had very many small extents. */
  compaction: appended(
    struct({
      /** With no more extents it is left as it is. */
      above: unsigned(),
      /** The key `compact/<id>` is there. */
      isWanted: boolean,
      /** Bytes [from, to) of the file are being put together in the block file of this write. */
      running: optional(struct({ writeId, from: unsigned(), to: unsigned() })),
      /** The last one that took the place of what was there. */
      done: optional(writeId),
    }),
  ),
  /** Of a directory: how much deeper than it those below may lie (master/state/namespace/heights.ts); absent: none is in it. */
  height: appended(unsigned()),
  /** The last queued operation that gives its object other attributes: until its end that may look otherwise. */
  attributesOp: appended(unsigned<WritebackOpId>()),
  /** Bytes of its holes, as far as they are counted: not those of a store's object, nor all behind a long tail that was cut off. Absent: 0. */
  holes: appended(unsigned()),
  /**
   * The version that a lineage had made when it was deleted, or when the file was changed that it could not make again: jobs that were
   * recorded before may name an earlier one, and mean this.
   */
  madeVersion: appended(unsigned()),
  /** Number of recorded jobs that have it as an input; absent: 0. It stays as long as there are any. */
  readers: appended(unsigned()),
  /** All but this row was reaped when it had no name any more: what reads it has it made again. */
  isHollow: appended(boolean),
  /**
   * Of a directory: when it last came into another one, or was found in a store. Absent: it is where it was made.
   * Also of a symbolic link that was found in a store.
   */
  movedAt: appended(timestamp),
  /** Of a directory: a name went out of it in the store by our doing; or is about to. */
  hasLostNames: appended(boolean),
  /**
   * Of an input of recorded jobs that was changed since it was last persisted: what its store's object is until the new content
   * comes there. It has the bytes of `persistedVersion`, and whoever was recorded with that version reads them there.
   */
  former: appended(struct({ writeId, fingerprint: text, size: unsigned() })),
  /** Of a directory: the last log index at which it got another name or place. */
  movedIndex: appended(unsigned()),
  /** Of a file that has lost a part of what its block files have. */
  blockFileGc: appended(
    struct({
      /** Overwritten, cut off or made a hole since its block files were last looked at. An estimate. */
      deadBytes: unsigned(),
      /** The key `sparse/<id>` is there. */
      isWanted: boolean,
      /** Extents are being copied into the block file of this write. */
      running: optional(writeId),
    }),
  ),
  /** Position of the last command by which bytes of a file went to another block file without another version. */
  placement: appended(unsigned()),
  /** A file was to be written under a further name: its store may have that, whatever became of the first. */
  hasFurtherObjects: appended(boolean),
  /** Of a directory in a union: cluster time at which it last got another name or place. */
  gatheredAtMs: appended(unsigned()),
  /** Mode, owner and mtime have not been fetched from the UFS yet (master/state/mounts/pending-attributes.ts). */
  attributesPending: appended(boolean),
  /** Write-back waits for this session to finish the file: see master/state/writeback/drafts.ts. */
  draft: appended(
    struct({
      session: sessionId,
      kind: word("new", "overwrite"),
      /** Of the file when the draft began. */
      version: unsigned(),
      /** Another session has written to the file too. */
      isShared: boolean,
    }),
  ),
  /** The UFS object of a file whose content no longer refers to it (`source` is absent). */
  oldObject: appended(struct({ fingerprint: text, size: unsigned(), mtime: timestamp })),
  /** Of a directory that was created through Weir: the cluster time of that. */
  createdAtMs: appended(unsigned()),
  /** The name returns to the UFS version when `persistOp` ends: see `restoreFromUfs`. */
  pendingRestore: appended(struct({ keepsBytes: boolean })),
});
export type Inode = Infer<typeof inode>;

/** Bits of an inode's `acl`. */
export const accessAclBit = 1;
export const defaultAclBit = 2;

/** `xattr/<inode>/<name>`: the value; of the two ACLs their binary form (rpc/posix/acl.ts), always a valid one. */
export const xattrValue = bytes;

/** `edge/<parent>/<name>`. */
export const edge = struct({ child: inodeId, kind: fileKind });
export type Edge = Infer<typeof edge>;

/** `parent/<inode>`: its names where they are not in its `link`; the first is the one that its store path is made of. */
export const links = list(struct({ parent: inodeId, name }));
export type Links = Infer<typeof links>;
export type Link = Links[number];

/** `extent/<inode>/<fileOffset>`, of later generations `extents/<inode>/<generation>/<fileOffset>`. */
export const storedExtent = struct({
  length: unsigned(),
  writeId,
  blockIndex: unsigned(),
  offset: unsigned(),
});

/** `clearing/<inode>/<generation>`: extents from this file offset on are to be taken away. */
export const clearing = struct({ from: unsigned() });

/** `blockFile/<inode>/<writeId>`: bytes that are in no store, and who must keep them. */
export const blockFile = struct({
  /** Extents that name it; at 0 it is garbage, unless its lease is still held. */
  references: unsigned(),
  /** Its length as far as it was committed. */
  size: unsigned(),
  holders: list(workerId),
  /**
   * No version of the file before `since` names it, and none from `until` on, if that is there: then it has no references.
   */
  since: appended(unsigned()),
  until: appended(unsigned()),
  /** How many holders its writer wanted. Absent: one. With fewer, lost ones counted, there is a `shortKey`. */
  wanted: appended(unsigned()),
  /** The staging object that has its bytes; then it has no holders. */
  staged: appended(stagedObject),
});
export type BlockFile = Infer<typeof blockFile>;

/** `staging/<inode>/<writeId>`. It has a copy of the mount, to delete the object after unmount. */
export const staging = struct({ path: name, mount: mountTarget });
export type Staging = Infer<typeof staging>;

/** `reading/<inode>`: versions that sessions read, each of them once for each session; never empty. */
export const readings = list(struct({ session: sessionId, version: unsigned() }));
export type Readings = Infer<typeof readings>;

/** `lock/<inode>`: never empty. Who waits does so since the command at a position; the first one comes first. */
export const locks = struct({
  held: list(fileLock),
  waiting: list(struct({ position: unsigned<Position>(), lock: fileLock })),
});
export type Locks = Infer<typeof locks>;

/** `session/<id>`. */
export const session = struct({
  clientName: text,
  timeoutMs: unsigned(),
  /** Cluster time at which the leader may close it. */
  expiresAtMs: unsigned(),
  /** Results of all sequences below are forgotten. */
  prunedBelow: unsigned(),
  /** It is being closed, in steps: no request is served any more, its leases are free to take. */
  closing: boolean,
  /** No sequence from here on was executed. */
  executedBelow: unsigned(),
  /** Each wait of its owners for a lock on a range of bytes. Absent: none. */
  waits: appended(list(struct({ owner: name, inode: inodeId }))),
});
export type Session = Infer<typeof session>;

/**
 * `answers/<session>/<sequence / 16>`: the answers to some requests, for when they are sent again. One without results has
 * them in `result/<session>/<sequence>`, unless the request had no commands.
 */
const allAnswers = list(
  struct({ sequence: unsigned(), position: unsigned(), results: list(commandResult) }),
);
export const storedAnswers: typeof allAnswers = {
  ...allAnswers,
  // It is weighed anew with each answer: what a result takes is not looked up.
  weigh: (answers) => {
    let weight = 0;
    for (const { results } of answers) weight += 100 + 400 * results.length;
    return weight;
  },
};

/** `result/<session>/<sequence>`: a long answer to one request. */
export const storedResults = struct({ position: unsigned(), results: list(commandResult) });

/** `mount/<id>`. */
export const mount = struct({
  id: mountId,
  uri: text,
  readOnly: boolean,
  /** With credentials. */
  options: textMap,
  root: inodeId,
  /** Number of `ufsop/<id>/…` keys. */
  pendingOps: unsigned(),
  /** The empty directory that the mount point hides; it comes back at unmount. */
  covered: optional(inodeId),
  /** Of a mount that is not shared: the mode that its root gets back when it is. Absent: shared. */
  sharedMode: appended(unsigned()),
  /** Of several stores under one path, in order of priority. With credentials. */
  layers: appended(list(mountLayer)),
  /** Name of the layer that takes what is written. */
  writeLayer: appended(text),
  /** Number of names that files of the mount have beyond their first. */
  hardLinks: unsigned(),
  /** Cluster time up to which listings of the UFS count as expired: that of a restore. */
  expiredAtMs: appended(unsigned()),
});
export type Mount = Infer<typeof mount>;

export const mountIds = list(mountId);

/** `worker/<id>`. */
export const worker = struct({
  id: workerId,
  uuid: text,
  host: text,
  address: text,
  state: workerState,
  tiers: list(struct({ medium, quotaBytes: unsigned() })),
  /** Others are to keep what it keeps; absent: no. */
  draining: appended(boolean),
  /** How much may go for that; absent: as fast as it goes. */
  drainBytesPerSecond: appended(unsigned()),
});
export type Worker = Infer<typeof worker>;

/** `ufsop/<mount>/<id>`: paths are below the mount's root, as of the command that queued it. */
export const writebackOpAction = union({
  /** Writes the file's content as of `version`. `primary` is false for a further hard link. */
  persist: {
    path: name,
    inode: inodeId,
    version: unsigned(),
    size: unsigned(),
    primary: boolean,
    /** Where the store has the file before: what no worker has is read from there, so nothing takes it away until then. */
    reads: appended(name),
    /** The object that the file was based on is gone: ranges that were only there become zeros. */
    salvage: appended(boolean),
  },
  delete: {
    path: name,
    of: word("file", "emptyDirectory"),
    /** The file whose object it is; it has no other name. */
    inode: appended(inodeId),
  },
  rename: {
    from: name,
    to: name,
    inode: inodeId,
    of: appended(word("file", "directory")),
    /** The file whose object it replaces; it has no other name. */
    replaces: appended(inodeId),
    /** Set by `discardWriteback`: a target name that the UFS refuses may be replaced by another. */
    maySubstitute: appended(boolean),
  },
  mkdir: { path: name, inode: inodeId, mode: unsigned(), uid: unsigned(), gid: unsigned() },
  symlink: { path: name, inode: inodeId, target: name },
  /** Moves or copies the object of the file's version between layers of a union, for a run of a data policy. */
  migrate: {
    path: name,
    inode: inodeId,
    version: unsigned(),
    from: text,
    to: text,
    keep: boolean,
    treeOp: unsigned<TreeOpId>(),
  },
  setAttributes: {
    path: name,
    inode: inodeId,
    mode: optional(unsigned()),
    uid: optional(unsigned()),
    gid: optional(unsigned()),
    mtime: optional(timestamp),
  },
});
export type WritebackOpAction = Infer<typeof writebackOpAction>;

/** Operations that are queued for the same name, next to one of them. */
const neighbours = struct({
  before: optional(unsigned<WritebackOpId>()),
  after: optional(unsigned<WritebackOpId>()),
});

export const writebackOp = struct({
  id: unsigned<WritebackOpId>(),
  mountId,
  action: writebackOpAction,
  /** Directories whose names in the store it changes: of a rename, that of the source first. */
  directories: list(inodeId),
  /** The name that it takes out of the store: loading skips it until then. */
  tombstone: optional(struct({ directory: inodeId, name })),
  /** It moves or removes a directory. */
  moves: boolean,
  /** Cluster time at which it was queued. */
  queuedMs: appended(unsigned()),
  /** It was given up: it waits for somebody to retry or to discard it, and the store is as it was. */
  failed: appended(
    struct({
      error: text,
      attempts: unsigned(),
      sinceMs: unsigned(),
      /** An `ErrorCode` of some version. */
      code: appended(text),
    }),
  ),
  /** The name that it brings into the store for an inode that is there under another one already. */
  arrival: appended(struct({ directory: inodeId, name })),
  /** Others with the same `tombstone`, with the same `arrival`; see master/state/writeback/pending-names.ts. Absent: there never were any. */
  tombstoneChain: appended(neighbours),
  arrivalChain: appended(neighbours),
  /** Of a persist: its object is then renamed over another file. */
  precedesReplacement: appended(boolean),
  /** Of such a persist: the renames that would destroy the only object of another file. */
  replacements: appended(list(unsigned<WritebackOpId>())),
  /** Of such a rename: the persist was dropped, so the source is deleted and the target stays. */
  isOutdated: appended(boolean),
});
export type WritebackOp = Infer<typeof writebackOp>;

/** `conflict/<parent>/<name>`. `path` is the contested path below the mount, as it was at the time. */
export const conflict = struct({
  kind: conflictKind,
  mountId,
  parent: inodeId,
  name,
  path: name,
  at: timestamp,
});
export type Conflict = Infer<typeof conflict>;

/** `lineage/<id>`. */
export const lineage = struct({
  inputs: list(lineageInput),
  outputs: list(lineageOutput),
  job,
  state: lineageState,
  /** The attempt in flight, if `state` is `running`. */
  running: optional(struct({ epoch: writeId, worker: workerId, startedMs: unsigned() })),
  /** An attempt was committed once: sizes and hashes of the outputs are known. */
  committed: boolean,
  /** Ended attempts, oldest first, at most 8. */
  attempts: list(lineageAttempt),
  failures: unsigned(),
});
export type Lineage = Infer<typeof lineage>;

/** `treeop/<id>`: an operation on a tree; kept for a while when it has ended. What its fields mean: `treeOpInfo`. */
export const treeOp = struct({
  root: inodeId,
  work: treeWork,
  caller: optional(caller),
  startedAt: timestamp,
  state: treeOpState,
  /** Number of `treedir/<id>/…` keys. */
  openDirectories: unsigned(),
  /** Number of queued side effects that tell of it. */
  pendingFiles: unsigned(),
  done: unsigned(),
  failed: unsigned(),
  /** At most 8. */
  failures: list(treeFailure),
  scanned: unsigned(),
  matched: unsigned(),
  matchedBytes: unsigned(),
  /** At most 8. */
  samples: list(name),
  /** When the first of those files changed that a run which copies had to leave. */
  leftSince: appended(timestamp),
  movedBytes: appended(unsigned()),
});
export type TreeOp = Infer<typeof treeOp>;

export const treeOpIds = list(unsigned<TreeOpId>());
export type TreeOpIds = Infer<typeof treeOpIds>;

/** `datapolicy/<id>`. */
export const dataPolicy = struct({
  name: text,
  root: inodeId,
  migration,
  everyMs: optional(unsigned()),
  /** Wall time; it runs by itself from then on. */
  nextRunAt: optional(timestamp),
  running: optional(unsigned<TreeOpId>()),
  /** Of a policy that copies: what was last modified up to then has been copied. */
  copiedUpTo: optional(timestamp),
  /** At most 20, the oldest first. */
  runs: list(dataPolicyRun),
  /** Of a policy that copies: inodes from this one on were made since, whatever their times say. */
  madeFrom: appended(inodeId),
});
export type DataPolicy = Infer<typeof dataPolicy>;

export const dataPolicyIds = list(unsigned<DataPolicyId>());

/** `treedir/<op>/<directory>`: the names up to and with `after` are done. */
export const treeDirectory = struct({
  after: optional(name),
  /** Of a data job: the directories in it have been opened, and it is the files' turn. */
  isOfFiles: appended(boolean),
  /** Of a data job: bytes of files behind `after` that count as looked at though their files do not: large ones are in flight. */
  aheadBytes: appended(unsigned()),
});
export type TreeDirectory = Infer<typeof treeDirectory>;

export const count = unsigned();
export const storedId = unsigned();
/** The value of keys that say all by being there. */
export const presence: Uint8Array = encode(signed, 1);
