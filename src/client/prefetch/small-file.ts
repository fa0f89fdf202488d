/** Decides which files are small and simple enough to be prefetched whole. */
import { maxBulkFileBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import { type Piece, pieceAt } from "../read/block-ranges.ts";

export function isSmallSize(size: number): boolean {
  return size > 0 && size <= maxBulkFileBytes;
}

/**
 * Returns the one piece of a file that is the start of a block file. Returns undefined if the file is
 * too large, is fragmented, or must be moved to the fastest tier when read.
 */
export function smallFileOf(layout: FileLayout): Piece | undefined {
  const { size } = layout.status;
  const [segment] = layout.segments;
  if (!isSmallSize(size) || segment?.length !== size || layout.promote === true) return undefined;
  const isStart = segment.block?.blockIndex === 0 && segment.block.offset === 0;
  return isStart ? pieceAt({ layout, segment, position: 0 }, size) : undefined;
}
