/** Wire types for detecting and reporting conflicts with UFS changes made outside Weir. */
import { fieldSince } from "../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { timestamp, type Timestamp } from "./namespace.ts";
import { rights } from "./acls.ts";
import { inodeId } from "./ids.ts";

/** One version of an object in a UFS. `size` is in bytes. */
export const objectVersion = struct({
  fingerprint: text,
  size: unsigned(),
  mtime: timestamp,
  /** An object store's own time for it: from a listing, a HEAD request or the `Date` of a write. */
  writtenSec: appended(unsigned()),
  /** The CRC-32 of a local file that Weir has written. It tells a rewrite from another change of the ctime. */
  checksum: fieldSince(18, unsigned()),
});
export type ObjectVersion = Infer<typeof objectVersion>;

/** The result of looking a name up in the UFS just before it is replaced or deleted. */
export const observation = struct({
  /** An object that cannot be loaded, because the name has unpersisted changes. */
  unloaded: optional(objectVersion),
});
export type Observation = Infer<typeof observation>;

/**
 * The object that Weir last saw or wrote at a UFS path. Write-back may replace only this version.
 * All fields are empty if the path did not exist.
 */
export const baseVersion = struct({
  object: optional(objectVersion),
  /** The link target, if the path is a symbolic link. It is compared to detect a changed link. */
  target: optional(name),
  /**
   * Upload attempts whose success was never confirmed, oldest first. Any of them may have reached
   * the UFS, so an object that matches one is not treated as an external change.
   */
  uploads: list(
    struct({
      size: unsigned(),
      mtime: timestamp,
      /** The write-back operation, and the version of its file that the attempt wrote. */
      op: appended(unsigned()),
      version: appended(unsigned()),
      uid: appended(unsigned()),
    }),
  ),
  /**
   * Each additional hard link of a file has a base version of its own. For its object, this is the
   * version of the file that it contains.
   */
  copyOf: appended(unsigned()),
  /**
   * Objects that Weir never loaded, because the name had unpersisted changes, but
   * that a client has since replaced or deleted (see `observeNames`).
   */
  observed: appended(list(objectVersion)),
  /** The inode whose content `object` is. Another inode may have taken the name since. */
  inode: appended(inodeId),
  /** The rights that Weir last saw or left on `object`. */
  rights: appended(rights),
  /** The object's file was deleted, and the delete left it to a later operation on its path. */
  isDeleted: appended(boolean),
  /** The fingerprint of a local file to which an unconfirmed attempt may have linked this name. */
  linked: fieldSince(18, text),
  /** Only in a task for a further hard link in a local UFS: the object of the primary link. */
  linkTo: fieldSince(18, struct({ path: name, fingerprint: text, checksum: appended(unsigned()) })),
  /**
   * This local file had hard links that Weir has not loaded as the same inode. Changes through those alter
   * its ctime, and only the file's record tells of them (lib/own-ctimes.ts).
   */
  hasUnknownLinks: fieldSince(18, boolean),
  /**
   * The fingerprint of `object` has the last ctime that Weir has seen or caused. This is stored only for
   * a further hard link. For any other name, the leader sets it in the task.
   */
  hasLatestCtime: fieldSince(18, boolean),
  /** The attribute update of this local file that a worker was given, if its result is still unknown. */
  updateOp: fieldSince(18, unsigned()),
  /**
   * Only in a task, for a name that may share its local file with a primary link: the paths that this link
   * may have in the UFS by now, and the version that Weir has last seen or written through it.
   */
  primary: fieldSince(
    18,
    struct({ paths: list(name), fingerprint: optional(text), checksum: appended(unsigned()) }),
  ),
});
export type BaseVersion = Infer<typeof baseVersion>;

/** A UFS directory as Weir last saw it (`base`), and the rights that its inode has now. */
export const knownDirectory = struct({ path: name, base: rights, rights });
export type KnownDirectory = Infer<typeof knownDirectory>;

/** Error codes with which a UFS rejects a file name that it cannot store. */
export const refusedNameCodes = ["NameTooLong", "InvalidArgument"] as const;
/**
 * If the UFS rejects the target name of a rename, the file gets this prefix and a number as its
 * name instead. The prefix uses only characters that every UFS accepts.
 */
export const substitutePrefix = "weir-renamed-";

/** Why a worker did not carry out an operation. */
export const ufsObstacle = struct({
  /**
   * One of:
   * - `occupied`: something written outside Weir is now at `path`, the target or an ancestor of it.
   * - `baseLost`: the upload needs uncached data from a UFS object that no longer exists.
   * - `refused`: the UFS cannot store the name at the end of `path`, which a rename would create.
   * - `noParent`: the directory `path` is missing. Only a batch reports this.
   * - `otherRights`: the entry at `path` was given `rights` outside Weir.
   * - `denied`: the directory `path` was renamed, except for some files that cannot be copied.
   */
  reason: word("occupied", "baseLost", "refused", "otherRights", "noParent", "denied"),
  path: name,
  rights: appended(rights),
  /** For `denied`: those files, relative to `path`, and why the first one cannot be moved. */
  denied: appended(struct({ remaining: list(name), message: text })),
});
export type UfsObstacle = Infer<typeof ufsObstacle>;

export const conflictKind = word(
  "copy",
  "partialCopy",
  "interrupted",
  "notDeleted",
  "notRenamed",
  "notLinked",
  "refused",
);
export type ConflictKind = Infer<typeof conflictKind>;

/** A conflict as shown to clients. `path` is absolute and `detail` is human-readable. */
export const conflictInfo = struct({
  id: name,
  kind: conflictKind,
  path: name,
  detail: text,
  at: timestamp,
});
export type ConflictInfo = Infer<typeof conflictInfo>;

/** Compares two mtimes, allowing for rounding to microseconds (local) or milliseconds (HDFS). */
export function isStoredAs(given: Timestamp, stored: Timestamp): boolean {
  const lostNs = (given.sec - stored.sec) * 1e9 + given.nsec - stored.nsec;
  return Math.abs(lostNs) <= 2000 || lostNs === given.nsec % 1e6;
}

/**
 * The progress of a conditional write. `rejected` means that the UFS held another version. After
 * `failed`, the UFS may or may not have performed the write, and `error` says why.
 */
export const conditionalOutcome = struct({
  state: word("pending", "applied", "rejected", "failed"),
  error: optional(text),
});
export type ConditionalOutcome = Infer<typeof conditionalOutcome>;
