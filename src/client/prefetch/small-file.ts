/** Decides which files are small and simple enough to be prefetched in batches. */
import type { BlockFileId } from "../../blocks/types.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { maxBulkFileBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { BlockToken } from "../../security/block-tokens.ts";

/** A file version stored as the first `size` bytes of one block file. Those bytes are immutable. */
export interface SmallFile extends BlockFileId {
  readonly size: number;
  readonly locations: readonly WorkerId[];
  readonly token: BlockToken | undefined;
}

export function isSmallSize(size: number): boolean {
  return size > 0 && size <= maxBulkFileBytes;
}

/**
 * Describes a file for prefetching. Returns undefined if it is too large, is fragmented, or must be
 * moved to the fastest tier when read.
 */
export function smallFileOf(layout: FileLayout): SmallFile | undefined {
  const { inode, size } = layout.status;
  const [segment] = layout.segments;
  if (!isSmallSize(size) || segment?.length !== size || layout.promote === true) return undefined;
  const { block, locations } = segment;
  if (block?.blockIndex !== 0 || block.offset !== 0) return undefined;
  return { inode, writeId: block.writeId, size, locations, token: layout.tokens?.[0] };
}
