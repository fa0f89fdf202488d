/**
 * Times of inodes: what is explicitly set, and when a read moves an access time. All other commands set them as POSIX says
 * at each function; test/master/state/namespace/times.test.ts has the table.
 */
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { maxAtimes } from "../../../rpc/protocol/client-commands.ts";
import { isLater, lagsBehind, minus } from "../../../rpc/posix/relatime.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { type Context, patchInode, refuse } from "../core/context.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf, mountOf } from "../core/queries.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** Longer than what is written waits for its commit. */
const seenMs = 60_000;

/** The earliest time that a file may get by a commit at `wallTime`: that of a write which somebody saw before. */
export function earliestSeen(wallTime: Timestamp): Timestamp {
  return minus(wallTime, seenMs);
}

/** The times that a change of attributes asks for; undefined where one stays as it is. */
export function timesOf(
  context: Context,
  { atime, mtime, touch }: Of<"setAttributes">,
): { readonly atime: Timestamp | undefined; readonly mtime: Timestamp | undefined } {
  if (touch === true) return { atime: context.wallTime, mtime: context.wallTime };
  return { atime: needTime(atime), mtime: needTime(mtime) };
}

/** @throws Refusal where it is none */
export function needTime(time: Timestamp | undefined): Timestamp | undefined {
  if (time !== undefined && time.nsec >= 1_000_000_000) {
    refuse("InvalidArgument", `${time.nsec} nanoseconds are no part of a second`);
  }
  return time;
}

/**
 * Nobody is asked for a right: who has read was allowed to, and all that one can do who was not is to move an access time to
 * the present. Result: `id` is the number of access times that moved.
 */
export function touchAtimes(context: Context, { reads }: Of<"touchAtimes">): CommandResult {
  if (reads.length > maxAtimes) {
    refuse("InvalidArgument", `${reads.length} reads are told of, wanted at most ${maxAtimes}`);
  }
  let moved = 0;
  for (const { inode, agoMs } of reads) {
    const node = inodeOf(context.state, inode);
    if (node === undefined || !isWritable(context, node)) continue;
    const atime = minus(context.wallTime, agoMs);
    if (!isLater(atime, node.atime) || !lagsBehind(node, atime)) continue;
    patchInode(context, inode, { atime });
    moved++;
  }
  return { ok: true, id: moved };
}

function isWritable(context: Context, inode: Inode): boolean {
  return mountOf(context.state, inode.mountId)?.readOnly === false;
}
