/** Rules for timestamps that a client shows before the masters commit them. Pure. */
import type { FileStatus, Timestamp } from "../protocol/namespace.ts";
import { isLater, minus } from "./relatime.ts";

/** How far a client's timestamp may be from the time of its commit, by delay or clock skew. */
export const maxTimeGapMs = 60_000;

/** Whether `time` is later than `now`, but by less than `maxTimeGapMs`. */
export function isJustAfter(time: Timestamp, now: Timestamp): boolean {
  return isLater(time, now) && isLater(now, minus(time, maxTimeGapMs));
}

/**
 * Returns the time for a change to `inodes`. That is `now`, unless a faster clock stamped one of
 * them: it is then a microsecond after that ctime, so that timestamps still advance.
 */
export function timeOfChange(now: Timestamp, ...inodes: Pick<FileStatus, "ctime">[]): Timestamp {
  let time = now;
  for (const { ctime } of inodes) {
    if (!isJustAfter(ctime, time)) continue;
    const nsec = ctime.nsec + 1000;
    time = nsec < 1e9 ? { sec: ctime.sec, nsec } : { sec: ctime.sec + 1, nsec: 0 };
  }
  return time;
}

/** A read at time `at` of an inode whose atime was `previous`. */
export interface Access {
  readonly at: Timestamp;
  readonly previous: Timestamp;
}

/** Whether a read that is reported late still sets the atime. It never undoes a later utimes(2). */
export function setsAtime(
  { at, previous }: Access,
  { atime, ctime }: Pick<FileStatus, "atime" | "ctime">,
): boolean {
  const isUnchanged = atime.sec === previous.sec && atime.nsec === previous.nsec;
  return isLater(at, atime) && (isUnchanged || isLater(at, ctime));
}
