/** Extent arithmetic. All extent lists are sorted by file offset and do not overlap. */
import type { WriteId } from "../../../lib/ids.ts";
import type { Extent } from "../../../rpc/protocol/types/layouts.ts";

/** Bytes [from, to) of a file. */
export interface ByteRange {
  readonly from: number;
  readonly to: number;
}

/** The first byte after the extent. */
export function endOf(extent: Extent): number {
  return extent.fileOffset + extent.length;
}

/** Returns the total length of the extents. */
export function bytesOf(extents: readonly Extent[]): number {
  let bytes = 0;
  for (const { length } of extents) bytes += length;
  return bytes;
}

/** Returns one extent per block, mapping bytes [0, size) to the same block file offsets. */
export function wholeBlocks(options: {
  readonly writeId: WriteId;
  readonly size: number;
  readonly blockSizeBytes: number;
}): Extent[] {
  const extents: Extent[] = [];
  for (let at = 0; at < options.size; at += options.blockSizeBytes) {
    extents.push({
      fileOffset: at,
      length: Math.min(options.blockSizeBytes, options.size - at),
      writeId: options.writeId,
      blockIndex: at / options.blockSizeBytes,
      offset: 0,
    });
  }
  return extents;
}

/** Fills the gaps between the extents in [from, to) with extents of the UFS object. */
export function withSource(
  extents: readonly Extent[],
  source: { readonly writeId: WriteId; readonly end: number } | undefined,
  range: ByteRange & { readonly blockSizeBytes: number },
): readonly Extent[] {
  if (source === undefined) return extents;
  const { writeId, end } = source;
  const all: Extent[] = [];
  let at = range.from;
  const showUpTo = (to: number) => {
    while (at < to) {
      const blockIndex = Math.floor(at / range.blockSizeBytes);
      const offset = at - blockIndex * range.blockSizeBytes;
      const length = Math.min(range.blockSizeBytes - offset, to - at);
      all.push({ fileOffset: at, length, writeId, blockIndex, offset });
      at += length;
    }
  };
  for (const extent of extents) {
    showUpTo(Math.min(extent.fileOffset, end));
    all.push(extent);
    at = endOf(extent);
  }
  showUpTo(Math.min(range.to, end));
  return all;
}

/** Returns the slice [from, to) of an extent. The range must lie inside it. */
function part(extent: Extent, from: number, to: number): Extent {
  const skipped = from - extent.fileOffset;
  return { ...extent, fileOffset: from, length: to - from, offset: extent.offset + skipped };
}

/** Returns the extents clipped to the file offset `end`. */
export function partBefore(extents: readonly Extent[], end: number): Extent[] {
  return extents
    .filter(({ fileOffset }) => fileOffset < end)
    .map((extent) => part(extent, extent.fileOffset, Math.min(endOf(extent), end)));
}

/** Returns the ranges that `extents` cover, merging adjacent ones. */
export function coveredBy(extents: readonly Extent[]): ByteRange[] {
  const ranges: { from: number; to: number }[] = [];
  for (const extent of extents) {
    const last = ranges[ranges.length - 1];
    if (last?.to === extent.fileOffset) last.to = endOf(extent);
    else ranges.push({ from: extent.fileOffset, to: endOf(extent) });
  }
  return ranges;
}

/** Subtracts the sorted, disjoint ranges `removed` and returns each extent's remaining pieces. */
export function cut(
  extents: readonly Extent[],
  removed: readonly ByteRange[],
): { readonly extent: Extent; readonly pieces: readonly Extent[] }[] {
  let first = 0;
  return extents.map((extent) => {
    const end = endOf(extent);
    while (first < removed.length && removed[first]!.to <= extent.fileOffset) first++;
    const pieces: Extent[] = [];
    let from = extent.fileOffset;
    for (let i = first; i < removed.length && removed[i]!.from < end; i++) {
      const range = removed[i]!;
      if (range.from > from) pieces.push(part(extent, from, range.from));
      from = Math.max(from, range.to);
    }
    if (from === extent.fileOffset && pieces.length === 0) return { extent, pieces: [extent] };
    if (from < end) pieces.push(part(extent, from, end));
    return { extent, pieces };
  });
}

/**
 * Counts the bytes in the sorted, disjoint `ranges` that are not holes. A byte counts if an extent
 * covers it or it lies in [0, end), the range backed by the file's UFS object.
 */
export function dataIn(
  ranges: readonly ByteRange[],
  extents: readonly Extent[],
  end: number,
): number {
  let bytes = 0;
  let first = 0;
  for (const { from, to } of ranges) {
    while (first < extents.length && endOf(extents[first]!) <= from) first++;
    let at = from;
    for (let i = first; i < extents.length && extents[i]!.fileOffset < to; i++) {
      const begin = Math.max(extents[i]!.fileOffset, at);
      bytes += Math.max(0, Math.min(begin, end) - at);
      at = Math.min(endOf(extents[i]!), to);
      bytes += at - begin;
    }
    bytes += Math.max(0, Math.min(to, end) - at);
  }
  return bytes;
}

/** Returns whether `extent` directly follows `before`, both in the file and in its block. */
export function follows(before: Extent, extent: Extent): boolean {
  return (
    endOf(before) === extent.fileOffset &&
    before.writeId === extent.writeId &&
    before.blockIndex === extent.blockIndex &&
    before.offset + before.length === extent.offset
  );
}

/** Merges contiguous extents. */
export function joined(extents: readonly Extent[]): readonly Extent[] {
  const all: Extent[] = [];
  for (const extent of extents) {
    const last = all[all.length - 1];
    if (last === undefined || !follows(last, extent)) all.push(extent);
    else all[all.length - 1] = { ...last, length: last.length + extent.length };
  }
  return all;
}

/** Validates the extents of a commit. Returns an error message, or undefined. */
export function validationErrorOf(
  extents: readonly Extent[],
  expected: { readonly writeId: WriteId; readonly size: number; readonly blockSizeBytes: number },
): string | undefined {
  let end = 0;
  for (const extent of extents) {
    const at = `the extent at ${extent.fileOffset}`;
    if (extent.length === 0) return `${at} is empty`;
    if (extent.writeId !== expected.writeId) {
      return `${at} belongs to write ${extent.writeId}, expected ${expected.writeId}`;
    }
    if (extent.fileOffset < end) return `${at} overlaps the one before or is out of order`;
    if (extent.offset + extent.length > expected.blockSizeBytes) {
      return `${at} crosses the end of its block`;
    }
    if (!Number.isSafeInteger(reachOf([extent], expected.blockSizeBytes))) {
      return `${at} lies in block ${extent.blockIndex}, beyond what a block file can hold`;
    }
    end = endOf(extent);
  }
  return end > expected.size
    ? `the extents end at ${end}, beyond the size ${expected.size}`
    : undefined;
}

/** Returns the minimum block file length that covers the extents. */
export function reachOf(extents: readonly Extent[], blockSizeBytes: number): number {
  let reach = 0;
  for (const { blockIndex, offset, length } of extents) {
    reach = Math.max(reach, blockIndex * blockSizeBytes + offset + length);
  }
  return reach;
}

/**
 * If a single block file is a byte-for-byte image of the file, returns its write id. Returns
 * undefined otherwise, including for empty and sparse files.
 */
export function singleWriteOf(
  extents: readonly Extent[],
  file: { readonly size: number; readonly blockSizeBytes: number },
): WriteId | undefined {
  const writeId = extents[0]?.writeId;
  let end = 0;
  for (const extent of extents) {
    const index = extent.blockIndex * file.blockSizeBytes + extent.offset;
    if (extent.writeId !== writeId || extent.fileOffset !== end || index !== end) return undefined;
    end = endOf(extent);
  }
  return end === file.size ? writeId : undefined;
}
