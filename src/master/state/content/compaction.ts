/**
 * Very many small extents become few large ones, without another version: a worker puts the bytes of a range together in
 * one block file, and that takes the place of what was there.
 *
 * Invariants
 * 1. `compact/<inode>` exists exactly if the inode says that compaction is wanted: so any leader finds the file.
 * 2. As long as `running` is there, the bytes of its range are those that the file had when it began: whatever changes a
 *    byte of it ends it, and then its block file is nobody's. So bytes that were read since are the ones to put there.
 * 3. A compaction makes extents fewer, and `done` another: in one version, equal `done` means the same extents.
 */
import type { WriteId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { Extent } from "../../../rpc/protocol/namespace.ts";
import { needHolders, needStaying, setHolders } from "./block-files.ts";
import { type Context, needInode, patchInode, patchUnseen, refuse } from "../core/context.ts";
import { decodeExtent, ExtentRows, replacedRanges, replaceLimit } from "./extent-rows.ts";
import { type ByteRange, coveredBy, cut, dataIn } from "./extents.ts";
import { compactKey } from "../core/keys.ts";
import { type Inode, presence } from "../core/model.ts";
import { blockFileOf, shownSource } from "../core/queries.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;
type Compaction = Inode["compaction"];
type Running = NonNullable<NonNullable<Compaction>["running"]>;

/** Files with fewer extents are left as they are. */
export const fewExtents = 1000;

/** The extents of a block file that holds the bytes of a range and nothing else. */
export function placesOf(running: Running, blockSizeBytes: number): Extent[] {
  const { writeId, from, to } = running;
  const extents: Extent[] = [];
  for (let at = from; at < to; at += blockSizeBytes) {
    const blockIndex = (at - from) / blockSizeBytes;
    const length = Math.min(blockSizeBytes, to - at);
    extents.push({ fileOffset: at, length, writeId, blockIndex, offset: 0 });
  }
  return extents;
}

/** What of the stored extents the end of a compaction looks at. */
export function rangesOfCompaction(inode: Inode, writeId: WriteId, blockSizeBytes: number) {
  const running = inode.compaction?.running;
  if (running?.writeId !== writeId) return [];
  const added = placesOf(running, blockSizeBytes);
  return replacedRanges(inode, { added, size: inode.size }, blockSizeBytes);
}

/** Of a file whose content is replaced as a whole: what was put together is of no use. */
export function withoutRunning(of: Compaction): Compaction {
  return of?.running === undefined ? of : { ...of, running: undefined };
}

/**
 * What a change of the ranges `removed` comes to: it ends a compaction of what it changes, and asks for one when the file
 * has become one of very many small extents. The result is to be put into the inode.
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
  const { above = fewExtents, isWanted = false } = known ?? {};
  if (isWanted || now.extentCount <= above) return after;
  // Extents of a quarter of a block in the mean are large ones.
  if (now.size >= (now.extentCount * context.blockSizeBytes) / 4) return after;
  context.state.put(compactKey(inode.id), presence);
  return { above, isWanted: true, running: after?.running, done: after?.done };
}

/** Result: `writeId` names the block file. `Busy` while another range is being put together. */
export function startCompaction(context: Context, command: Of<"startCompaction">): CommandResult {
  const inode = needInode(context, command.inode);
  const { compaction } = inode;
  if (compaction?.isWanted !== true) refuse("InvalidArgument", "its extents are few, or large");
  if (compaction.running !== undefined) {
    refuse("Busy", `compaction ${compaction.running.writeId} is in flight`);
  }
  const { from, to } = command;
  const end = Math.min(inode.size, inode.cleared?.tailFrom ?? inode.size);
  if (inode.form !== "extents" || from >= to || to > end) {
    refuse("InvalidArgument", `bytes ${from} to ${to} are no range of extents up to ${end}`);
  }
  const writeId = context.position as number as WriteId;
  patchUnseen(context, inode.id, { compaction: { ...compaction, running: { writeId, from, to } } });
  return { ok: true, writeId };
}

/** Puts the block file in the place of the range. The bytes are the same: the version stays. */
export function compactContent(context: Context, command: Of<"compactContent">): CommandResult {
  const inode = needInode(context, command.inode);
  const { writeId } = command;
  const { compaction } = inode;
  const running = compaction?.running;
  if (compaction === undefined || running?.writeId !== writeId) {
    refuse("Stale", `compaction ${writeId} is over`);
  }
  const holders = [...new Set(command.holders)];
  needHolders(context, holders);
  needStaying(context, holders);
  const added = placesOf(running, context.blockSizeBytes);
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
    rows.delete(extent);
    for (const piece of pieces) rows.put(piece);
  }
  const keeping = { holders, size: running.to - running.from, wanted };
  setHolders(context, { inode: inode.id, writeId }, keeping);
  for (const extent of added) rows.put(extent);
  if (rows.count >= inode.extentCount) refuse("InvalidArgument", "the extents would not be fewer");
  rows.settle();
  // Small holes between them are written now.
  const filled = running.to - running.from - dataIn([running], found, shownSource(inode)?.end ?? 0);
  const holes = Math.max(0, (inode.holes ?? 0) - filled);
  patchUnseen(context, inode.id, {
    extentCount: rows.count,
    holes: holes === 0 ? undefined : holes,
    compaction: { ...compaction, running: undefined, done: writeId },
  });
  patchInode(context, inode.id, { placement: context.position });
  return { ok: true };
}

/** One that is over already is fine. */
export function endCompaction(context: Context, command: Of<"endCompaction">): CommandResult {
  const { compaction, id, extentCount, version } = needInode(context, command.inode);
  if (compaction === undefined) return { ok: true };
  const { writeId } = command;
  if (writeId !== undefined) {
    if (compaction.running?.writeId === writeId) {
      patchUnseen(context, id, { compaction: withoutRunning(compaction) });
    }
    return { ok: true };
  }
  if (compaction.running !== undefined) {
    refuse("Busy", `compaction ${compaction.running.writeId} is in flight`);
  }
  if (command.version !== undefined && command.version !== version) {
    refuse("Stale", `it has version ${version}, looked at was ${command.version}`);
  }
  context.state.delete(compactKey(id));
  // What could not be put together is not looked at again before there is much more of it.
  const above = Math.max(fewExtents, 2 * extentCount);
  patchUnseen(context, id, { compaction: { ...compaction, isWanted: false, above } });
  return { ok: true };
}
