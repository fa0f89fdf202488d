/** Wire types for detecting and reporting conflicts with UFS changes made outside Weir. */
import {
  appended,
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
});
export type ObjectVersion = Infer<typeof objectVersion>;

/** The result of looking a name up in the UFS just before it is replaced or deleted. */
export const observation = struct({
  /** An object that cannot be loaded, because the name has unpersisted changes. */
  unloaded: optional(objectVersion),
  /** The time of the object, if the UFS is a bucket and has one. */
  time: optional(timestamp),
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
   * Each additional hard link of a file is written to the UFS as a separate object. For such an
   * object, this is the version of the file that it contains.
   */
  copyOf: appended(unsigned()),
  /**
   * Fingerprints of objects that Weir never loaded, because the name had unpersisted changes, but
   * that a client has since replaced or deleted (see `observeNames`).
   */
  observed: appended(list(text)),
  /** The inode whose content `object` is. Another inode may have taken the name since. */
  inode: appended(inodeId),
  /** The rights that Weir last saw or left on `object`. */
  rights: appended(rights),
  /**
   * Set in a bucket while a change whose client has looked the name up awaits write-back. An ETag
   * depends only on the bytes, so an object is another version unless it also has one of these
   * times, or that of `object` or an upload.
   */
  foundTimes: appended(list(timestamp)),
  /**
   * Set only in tasks for a bucket. An object with a time in this period, and none that Weir knows,
   * was written after the change that is being written back. Earlier times prove nothing, because a
   * sync ignores the time of an object with the same ETag. Later ones were set by `utimes`.
   */
  laterTimes: appended(struct({ from: timestamp, toSec: unsigned() })),
  /** The mtime of `object`, if Weir has set it to a whole second, like the times of a bucket. */
  givenMtime: appended(timestamp),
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

/** The time that an object shows. `UfsStat` describes the fields. */
interface ObjectTime {
  readonly mtime: Timestamp;
  readonly isPostdated?: true;
  readonly isWriteTime?: true;
  readonly isCopiedTime?: true | undefined;
}

/** Returns whether this mtime is stored with an object, which was not merely written in that second. */
export function hasStoredTime(stored: Timestamp, { mtime, isWriteTime }: ObjectTime): boolean {
  return isWriteTime !== true && isStoredAs(stored, mtime);
}

/** Returns whether an object was given this mtime, and is no copy of one written in that second. */
export function hasGivenTime(given: Timestamp, time: ObjectTime): boolean {
  return time.isCopiedTime !== true && hasStoredTime(given, time);
}

/** Returns whether Weir has given this mtime to an object of `base`. */
export function isGivenTime({ givenMtime, uploads }: BaseVersion, mtime: Timestamp): boolean {
  const given = [givenMtime, ...uploads.map((each) => each.mtime)];
  return given.some((each) => each !== undefined && isStoredAs(each, mtime));
}

/** Returns whether an object with this `mtime` was written after the change of its name. */
export function isRewritten(base: BaseVersion, time: ObjectTime): boolean {
  const { mtime } = time;
  const isLater = isInLaterTimes(base, time);
  // Weir's own object has such an mtime in its metadata or its time note.
  if (isGivenTime(base, mtime)) return isLater && !hasGivenTime(mtime, time);
  const known = [base.foundTimes, base.object?.mtime].flat();
  if (known.some((each) => each !== undefined && isStoredAs(each, mtime))) return false;
  return isLater || base.foundTimes !== undefined;
}

function isInLaterTimes({ laterTimes, target }: BaseVersion, { mtime, isPostdated }: ObjectTime) {
  if (laterTimes === undefined || target !== undefined || isPostdated) return false;
  const { from, toSec } = laterTimes;
  // A bucket's own times are whole seconds.
  if (mtime.sec === from.sec) return mtime.nsec === 0 || mtime.nsec > from.nsec;
  return mtime.sec > from.sec && mtime.sec <= toSec;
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
