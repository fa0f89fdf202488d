/**
 * Explicit timestamp changes and access time updates. Other commands set timestamps as POSIX
 * specifies; see the table in test/master/state/namespace/times.test.ts.
 */
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { maxAtimes } from "../../../rpc/protocol/client-commands.ts";
import { isLater, needsAtimeUpdate, minus } from "../../../rpc/inode-rules/relatime.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { type Context, patchInode, refuse, requireAtMost } from "../core/context.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import { mayHaveOpened } from "../access/permissions.ts";

/** Upper bound on the delay between a write and its commit. */
const maxCommitDelayMs = 60_000;

/**
 * Returns the earliest mtime that a write committed at `wallTime` can have. A write keeps the time
 * at which it was made, which precedes its commit.
 */
export function earliestSeen(wallTime: Timestamp): Timestamp {
  return minus(wallTime, maxCommitDelayMs);
}

/**
 * Validates a timestamp that a client chose for a change before committing it. Returns undefined if
 * it is in the future or more than `maxCommitDelayMs` old.
 */
export function plausibleTime(
  { wallTime }: Context,
  time: Timestamp | undefined,
): Timestamp | undefined {
  const seenAt = requireTime(time);
  if (seenAt === undefined || isLater(seenAt, wallTime)) return undefined;
  return isLater(seenAt, earliestSeen(wallTime)) ? seenAt : undefined;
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

/** Updates the access times of files that were read. The result's `id` is the number updated. */
export function touchAtimes(context: Context, { reads }: CommandOf<"touchAtimes">): CommandResult {
  requireAtMost(reads.length, maxAtimes, "reads");
  let moved = 0;
  for (const { inode, agoMs } of reads) {
    const node = inodeOf(context.state, inode);
    if (node === undefined || mountOf(context.state, node.mountId)?.readOnly !== false) continue;
    if (!mayHaveOpened(context, node)) continue;
    const atime = minus(context.wallTime, agoMs);
    if (!isLater(atime, node.atime) || !needsAtimeUpdate(node, atime)) continue;
    patchInode(context, inode, { atime });
    moved++;
  }
  return { ok: true, id: moved };
}
