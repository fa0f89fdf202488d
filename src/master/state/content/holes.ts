/**
 * Punches holes in files. A hole is a range without extents, and reads as zeros. In a partly
 * overwritten UFS file, however, such ranges are read from the UFS object. The first punch in that
 * kind of file therefore adds explicit extents for the object's data, so that gaps mean holes.
 */
import { compactionAfter } from "../extents/compaction.ts";
import { recordEdit } from "./content.ts";
import { type Context, refuse } from "../context/context.ts";
import { blockFileGcAfter } from "../extents/block-file-gc.ts";
import {
  decodeExtent,
  ExtentRows,
  isClearedAtOnce,
  overlapping,
  replaceLimit,
} from "../extents/extent-rows.ts";
import { type ByteRange, cut, dataIn, withSource } from "../extents/extents.ts";
import { extentRange } from "../core/keys.ts";
import type { ScanRange } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { visibleSource } from "../core/block-file-queries.ts";

/** Maximum number of UFS blocks that one command converts into extents. */
const maxBlocks = 1000;

/**
 * Punches `range`, which must lie inside the file, and creates a new version unless it is already a
 * hole. `isWhole` is false if there were too many extents and only a prefix was punched.
 */
export function punchRange(
  context: Context,
  inode: Inode,
  range: ByteRange,
): { readonly isWhole: boolean } {
  const { state, blockSizeBytes } = context;
  const source = visibleSource(inode);
  const isShown = source !== undefined && range.from < source.end;
  const rows = new ExtentRows(context, inode);
  let hole = range;
  let extents =
    inode.extentCount === 0
      ? []
      : rangesOfHole(inode, range, blockSizeBytes)
          .flatMap((each) => state.scan(each))
          .map(decodeExtent);
  if (!isShown && extents.length > replaceLimit) {
    hole = { from: range.from, to: extents[replaceLimit]!.fileOffset };
    extents = extents.slice(0, replaceLimit);
  }
  const isWhole = hole === range;
  const taken = dataIn([hole], extents, isShown ? source.end : 0);
  if (taken === 0 && isWhole) return { isWhole };
  if (isShown) {
    const stored = new Set(extents);
    extents = [...withSource(extents, source, { from: 0, to: inode.size, blockSizeBytes })];
    for (const extent of extents) if (!stored.has(extent)) rows.put(extent);
  }
  for (const { extent, pieces } of cut(extents, [hole])) rows.replace(extent, pieces);
  rows.settle();
  const extentCount = rows.count;
  const { size } = inode;
  recordEdit(
    context,
    inode,
    { size, extentCount, removedBytes: taken, splices: isShown },
    {
      holes: (inode.holes ?? 0) + taken,
      compaction: compactionAfter(context, inode, { removed: [hole], extentCount, size }),
      blockFileGc: blockFileGcAfter(context, inode, { deadBytes: taken, extentCount }),
    },
  );
  return { isWhole };
}

/**
 * Clips a range to the file size, and to the start of any truncated extents that have not been
 * deleted yet.
 */
export function holeIn(inode: Inode, { from, to }: ByteRange): ByteRange {
  return { from, to: Math.min(to, inode.size, inode.cleared?.tailFrom ?? inode.size) };
}

/** Returns the key ranges of the extents that `punchRange` will read. */
export function rangesOfHole(inode: Inode, range: ByteRange, blockSizeBytes: number): ScanRange[] {
  const source = visibleSource(inode);
  if (source === undefined || range.from >= source.end) {
    return [overlapping(inode, range, blockSizeBytes)];
  }
  return isClearedAtOnce(inode) ? [extentRange(inode)] : [];
}

/**
 * Fails with `NotSupported` if the hole is in data stored in the UFS, and the file is too large or
 * too fragmented for one command to create explicit extents for that data.
 */
export function requirePunchable(context: Context, inode: Inode, { from }: ByteRange): void {
  const source = visibleSource(inode);
  if (source === undefined || from >= source.end) return;
  const blocks = Math.ceil(source.end / context.blockSizeBytes);
  if (isClearedAtOnce(inode) && blocks <= maxBlocks) return;
  refuse(
    "NotSupported",
    `the file is too large or too fragmented to punch a hole in its persisted data (${inode.extentCount} extents, ${blocks} blocks in the UFS)`,
  );
}
