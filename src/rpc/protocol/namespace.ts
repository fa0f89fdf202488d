/**
 * Wire types of the namespace, shared by clients, workers and masters: callers, attributes and
 * usage. Names and paths are latin1 strings, one character per byte.
 */
import { fieldSince } from "../../lib/codec/additions.ts";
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
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { lineageId, inodeId, mountId } from "./ids.ts";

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
