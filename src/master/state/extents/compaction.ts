/**
 * Compaction merges many small extents into a few large ones without changing the file version. A
 * worker copies a byte range into one block file, which then replaces the range's extents.
 *
 * Only a write to that range cancels it, because comparing file versions would starve busy files.
 *
 * Invariants
 * 1. The key `compact/<inode>` exists if and only if the inode is marked as needing compaction. A
 *    new leader finds its work through these keys.
 * 2. A write to the range being compacted cancels the compaction, so stale data is never installed.
 * 3. Each compaction reduces the extent count and stores its write id in `done`. Comparing `done`
 *    reveals whether a file was compacted although its version is the same.
 */
import { assert } from "../../../lib/assert.ts";
import type { WriteId } from "../../../lib/ids.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import type { Extent } from "../../../rpc/protocol/types/layouts.ts";
import { requireHolders, requireActiveHolders, setHolders } from "./block-files.ts";
import {
  type Context,
  requireInode,
  patchInode,
  patchInternal,
  refuse,
} from "../context/context.ts";
import { decodeExtent, ExtentRows, replacedRanges, replaceLimit } from "./extent-rows.ts";
import { type ByteRange, bytesOf, coveredBy, cut, dataIn, endOf } from "./extents.ts";
import { compactKey } from "../core/keys.ts";
import { type Inode, presence } from "../core/model.ts";
import { blockFileOf, visibleSource } from "../core/block-file-queries.ts";

type Compaction = Inode["compaction"];
type Running = NonNullable<NonNullable<Compaction>["running"]>;

/** Files with at most this many extents are not compacted. */
export const compactionThreshold = 1000;

/** Returns the extents that map the compacted range to its new block file. */
export function compactedExtents(running: Running, blockSizeBytes: number): Extent[] {
  const { writeId, from, to } = running;
  const extents: Extent[] = [];
  for (let at = from; at < to; at += blockSizeBytes) {
    const blockIndex = (at - from) / blockSizeBytes;
    const length = Math.min(blockSizeBytes, to - at);
    extents.push({ fileOffset: at, length, writeId, blockIndex, offset: 0 });
  }
  return extents;
}

/** Returns the key ranges of the extents that `compactContent` reads. */
export function rangesOfCompaction(inode: Inode, writeId: WriteId, blockSizeBytes: number) {
  const running = inode.compaction?.running;
  if (running?.writeId !== writeId) return [];
  const added = compactedExtents(running, blockSizeBytes);
  return replacedRanges(inode, { added, size: inode.size }, blockSizeBytes);
}

/** Returns the compaction state with any running compaction cancelled. */
export function withoutRunning(compaction: Compaction): Compaction {
  return compaction?.running === undefined ? compaction : { ...compaction, running: undefined };
}

/**
 * Returns the inode's compaction state after a change to the ranges `removed`. Cancels an
 * overlapping compaction, and requests one if the file has become fragmented.
 */
export function compactionAfter(
  context: Context,
  inode: Inode,
  now: {
    readonly removed: readonly ByteRange[];
    readonly extentCount: number;
    readonly size: number;
  },
): Compaction {
  const known = inode.compaction;
  const running = known?.running;
  const isHit =
    running !== undefined &&
    now.removed.some(({ from, to }) => from < running.to && to > running.from);
  const after = isHit ? withoutRunning(known) : known;
  const { above = compactionThreshold, isWanted = false } = known ?? {};
  if (isWanted || now.extentCount <= above) return after;
  // Skip compaction if the average extent is at least a quarter of a block.
  if (now.size >= (now.extentCount * context.blockSizeBytes) / 4) return after;
  context.state.put(compactKey(inode.id), presence);
  return { above, isWanted: true, running: after?.running, done: after?.done };
}

/**
 * Starts compacting a byte range and returns the write id for the new block file. Fails with `Busy`
 * if the file is already being compacted.
 */
export function startCompaction(
  context: Context,
  command: CommandOf<"startCompaction">,
): ResultOf<"startCompaction"> {
  const inode = requireInode(context, command.inode);
  const { compaction } = inode;
  if (compaction?.isWanted !== true) refuse("InvalidArgument", "the file does not need compaction");
  if (compaction.running !== undefined) {
    refuse("Busy", `compaction ${compaction.running.writeId} is in flight`);
  }
  const { from, to } = command;
  const end = Math.min(inode.size, inode.cleared?.tailFrom ?? inode.size);
  if (inode.content.kind === "object" || from >= to || to > end) {
    refuse(
      "InvalidArgument",
      `bytes ${from} to ${to} are not a valid range of the extents, which end at ${end}`,
    );
  }
  const writeId = context.position as number as WriteId;
  patchInternal(context, inode.id, {
    compaction: { ...compaction, running: { writeId, from, to } },
  });
  return { writeId };
}

/** Replaces the range's extents with the compacted block file. The version does not change. */
export function compactContent(context: Context, command: CommandOf<"compactContent">): void {
  const inode = requireInode(context, command.inode);
  const { writeId } = command;
  const { compaction } = inode;
  const running = compaction?.running;
  if (compaction === undefined || running?.writeId !== writeId) {
    refuse("Stale", `compaction ${writeId} is no longer running`);
  }
  const holders = [...new Set(command.holders)];
  requireHolders(context, holders);
  requireActiveHolders(context, holders);
  const added = compactedExtents(running, context.blockSizeBytes);
  const found = rangesOfCompaction(inode, writeId, context.blockSizeBytes)
    .flatMap((range) => context.state.scan(range))
    .map(decodeExtent);
  if (found.filter(({ fileOffset }) => fileOffset >= running.from).length > replaceLimit) {
    refuse("InvalidArgument", `the range has more than ${replaceLimit} extents`);
  }
  const rows = new ExtentRows(context, inode);
  let wanted: number | undefined;
  for (const { extent, pieces } of cut(found, coveredBy(added))) {
    if (pieces[0] === extent) continue;
    const before = blockFileOf(context.state, inode.id, extent.writeId)?.wanted;
    if (before !== undefined) wanted = Math.max(before, wanted ?? 0);
    const copied = Math.min(endOf(extent), running.to) - Math.max(extent.fileOffset, running.from);
    assert(extent.length - bytesOf(pieces) <= copied, "a compaction drops bytes it has not copied");
    rows.delete(extent);
    for (const piece of pieces) rows.put(piece);
  }
  const update = { holders, size: running.to - running.from, wanted };
  setHolders(context, { inode: inode.id, writeId }, update);
  for (const extent of added) rows.put(extent);
  if (rows.count >= inode.extentCount)
    refuse("InvalidArgument", "compaction would not reduce the number of extents");
  rows.settle();
  // The new block file stores the holes between the old extents as zeros, so subtract them from the
  // file's count of hole bytes.
  const filled =
    running.to - running.from - dataIn([running], found, visibleSource(inode)?.end ?? 0);
  const holes = Math.max(0, (inode.holes ?? 0) - filled);
  patchInternal(context, inode.id, {
    extentCount: rows.count,
    holes: holes === 0 ? undefined : holes,
    compaction: { ...compaction, running: undefined, done: writeId },
  });
  patchInode(context, inode.id, { placement: context.position });
}

/**
 * If the command has a write id, cancels the compaction with that id. Otherwise marks the file as
 * no longer needing compaction. Idempotent.
 */
export function endCompaction(context: Context, command: CommandOf<"endCompaction">): void {
  const { compaction, id, extentCount, version } = requireInode(context, command.inode);
  if (compaction === undefined) return;
  const { writeId } = command;
  if (writeId !== undefined) {
    if (compaction.running?.writeId === writeId) {
      patchInternal(context, id, { compaction: withoutRunning(compaction) });
    }
    return;
  }
  if (compaction.running !== undefined) {
    refuse("Busy", `compaction ${compaction.running.writeId} is in flight`);
  }
  if (command.version !== undefined && command.version !== version) {
    refuse("Stale", `it has version ${version}, expected ${command.version}`);
  }
  context.state.delete(compactKey(id));
  // Do not compact this file again until its number of extents has doubled.
  const above = Math.max(compactionThreshold, 2 * extentCount);
  patchInternal(context, id, { compaction: { ...compaction, isWanted: false, above } });
}
