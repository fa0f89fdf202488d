/**
 * Wire types shared by clients, workers and masters: attributes, extents, mounts, workers and jobs.
 * Names and paths are latin1 strings, one character per byte.
 */
import { fieldSince } from "../../lib/codec/additions.ts";
import type { DataPolicyId, TreeOpId } from "../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  type Schema,
  signed,
  struct,
  text,
  textMap,
  union,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { modeChange } from "../inode-rules/mode-change.ts";
import { lineageId, inodeId, mountId, workerId, writeId } from "./ids.ts";
import { skippedLinks } from "./links.ts";
import { versionHistory } from "./lineage/history.ts";
import { jobCode } from "./lineage/job-code.ts";
import { jobRuntime } from "./lineage/job-runtime.ts";
import { blockToken } from "../../security/block-tokens.ts";
import { inputVersionFields } from "./lineage/bucket-versions.ts";
import { indexedInput, indexRange } from "./data-sets.ts";

/** Linux's NAME_MAX. */
export const maxNameBytes = 255;

/** A point in time: seconds since 1970 (may be negative) and nanoseconds [0, 1e9). */
export const timestamp = struct({ sec: signed, nsec: unsigned() });
export type Timestamp = Infer<typeof timestamp>;

export function isSameTime(a: Timestamp, b: Timestamp): boolean {
  return a.sec === b.sec && a.nsec === b.nsec;
}

export const fileKind = word(
  "file",
  "directory",
  "symlink",
  "fifo",
  "socket",
  "charDevice",
  "blockDevice",
);
export type FileKind = Infer<typeof fileKind>;

/** How a write becomes durable. See docs/durability.md for the guarantees of each type. */
export const writeType = word("MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH");
export type WriteType = Infer<typeof writeType>;

/**
 * Whether a file's current version is in the UFS (`persisted`), queued for write-back (`pending`),
 * or neither (`none`).
 */
export const persistence = word("none", "pending", "persisted");

export const userIds = {
  uid: unsigned(),
  gid: unsigned(),
  /** Supplementary groups, at most `maxGroups`. */
  groups: list(unsigned()),
};

/** The user and groups of the process that makes a call. */
export const caller = struct({
  ...userIds,
  /**
   * Grants write permission on the caller's own files and directories, whatever their mode. Anyone
   * may ask for this, because an owner can chmod.
   */
  writesOwnFiles: appended(boolean),
  /** Set by a trusted mount whose host has turned `fs.protected_hardlinks` off. */
  linksAnyFile: appended(boolean),
});
export type Caller = Infer<typeof caller>;

/** Whose permissions apply. The superuser is always named, so a missing value grants nothing. */
export type Actor = Caller | "superuser";
const superuser = word("superuser");
export const actor: Schema<Actor> = {
  layout: ["either", superuser, caller],
  toWire: (value) => (value === "superuser" ? value : caller.toWire(value)),
  fromWire: (wire, at) => (typeof wire === "string" ? superuser : caller).fromWire(wire, at),
  weigh: (value) => (value === "superuser" ? superuser.weigh(value) : caller.weigh(value)),
};

/** Returns the actor's uid, or undefined for the superuser, who is not a particular user. */
export function uidOf(caller: Actor): number | undefined {
  return caller === "superuser" ? undefined : caller.uid;
}

/** Linux's NGROUPS_MAX. */
export const maxGroups = 65_536;

/** A recursive chmod or chown. Absent fields are left unchanged. */
export const treeChange = struct({
  mode: optional(modeChange),
  uid: optional(unsigned()),
  gid: optional(unsigned()),
});
export type TreeChange = Infer<typeof treeChange>;

/** Selects files to move between the layers of a union mount. Absent filters match all files. */
export const migration = struct({
  /** The names of the source layer and the target layer. */
  from: text,
  to: text,
  /** Copy instead of moving. */
  keep: boolean,
  /** Minimum time since the file's content was modified. */
  olderThanMs: optional(unsigned()),
  /** Glob (lib/glob.ts) for the path relative to the policy's directory. */
  pattern: optional(name),
  atLeastBytes: optional(unsigned()),
  /** Average rate limit, enforced by pausing between files. At least 1; unlimited if absent. */
  bytesPerSecond: appended(unsigned()),
});
export type Migration = Infer<typeof migration>;

/** A job that changes where file data is stored, without changing its content. */
export const dataJob = struct({
  /**
   * `load` caches the data on at least one worker. `free` evicts replicas that no policy requires.
   * `persist` writes dirty data to the UFS. `replicate` caches it on `replicas` workers.
   */
  what: word("load", "free", "persist", "replicate"),
  /** Glob (lib/glob.ts) for the whole path relative to the directory. */
  pattern: optional(name),
  /** Rate limit, at least 1; unlimited if absent. */
  bytesPerSecond: optional(unsigned()),
  replicas: appended(unsigned()),
  /** The part of a data set that the job covers. The job's inode is then the data set's root. */
  range: appended(indexRange),
  /** The path of that part, relative to the data set's root. It is only shown. */
  below: appended(name),
});
export type DataJob = Infer<typeof dataJob>;

/** The work that a background tree operation performs. */
export const treeWork = union({
  change: { change: treeChange },
  /** A data job on a directory tree or a single file. */
  data: { job: dataJob },
  /** A run of a data policy. A dry run (`isDryRun`) only collects statistics. */
  migrate: {
    policy: unsigned<DataPolicyId>(),
    migration,
    isDryRun: boolean,
    /**
     * The run selects files with an mtime in (after, before]. The bounds are fixed when it starts.
     */
    after: optional(timestamp),
    before: optional(timestamp),
    /**
     * Inodes with this id or higher were created since the last complete run. No run has examined
     * them yet, so they are considered even if their mtime is earlier than `after`.
     */
    newInodesFrom: appended(inodeId),
    /** The `newInodesFrom` for the next run, if this run completes. */
    nextMadeFrom: appended(inodeId),
  },
  /** Recursively removes the entry `name` of `parent`. */
  remove: { parent: inodeId, name },
  /** Gives a mount's changed default owner and modes to the known entries that store none. */
  defaults: {},
});
export type TreeWork = Infer<typeof treeWork>;

/** State of a tree operation. Cancelling one does not undo its completed work. */
export const treeOpState = word("running", "done", "cancelled");

/** A path on which a tree operation failed. */
export const treeFailure = struct({ path: name, code: text, detail: text });

const treeProgress = {
  state: treeOpState,
  /** Numbers of inodes that were processed successfully and that failed. */
  done: unsigned(),
  failed: unsigned(),
  /** The first few failures. */
  failures: list(treeFailure),
  /** For migrations and data jobs: names scanned, files selected, and their total size. */
  scanned: unsigned(),
  matched: unsigned(),
  matchedBytes: unsigned(),
  /** For a dry run: the first few paths that would be migrated. */
  samples: list(name),
} as const;
/** Bytes loaded, replicated, freed, persisted or migrated, excluding files that needed no work. */
const movedBytes = appended(unsigned());

/** An operation on a whole tree. */
export const treeOpInfo = struct({
  id: unsigned<TreeOpId>(),
  /** Current path of the tree's root; absent if it was deleted. */
  path: optional(name),
  work: treeWork,
  caller: actor,
  startedAt: timestamp,
  /** Directories that are known and not finished yet. */
  openDirectories: unsigned(),
  /** Files that are being migrated between layers. */
  pendingFiles: unsigned(),
  ...treeProgress,
  movedBytes,
  /** Estimated remaining time of a running data job or migration, if available. */
  leftMs: appended(unsigned()),
  /** The final value of `matchedBytes`, if known. */
  totalBytes: appended(unsigned()),
  skippedLinks: fieldSince(18, skippedLinks),
});
export type TreeOpInfo = Infer<typeof treeOpInfo>;

/** Mount option for the maximum age of cached UFS metadata, in milliseconds; -1 is unlimited. */
export const syncIntervalOption = "syncIntervalMs";

/** A run of a data policy that has ended. */
export const dataPolicyRun = struct({
  treeOp: unsigned<TreeOpId>(),
  isDryRun: boolean,
  startedAt: timestamp,
  endedAt: timestamp,
  ...treeProgress,
  movedBytes,
});
export type DataPolicyRun = Infer<typeof dataPolicyRun>;

/** A rule that migrates files between the layers of a union mount. */
export const dataPolicyInfo = struct({
  id: unsigned<DataPolicyId>(),
  name: text,
  /** The policy's directory; absent if it was deleted. */
  path: optional(name),
  migration,
  /** Interval between automatic runs. If absent, the policy runs only on request. */
  everyMs: optional(unsigned()),
  nextRunAt: optional(timestamp),
  /** The id of the policy's current run, if one is in progress. */
  running: optional(unsigned<TreeOpId>()),
  /** Ended runs, the oldest first, at most 20. */
  runs: list(dataPolicyRun),
});
export type DataPolicyInfo = Infer<typeof dataPolicyInfo>;

/**
 * Only appends and writes in place have led from version `from` to `until`, and the last was such a
 * write. Unlike a truncation to zero or a new UFS object, they continue the content that readers have.
 */
export const editRun = struct({ from: unsigned(), until: unsigned() });

/** An inode's attributes, as returned by `stat`. */
export const fileStatus = struct({
  inode: inodeId,
  kind: fileKind,
  /** Permission bits with setuid, setgid and sticky: 0 … 0o7777; the type is `kind`. */
  mode: unsigned(),
  uid: unsigned(),
  gid: unsigned(),
  /** Bytes in a file, entries in a directory, or the length of a symlink's target. */
  size: unsigned(),
  nlink: unsigned(),
  atime: timestamp,
  mtime: timestamp,
  ctime: timestamp,
  /** Increases with each content commit. Equal versions of an inode have identical bytes. */
  version: unsigned(),
  mountId,
  persistence,
  /** Whether a directory's entries have been loaded from the UFS. */
  loaded: boolean,
  /** Target of a symbolic link. */
  target: optional(name),
  /** The recorded job that produces this file. */
  lineageId: optional(lineageId),
  writeType: optional(writeType),
  /** The directory is the root of a mount. */
  mountPoint: boolean,
  /** Device number of a device node: major · 2^32 + minor. */
  rdev: appended(unsigned()),
  /** The inode has an extended ACL, so the mode alone cannot decide access. */
  hasAcl: appended(boolean),
  /** In a response that grants a write lease: the write replica count, if a policy sets one. */
  writeReplicas: appended(unsigned()),
  /** The inode has extended attributes. Otherwise clients can skip fetching them. */
  hasXattrs: appended(boolean),
  /** In a response that grants a write lease: whether writes fail with too few replicas. */
  strictWriteReplicas: appended(boolean),
  /** Bytes in known holes (unwritten or punched ranges). Default: 0. */
  holes: appended(unsigned()),
  /**
   * A counter that increases when the file's data moves to other block files or last holders while its
   * content and version stay the same, as in compaction. A change invalidates cached layouts. Default: 0.
   */
  placement: appended(unsigned()),
  /** The parent of a directory; absent for the root and for other kinds. */
  parent: appended(inodeId),
  /**
   * The directory was found in a UFS, and not created through Weir. Its `size` and `nlink` count only
   * the entries that have been loaded.
   */
  isDiscovered: appended(boolean),
  /** The content cannot be changed through Weir. Set for an open, and in a data set. */
  isImmutable: appended(boolean),
  /** Only in listings with `namesOnly`: mode, owner and mtime are placeholders until a stat. */
  attributesPending: appended(boolean),
  /** The bucket's own time for the object, if listings showed it before `mtime` was loaded. */
  listedMtime: appended(timestamp),
  /**
   * Set while a writer that created (`new`) or truncated (`overwrite`) the file has not finished
   * writing. Write-back waits until then, so that the UFS does not get a partial file.
   */
  draft: appended(word("new", "overwrite")),
  /**
   * The ETag of this version in a bucket, without quotes. Set only by calls that also read extended
   * attributes, and only if the caller may read the file.
   */
  ufsEtag: appended(text),
  /**
   * For a directory that is an S3 key prefix: whether it has a directory marker, or exists only to
   * hold its entries.
   */
  prefix: appended(word("marked", "implicit")),
  /** Log index at which write-back made the file a conflict copy. A rename clears it. */
  conflictIndex: appended(unsigned()),
  /** If the latest changes were appends: the file before the first of them. */
  appendBase: appended(struct({ version: unsigned(), mtime: timestamp })),
  /** Log index at which the inode last lost a name. */
  movedIndex: appended(unsigned()),
  /**
   * The log index of the cluster's latest restore, after which `version` numbers are used again. Set
   * by the calls that can set `ufsEtag`.
   */
  restoredAt: appended(unsigned()),
  /**
   * The ETag under which this version was found in a bucket. Weir's copies of the object may have
   * changed `ufsEtag` since. Set like that, but not for a version that was written through Weir.
   */
  firstEtag: appended(text),
  /** The inode has the attribute `security.capability`, which the kernel asks for before writes. */
  hasCapabilities: appended(boolean),
  /** In responses to reads: this is the root of a data set, whose entries are in its index. */
  isIndexed: appended(boolean),
  /** Set if nothing but appends has followed the latest write in place. */
  edits: fieldSince(18, editRun),
  /** Unless it is the standard class. Set by the listings that can set `ufsEtag`. */
  storageClass: fieldSince(18, text),
});
export type FileStatus = Infer<typeof fileStatus>;

/** Attributes as of `appliedIndex`, returned with command results to refresh client caches. */
export const postOpAttributes = struct({
  appliedIndex: unsigned(),
  /** The inodes that were created or changed, and the affected parent directories. */
  statuses: list(fileStatus),
  /**
   * Which results the client may cache as directory entries: the indexes of the commands whose name
   * still refers to the inode that they returned.
   */
  named: list(unsigned()),
});
export type PostOpAttributes = Infer<typeof postOpAttributes>;

/**
 * Byte totals are split at this value into a low and a high field, because JavaScript numbers are
 * exact only below 2^53.
 */
export const usageCarryBytes = 2 ** 52;

/**
 * Recursive totals for a directory, including nested mounts but not the directory itself. A
 * hard-linked inode counts once, at its primary link.
 */
export const usage = struct({
  /** Total file size including holes, modulo `usageCarryBytes`. */
  bytes: unsigned(),
  /** Total size of the files whose current version is not persisted. */
  unpersistedBytes: unsigned(),
  /** All inodes other than directories. */
  files: unsigned(),
  directories: unsigned(),
  /** Directories not yet loaded from the UFS. The totals omit their contents. */
  unloadedDirectories: unsigned(),
  /** Files, directories and symbolic links that are not persisted or are open for writing. */
  unpersistedInodes: unsigned(),
  /**
   * Totals can exceed 2^53, so they are split: total = `bytesAbove` × 2^52 + `bytes`. The same
   * applies to `unpersistedBytes`.
   */
  bytesAbove: appended(unsigned()),
  unpersistedBytesAbove: appended(unsigned()),
});
export type Usage = Infer<typeof usage>;

/**
 * Combines the high and low parts of each byte total into one number, which is inexact above 2^53.
 */
export function wholeUsage(totals: Usage): Usage {
  const { bytes, unpersistedBytes, files, directories, unloadedDirectories } = totals;
  return {
    bytes: (totals.bytesAbove ?? 0) * usageCarryBytes + bytes,
    unpersistedBytes: (totals.unpersistedBytesAbove ?? 0) * usageCarryBytes + unpersistedBytes,
    files,
    directories,
    unloadedDirectories,
    unpersistedInodes: totals.unpersistedInodes,
  };
}

/** Returns whether write-back handles this kind of inode. It skips FIFOs, sockets and devices. */
export function isPersistable({ kind }: Pick<FileStatus, "kind">): boolean {
  return kind === "file" || kind === "directory" || kind === "symlink";
}

export const keptUsage = struct({ bytes: unsigned(), inodes: unsigned() });
export type KeptUsage = Infer<typeof keptUsage>;

/** The usage of a directory's subtree, or of a single file. */
export const inodeUsage = struct({
  inode: inodeId,
  usage,
  /** False if part of the subtree is not yet loaded or counted. */
  complete: boolean,
  /** For a mount root or a directory with a quota: its trash and earlier outputs of jobs. */
  kept: appended(keptUsage),
});
export type InodeUsage = Infer<typeof inodeUsage>;

/** A file's number of complete replicas, and the minimum and maximum that its policies require. */
export const fileReplicas = struct({
  present: unsigned(),
  min: unsigned(),
  max: optional(unsigned()),
});
export type FileReplicas = Infer<typeof fileReplicas>;

/** Whether an inode is pinned in the cache and, for a file, how many of its bytes are cached. */
export const cacheState = struct({
  inode: inodeId,
  pinned: boolean,
  cachedBytes: optional(unsigned()),
});
export type CacheState = Infer<typeof cacheState>;

/** Limits for a subtree. An absent field is unlimited. */
export const quota = struct({
  bytes: optional(unsigned()),
  /** Maximum combined number of files and directories. */
  inodes: optional(unsigned()),
});
export type Quota = Infer<typeof quota>;

/**
 * A range of a file that lies in one block: `length` bytes at `fileOffset` are at `offset` in block
 * `blockIndex` of the block file (inode, writeId). No extent crosses a block boundary: offset +
 * length ≤ the block size.
 */
export const extent = struct({
  fileOffset: unsigned(),
  length: unsigned(),
  writeId,
  blockIndex: unsigned(),
  offset: unsigned(),
});
export type Extent = Infer<typeof extent>;

/** A UFS object, at the version that was listed or written. */
export const ufsObject = struct({
  mountId,
  /** Path below the root of the mount, without a leading slash. */
  path: name,
  /** Identifies the version: an object's ETag, or a local file's size, mtime and inode. */
  fingerprint: text,
  /**
   * The write id of the block file that has the same bytes as this object, at the same offsets.
   * Blocks with other write ids are newer and must not be read from the object.
   */
  writeId,
});
export type UfsObject = Infer<typeof ufsObject>;

/**
 * A staging object: a hidden, temporary UFS object that holds a byte-for-byte copy of one
 * unpersisted block file.
 */
export const stagedObject = struct({ mountId, path: name, fingerprint: text });
export type StagedObject = Infer<typeof stagedObject>;

/** Whether a writer that is blocked by full workers can expect space to be freed. */
export const spaceOutlook = struct({
  /** `coming`: space is being freed now. `possible`: it may be later. `none`: waiting is futile. */
  space: word("coming", "possible", "none"),
  /** Used in the error message if the writer stops waiting. */
  reason: text,
});
export type SpaceOutlook = Infer<typeof spaceOutlook>;

/** A contiguous range of a file, and the workers that have it in order of preference. */
export const segment = struct({
  fileOffset: unsigned(),
  length: unsigned(),
  /** The block that stores this range. Absent for a hole, which reads as zeros. */
  block: optional(
    struct({
      writeId,
      blockIndex: unsigned(),
      /** Where the segment's first byte lies in the block. */
      offset: unsigned(),
      /** Length of the whole block in bytes. */
      length: unsigned(),
      /** The hidden UFS object that holds the block, if it was moved there to free worker space. */
      staged: appended(stagedObject),
    }),
  ),
  /**
   * The workers that have this range. For data in the UFS these are only its last holders, which
   * may have evicted it, unless the layout is `verified`.
   */
  locations: list(workerId),
  /** In a `verified` layout: the workers that cache about `bytes` of the range, the most first. */
  partial: appended(list(struct({ worker: workerId, bytes: unsigned() }))),
});
export type Segment = Infer<typeof segment>;

/** Maximum number of extents in one page of a layout. */
export const layoutPageExtents = 4096;

/** The blocks that make up one version of a file, and where they are stored. */
export const fileLayout = struct({
  status: fileStatus,
  blockSizeBytes: unsigned(),
  segments: list(segment),
  /**
   * The file's object in the UFS. Any worker can load an uncached block from it, provided that the
   * block has the same write id as the object.
   */
  ufs: optional(ufsObject),
  /** Whether to cache data read from the UFS. If absent, the client's setting applies. */
  cache: appended(boolean),
  /** The offset where a partial layout stops. Absent if it covers the requested range. */
  end: appended(unsigned()),
  /** Whether reads promote data to the fastest tier. If absent, the client's setting applies. */
  promote: appended(boolean),
  /**
   * Block tokens that together authorize reading all segments. Absent if security is off or the
   * caller is a worker, because no tokens are needed then.
   */
  tokens: appended(list(blockToken)),
  /**
   * Set in a layout of part of a file that is all of the object `ufs`: its last holders.
   * The other segments follow from the file's size, and the tokens cover them too.
   */
  objectHolders: appended(list(workerId)),
  /** Takes the place of the file's inode id in the names of its block files. Set in data sets. */
  blockInode: appended(inodeId),
});
export type FileLayout = Infer<typeof fileLayout>;

/**
 * Returns the fingerprint of the UFS object at `path` if persisting the file would overwrite that
 * object while also reading unchanged data from it. The old object must then be kept until the
 * persist is committed, because a retry has to read it again.
 */
export function replacedSource(layout: FileLayout, path: string): string | undefined {
  const { ufs, segments } = layout;
  if (ufs === undefined || ufs.path !== path) return undefined;
  // A partial layout does not list all segments, so assume that the others read from the object.
  const isRead =
    layout.end !== undefined || segments.some(({ block }) => block?.writeId === ufs.writeId);
  return isRead ? ufs.fingerprint : undefined;
}

/**
 * Returns the ranges [from, to) in which a layout has the same bytes as its UFS object, sorted and
 * joined.
 */
export function unchangedRanges(layout: FileLayout): { from: number; to: number }[] {
  const { ufs, segments, blockSizeBytes } = layout;
  const ranges: { from: number; to: number }[] = [];
  for (const { block, fileOffset, length } of segments) {
    if (block === undefined || block.writeId !== ufs?.writeId) continue;
    if (block.blockIndex * blockSizeBytes + block.offset !== fileOffset) continue;
    const last = ranges.at(-1);
    if (last?.to === fileOffset) last.to += length;
    else ranges.push({ from: fileOffset, to: fileOffset + length });
  }
  return ranges;
}

export const medium = word("MEM", "SSD", "HDD");
export type Medium = Infer<typeof medium>;

export const tierUsage = struct({
  medium,
  quotaBytes: unsigned(),
  usedBytes: unsigned(),
  /** The clean part of `usedBytes` that a pin or a minimum replica count protects. */
  pinnedBytes: appended(unsigned()),
  /** The unpersisted part of `usedBytes`. */
  dirtyBytes: appended(unsigned()),
});
export type TierUsage = Infer<typeof tierUsage>;

/**
 * A `lost` worker has exited or been silent for long, and its replicas are ignored until it returns. A `gone`
 * worker was forgotten and can return only under a new id.
 */
export const workerState = word("live", "lost", "gone");

/**
 * Pinned data that a worker stores outside the requested medium, because it has no such tier or
 * that tier is already full of pinned data.
 */
export const misplacedPins = struct({ medium, bytes: unsigned(), hasTier: boolean });
export type MisplacedPins = Infer<typeof misplacedPins>;

export const unclaimedData = struct({ blockFiles: unsigned(), bytes: unsigned() });

/** A worker's disk failures and corruption counts. */
export const diskTrouble = struct({
  /** Corrupt or unreadable blocks found since the worker started. */
  damagedBlocks: unsigned(),
  /** Number of corrupt blocks that were repaired from other workers. */
  repairedBlocks: unsigned(),
  /** Directories disabled by a failed or hung disk, with their remaining dirty block files. */
  failing: list(
    struct({
      path: text,
      reason: text,
      blockFiles: unsigned(),
      /** The disk is hung. The directory returns to service when it responds. */
      hangs: appended(boolean),
    }),
  ),
  /** Directories whose file system is full. */
  full: appended(list(text)),
  /** Dirty data that the masters do not know. It stays until an administrator discards it. */
  unclaimed: appended(unclaimedData),
  /** Quarantine directories that hold data. */
  quarantined: appended(list(struct({ path: text, bytes: unsigned() }))),
});
export type DiskTrouble = Infer<typeof diskTrouble>;

/** Bytes of a file whose layout a client fetches at once. */
export const layoutWindowBytes = 256 * 1024 ** 2;

export const neverHeardMs = 2 ** 32;

/** The NATS server of a worker: its `nats://HOST:PORT`, and the name that logins are issued for. */
export const natsServer = struct({ url: text, name: text });

export const workerInfo = struct({
  id: workerId,
  /** Generated at the worker's first start and stored in its first tier. */
  uuid: text,
  /** The worker's host name, for display only. Connections use `address`. */
  host: text,
  /** Address of the worker's control RPC, `host:port`. */
  address: text,
  state: workerState,
  tiers: list(tierUsage),
  /** Time since this master last heard from the worker; `neverHeardMs` if it never has. */
  silentMs: unsigned(),
  misplaced: appended(list(misplacedPins)),
  /** Absent if there are no known disk problems. */
  disks: appended(diskTrouble),
  /** Used bytes that are unpersisted and cannot be evicted. */
  dirtyBytes: appended(unsigned()),
  /** The worker accepts no new writes, and its dirty replicas are moving to other workers. */
  draining: appended(boolean),
  /** Rate limit of the drain; unlimited if absent. */
  drainBytesPerSecond: appended(unsigned()),
  /** The worker has not responded for `master.workerSuspectMs`. It can still be live. */
  isSuspect: appended(boolean),
  nats: appended(natsServer),
  /** Why the worker cannot reach its NATS server, according to its latest heartbeat. */
  natsProblem: appended(text),
  /** The worker's failure domain (`worker.zone`). Absent if it has none, and never empty. */
  zone: appended(text),
  /** The worker is lost, but for less than `master.workerTimeoutMs`. It still owns its stripes. */
  mayReturn: appended(boolean),
  /** The zone, if the worker shares a cache with that zone alone (`worker.cachePerZone`). */
  cacheZone: appended(text),
  /** The part of `dirtyBytes` that no file needs any more. It stays for its grace period. */
  deletedBytes: appended(unsigned()),
});
export type WorkerInfo = Infer<typeof workerInfo>;

/** One UFS of a union mount. */
export const mountLayer = struct({
  name: text,
  uri: text,
  readOnly: boolean,
  options: textMap,
});
export type MountLayer = Infer<typeof mountLayer>;

/** A mount as clients see it: credentials never leave the masters and workers. */
export const mountInfo = struct({
  id: mountId,
  path: name,
  /** `file:///dir`, `s3://bucket/prefix`, `https://host/path`. */
  uri: text,
  readOnly: boolean,
  /** Options without credentials. */
  options: textMap,
  /** If false, only the mount's owner and the superuser have access. */
  shared: appended(boolean),
  /** Number of pending write-back operations. */
  pendingOps: appended(unsigned()),
  /** Workers that cannot reach the UFS, with the duration and the last error. */
  unhealthy: appended(
    list(
      struct({
        worker: workerId,
        forMs: unsigned(),
        reason: text,
        /** Set if only this layer of a union mount is affected. */
        layer: appended(text),
      }),
    ),
  ),
  /** Layers of a union mount in priority order, without credentials. */
  layers: appended(list(mountLayer)),
  /** Name of the layer that receives writes. */
  writeLayer: appended(text),
  /** Whether the mount is a data set, which only an explicit sync changes. */
  immutable: appended(boolean),
  /** For a mounted generation: the path of its data set, and its number. */
  generationOf: appended(struct({ path: name, number: unsigned() })),
});
export type MountInfo = Infer<typeof mountInfo>;

/** A recorded command that produces files. */
export const job = struct({
  /**
   * Program and arguments, run without a shell. `{in}`, `{out}` and `{in:N}`, `{out:N}` (N from 0)
   * stand for the paths at which the job finds its inputs and must write its outputs; the
   * environment has them as WEIR_IN_0, WEIR_OUT_0, ….
   */
  argv: list(text),
  environment: textMap,
  /** Maximum run time, after which the job fails. Default: no limit. */
  timeoutMs: optional(unsigned()),
  /** Standard output becomes output 0 (for programs that only write there, such as `gzip -c`). */
  captureStdout: boolean,
  /**
   * Runs `argv[0]` with `/bin/sh -c`, passing the rest as `$1`, `$2`, … Placeholders in the command
   * become quoted words.
   */
  shell: appended(boolean),
  /** Working directory, relative to the attempt's scratch directory. Created if missing. */
  directory: appended(text),
  /** User-defined labels for finding the job. */
  labels: appended(textMap),
  /** If false, the outputs are persisted immediately and are never replaced by a rerun. */
  deterministic: appended(boolean),
  /** Gives the job a directory, WEIR_CHECKPOINT_DIR, that is saved for its next attempt. */
  resumable: appended(boolean),
  /** Only directories of data sets are mounted. The job may change its copies of all other inputs. */
  copyInputs: appended(boolean),
  /**
   * `eager` (the default) replicates and eventually persists every output. `lazy` relies on reruns,
   * and persists only the outputs that bound the recovery time, that no job reads, or that many read.
   */
  checkpoint: appended(word("eager", "lazy")),
  /**
   * Consecutive job failures before retries stop. By default, a program that fails is not retried,
   * unless it has succeeded before or was killed; `master.jobAttempts` applies then.
   */
  attempts: appended(unsigned()),
  /** CPU limit in thousandths of a core. Workers that cannot enforce it reject the job. */
  cpuMillis: appended(unsigned()),
  /** Memory limit for all the job's processes. The job is killed if it exceeds the limit. */
  memoryBytes: appended(unsigned()),
  /**
   * Presents the job's files, and no others, at their FUSE mount paths instead of in a scratch
   * directory. `directory` is then relative to the mount point.
   */
  mount: appended(
    struct({
      /** Must equal `fuse.mountPoint` on the worker that runs the job. */
      point: text,
      /**
       * Directories that must exist when the job starts, in addition to those that contain its
       * inputs. Default: the directories that contain its outputs.
       */
      directories: optional(list(text)),
      /** Set for jobs recorded by `weir run --trace`. All paths are in the Weir namespace. */
      trace: appended(
        struct({
          /** Directories that the job listed and created. */
          listed: list(text),
          made: list(text),
          /**
           * Names that the job sees in directory listings but that are not its inputs or outputs.
           * Updated when the job is invalidated. Directory names end in "/". A rerun gets empty
           * stand-ins for them, and fails if it uses one.
           */
          placeholders: optional(list(text)),
        }),
      ),
    }),
  ),
  /** The working directory and the recorded version of the job's scripts. */
  code: appended(jobCode),
  /** A JSON or YAML file among the outputs, whose values are stored with each run. */
  metrics: appended(name),
  /** The pipeline parameters from which the definition was made. They only describe it. */
  params: appended(textMap),
  /** How many replaced runs keep their outputs. Default: `master.historyRuns`. */
  keepRuns: appended(unsigned()),
  /** How long a replaced run keeps its outputs. Default: `master.historyAgeMs`. */
  keepMs: appended(unsigned()),
  /** The number of GPUs that the job has to itself. Default: none. */
  gpus: appended(unsigned()),
  /** A Slurm partition that the admin allows. It does not affect the job's result. */
  partition: appended(text),
  /** A container image that the admin allows. Default: `worker.engine.image`. */
  image: appended(text),
});
export type Job = Infer<typeof job>;

/** The user who recorded a job, as authenticated by the master. */
export const jobOwner = struct({
  uid: unsigned(),
  gid: unsigned(),
  groups: list(unsigned()),
  /**
   * Whether an admin recorded the job. Such a job runs as the worker's own user or as
   * `worker.jobUser`, and `uid` and `gid` only determine who owns its outputs.
   */
  isAdmin: boolean,
});
export type JobOwner = Infer<typeof jobOwner>;

/**
 * Returns whether this non-admin user recorded the job. A job recorded by an admin never matches,
 * even if the uids are equal.
 */
export function ownsJob(user: Actor, owner: Pick<JobOwner, "uid" | "isAdmin">): boolean {
  return user === "superuser" ? owner.isAdmin : !owner.isAdmin && owner.uid === user.uid;
}

/** A job's input file, with the version that it had when the job was recorded. */
export const lineageInput = struct({
  path: name,
  /** For a directory or glob: the nearest directory that existed when the job was recorded. */
  inode: inodeId,
  version: unsigned(),
  /** Absent for a file. A glob that matches a directory selects all files below it. */
  kind: appended(word("directory", "glob")),
  /**
   * The job whose output is the directory `inode`. That job's first run replaces the directory. Set
   * by the masters.
   */
  producer: appended(lineageId),
  /** A file's size in bytes and hex BLAKE3. Set by the masters before the job first runs. */
  size: appended(unsigned()),
  hash: appended(text),
  ...inputVersionFields,
  /** Set in a data set. `inode` is then its root, and the input has no hash and no manifest. */
  indexed: appended(indexedInput),
  /** A file's permission bits at the first run. Reruns get them too, because tar and cp copy them. */
  mode: appended(unsigned()),
});
export type LineageInput = Infer<typeof lineageInput>;

/**
 * The entries at an output's path that the job did not produce, but that its first run may replace.
 * Both fields are digests (lineage/job-outputs.ts).
 */
export const existingOutput = struct({
  /** Covers their inodes and versions. Any later change withdraws the permission. */
  versions: text,
  /** Covers their content, which the run must reproduce. Absent if it may differ (`--force`). */
  content: optional(text),
});
export type ExistingOutput = Infer<typeof existingOutput>;

export const lineageOutput = struct({
  path: name,
  inode: inodeId,
  /** Size in bytes and hex BLAKE3 from the first committed attempt. Reruns must match. */
  size: optional(unsigned()),
  hash: optional(text),
  /**
   * Absent for a file. A directory's size and hash cover all its files, and its `inode` is an empty
   * placeholder until the first attempt commits.
   */
  kind: appended(word("directory")),
  /** Number of files in a computed directory. */
  files: appended(unsigned()),
  /** Set only until the first attempt commits. */
  existing: appended(existingOutput),
});
export type LineageOutput = Infer<typeof lineageOutput>;

/** Unpublished outputs of attempt `epoch`, each with the index of the declared output. */
export const stagedResult = struct({
  epoch: writeId,
  outputs: list(struct({ index: unsigned(), output: lineageOutput })),
});
export type StagedResult = Infer<typeof stagedResult>;

/** The fields that relate a lineage to other versions of its job. */
export const lineageVersionFields = {
  /** Unique among the owner's jobs. */
  name: appended(text),
  /**
   * The ids of the job's previous and next versions. The next version may not have run yet, and
   * either record may have been deleted.
   */
  replaces: appended(lineageId),
  replacedBy: appended(lineageId),
  /**
   * Another version of the job is now current. This record remains while files depend on it, or
   * while it is in the job's history.
   */
  isSuperseded: appended(boolean),
  /** The outputs of the last rerun that differed from the recorded ones. */
  diverged: appended(stagedResult),
};

/** `recorded`: never ran; `done`: outputs are committed; `failed`: retries have stopped. */
export const lineageState = word("recorded", "running", "done", "failed");

export const lineageAttempt = struct({
  /**
   * Identifies the attempt by the log position of the command that started it. Also used as the
   * write id of its outputs.
   */
  epoch: writeId,
  worker: workerId,
  /** In cluster time. */
  startedMs: unsigned(),
  durationMs: optional(unsigned()),
  exitCode: optional(signed),
  /** Why the attempt failed. It never contains the job's output. */
  error: optional(text),
  /** The path of the attempt's log in the root mount's UFS. A silent job leaves no file there. */
  logPath: appended(name),
  /** The start in milliseconds since 1970, for display. */
  startedWallMs: appended(unsigned()),
});
export type LineageAttempt = Infer<typeof lineageAttempt>;

export const lineageInfo = struct({
  id: lineageId,
  inputs: list(lineageInput),
  outputs: list(lineageOutput),
  job,
  owner: jobOwner,
  state: lineageState,
  /** The last few attempts, oldest first (at most 8). */
  attempts: list(lineageAttempt),
  /** Failed attempts since the last success. The lineage fails at the attempt limit. */
  failures: unsigned(),
  /** Whether the job has run successfully. */
  committed: appended(boolean),
  ...lineageVersionFields,
  /** Modules from outside the job's code snapshot whose edits cannot be noticed. At most 10. */
  unrecordedCode: appended(list(text)),
  history: appended(versionHistory),
  /**
   * The job's runs that cannot be recomputed and are about to lose their outputs, oldest first, and the
   * time that the first has left. Absent in listings.
   */
  expiring: appended(struct({ runs: list(lineageId), leftMs: unsigned() })),
  /** The image and packages with which the outputs were computed. Absent in listings. */
  runtime: appended(jobRuntime),
});
export type LineageInfo = Infer<typeof lineageInfo>;

/** A job in a lineage graph or recovery plan. */
export const lineageNode = struct({
  id: lineageId,
  state: lineageState,
  /** In a graph, the producers of the job's inputs; in a plan, the jobs that must run first. */
  parents: list(lineageId),
  /** Path of the job's first output. */
  path: name,
  outputs: unsigned(),
  /** Duration of the last run. */
  durationMs: optional(unsigned()),
  name: appended(text),
});
export type LineageNode = Infer<typeof lineageNode>;

/** Whether a job has all of these labels, each with its value. */
export function hasLabels(
  { labels = {} }: Pick<Job, "labels">,
  required: Readonly<Record<string, string>>,
): boolean {
  return Object.entries(required).every(([key, value]) => labels[key] === value);
}

/** The allowed and the estimated time to recompute unpersisted job outputs. */
export const recoveryBound = struct({
  /** The configured limit, `master.recoveryTimeMaxMs`. */
  maxMs: unsigned(),
  /** Worst-case recovery time, estimated from past runs; 2^53 − 1 if unknown. */
  longestMs: unsigned(),
  /** The job with the longest recovery time. */
  lineage: optional(lineageId),
  /** Number of jobs whose recovery would exceed the limit. */
  beyondBound: unsigned(),
  /** Number of jobs with unpersisted outputs. */
  unpersistedJobs: unsigned(),
  /** Number of jobs whose outputs are being persisted. */
  inTransit: unsigned(),
  /** Number of jobs that the live workers can run concurrently. */
  slots: unsigned(),
  /** False while a new leader is still scanning the recorded jobs. */
  isComplete: boolean,
});
export type RecoveryBound = Infer<typeof recoveryBound>;
