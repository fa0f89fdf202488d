/**
 * Tells the expected version of an object from a later one with the same bytes, and thus the same
 * ETag, such as the `_SUCCESS` of another job. Times of the store are compared only with times of
 * the store, and mtimes only for equality, so no clock of Weir takes part.
 *
 * Comparing an object's time with that of the change would need synchronized clocks, and a wait for
 * the end of a second.
 */
import { isRecordedSecond } from "../../lib/s3-limits.ts";
import { type BaseVersion, isStoredAs, type ObjectVersion } from "../protocol/conflicts.ts";
import type { Timestamp } from "../protocol/namespace.ts";

/** The times that a listing or a HEAD request shows. `UfsStat` describes the fields. */
export interface ObjectTimes {
  readonly mtime: Timestamp;
  readonly writtenSec?: number | undefined;
  readonly isWriteTime?: boolean | undefined;
  readonly isCopiedTime?: boolean | undefined;
}

/**
 * Returns whether an object with an expected fingerprint is a version of `base`, or Weir's copy of
 * one. A listing has no metadata, so after false for a listed object, ask again with its HEAD.
 */
export function isExpectedVersion(base: BaseVersion, found: ObjectTimes): boolean {
  const { object, observed = [], uploads, target } = base;
  const { writtenSec } = found;
  // A file system's fingerprint changes with every write, and only Weir writes links to a bucket.
  if (writtenSec === undefined || target !== undefined) return true;
  const matches = ({ mtime, writtenSec: knownSec }: ObjectVersion) => {
    if (isRecordedSecond(knownSec, writtenSec)) return true;
    if (found.isWriteTime === true) return false;
    // Copies of another program's object, and copies of those, keep the original's time.
    if (found.isCopiedTime === true) return found.mtime.sec <= (knownSec ?? mtime.sec);
    // If Weir has only listed the original, it does not know which mtime the copy must have.
    return isStoredAs(mtime, found.mtime) || (mtime.sec === knownSec && mtime.nsec === 0);
  };
  return (
    (object !== undefined && matches(object)) ||
    observed.some(matches) ||
    uploads.some(({ mtime }) => hasGivenTime(mtime, found))
  );
}

/** Returns whether an object was given this mtime, and was not merely written in that second. */
export function hasGivenTime(given: Timestamp, found: ObjectTimes): boolean {
  return !found.isWriteTime && !found.isCopiedTime && isStoredAs(given, found.mtime);
}

/** Returns the fields of a UFS entry that identify its version. */
export function pickVersion({
  fingerprint,
  size,
  mtime,
  writtenSec,
}: ObjectVersion): ObjectVersion {
  return { fingerprint, size, mtime, ...(writtenSec !== undefined && { writtenSec }) };
}
