/**
 * Explicit timestamp changes and access time updates. Other commands set timestamps as POSIX
 * specifies; see the table in test/master/state/namespace/times.test.ts.
 */
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import { maxAtimes } from "../../../rpc/protocol/client-commands.ts";
import { isJustAfter, maxTimeGapMs, setsAtime } from "../../../rpc/inode-rules/change-times.ts";
import { isLater, minus } from "../../../rpc/inode-rules/relatime.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { type Context, patchInode, refuse, requireAtMost } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { leaseOf } from "../directory-leases/table.ts";
import { inodeOf } from "../core/queries.ts";
import { mayHaveOpened } from "../access/permissions.ts";

/**
 * Returns the earliest mtime that a write committed at `wallTime` can have. A write keeps the time
 * at which it was made, which precedes its commit.
 */
export function earliestSeen(wallTime: Timestamp): Timestamp {
  return minus(wallTime, maxTimeGapMs);
}

/**
 * Validates a timestamp that a client chose for a change before committing it. Returns undefined if
 * it is malformed, or `maxTimeGapMs` or more from the present.
 */
export function plausibleTime(
  { wallTime }: Pick<Context, "wallTime">,
  time: Timestamp | undefined,
): Timestamp | undefined {
  if (time === undefined || time.nsec >= 1_000_000_000) return undefined;
  return isLater(time, earliestSeen(wallTime)) && isLater(wallTime, earliestSeen(time))
    ? time
    : undefined;
}

/** Returns a directory's timestamps after the command has added, removed or renamed an entry. */
export function directoryTimes(
  { state, session, seenAt, wallTime }: Context,
  { id, mtime, ctime }: Inode,
): Pick<Inode, "mtime" | "ctime"> {
  if (seenAt === undefined) return { mtime: wallTime, ctime: wallTime };
  // A new file is committed at close, so the lease holder's later changes can arrive before it.
  // Without the lease, other clients have seen the directory and must notice this change.
  const isOvertaken =
    isJustAfter(ctime, seenAt) && leaseOf(state, { directory: id, session })?.isExclusive === true;
  return isOvertaken ? { mtime, ctime } : { mtime: seenAt, ctime: seenAt };
}

/** Returns the timestamps that `setAttributes` requests. Undefined means unchanged. */
export function timesOf(
  context: Context,
  { atime, mtime, touch }: CommandOf<"setAttributes">,
): { readonly atime: Timestamp | undefined; readonly mtime: Timestamp | undefined } {
  if (touch === true) return { atime: context.wallTime, mtime: context.wallTime };
  return { atime: requireTime(atime), mtime: requireTime(mtime) };
}

/** @throws Refusal if the nanoseconds are out of range */
export function requireTime(time: Timestamp | undefined): Timestamp | undefined {
  if (time !== undefined && time.nsec >= 1_000_000_000) {
    refuse(
      "InvalidArgument",
      `the timestamp has ${time.nsec} nanoseconds, expected fewer than 1000000000`,
    );
  }
  return time;
}

/** Updates the access times of files that were read. The result's `count` is the number updated. */
export function touchAtimes(
  context: Context,
  { reads }: CommandOf<"touchAtimes">,
): ResultOf<"touchAtimes"> {
  requireAtMost(reads.length, maxAtimes, "reads");
  let moved = 0;
  for (const { inode, at, previous } of reads) {
    const node = inodeOf(context.state, inode);
    if (node === undefined || !mayHaveOpened(context, node)) continue;
    const isPast = isLater(context.wallTime, requireTime(at)!);
    const atime = isPast ? at : (plausibleTime(context, at) ?? context.wallTime);
    if (!setsAtime({ at: atime, previous }, node)) continue;
    patchInode(context, inode, { atime });
    moved++;
  }
  return { count: moved };
}
