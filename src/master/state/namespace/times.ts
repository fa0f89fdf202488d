/**
 * Explicit timestamp changes and access time updates. Other commands set timestamps as POSIX
 * specifies; see the table in test/master/state/namespace/times.test.ts.
 */
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Of } from "../../../rpc/protocol/commands.ts";
import { maxAtimes } from "../../../rpc/protocol/client-commands.ts";
import { isLater, needsAtimeUpdate, minus } from "../../../rpc/posix/relatime.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { type Context, patchInode, refuse } from "../core/context.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf, mountOf } from "../core/queries.ts";

/** Upper bound on the delay between a write and its commit. */
const seenMs = 60_000;

/** Returns the earliest time to which a commit at `wallTime` may backdate its writes. */
export function earliestSeen(wallTime: Timestamp): Timestamp {
  return minus(wallTime, seenMs);
}

/** Returns the timestamps that `setAttributes` requests. Undefined means unchanged. */
export function timesOf(
  context: Context,
  { atime, mtime, touch }: Of<"setAttributes">,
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

/**
 * Updates access times and returns their number in `id`. Needs no permission check: the read was
 * already checked, and a false report can only advance an access time to the present.
 */
export function touchAtimes(context: Context, { reads }: Of<"touchAtimes">): CommandResult {
  if (reads.length > maxAtimes) {
    refuse("InvalidArgument", `${reads.length} reads were reported, expected at most ${maxAtimes}`);
  }
  let moved = 0;
  for (const { inode, agoMs } of reads) {
    const node = inodeOf(context.state, inode);
    if (node === undefined || !isWritable(context, node)) continue;
    const atime = minus(context.wallTime, agoMs);
    if (!isLater(atime, node.atime) || !needsAtimeUpdate(node, atime)) continue;
    patchInode(context, inode, { atime });
    moved++;
  }
  return { ok: true, id: moved };
}

function isWritable(context: Context, inode: Inode): boolean {
  return mountOf(context.state, inode.mountId)?.readOnly === false;
}
