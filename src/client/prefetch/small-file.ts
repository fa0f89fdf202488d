/** Decides which files are small and simple enough to be prefetched in batches. */
import { sourceOf } from "../../blocks/read/layout-reader.ts";
import { maxRequestRanges } from "../../blocks/read/limits.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { StripeAt } from "../../rpc/placement.ts";
import { maxBulkFileBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { PageRange } from "../../rpc/protocol/worker-api.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { blockInodeOf } from "../../blocks/pages.ts";

/** Small, because the data of a read may have to queue behind a batch on the network. */
const maxBatchBytes = 1024 * 1024;

/** A file version stored as the first `size` bytes of one block file. Those bytes are immutable. */
export interface SmallFile extends BlockFileId {
  readonly size: number;
  readonly locations: readonly WorkerId[];
  /** Set if the file is in the UFS, and so has an owner. */
  readonly placedBy: StripeAt | undefined;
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
  const [inode, { size }] = [blockInodeOf(layout), layout.status];
  const [segment] = layout.segments;
  if (!isSmallSize(size) || segment?.length !== size || layout.promote === true) return undefined;
  const { block, locations } = segment;
  if (block?.blockIndex !== 0 || block.offset !== 0) return undefined;
  const placedBy = sourceOf(layout, block) && {
    inode,
    offset: 0,
    blockSizeBytes: layout.blockSizeBytes,
  };
  return { inode, writeId: block.writeId, size, locations, placedBy, token: layout.tokens?.[0] };
}

export function rangeOf({ inode, writeId, size }: SmallFile): PageRange {
  return {
    blockFile: { inode, writeId },
    blockIndex: 0,
    blockLength: size,
    offset: 0,
    length: size,
  };
}

/** Divides files into batches that each fit in one request. */
export function batchesOf(files: readonly SmallFile[]): SmallFile[][] {
  const batches: SmallFile[][] = [];
  let bytes = 0;
  for (const file of files) {
    const last = batches.at(-1) ?? [];
    bytes += file.size;
    const hasRoom = last.length < maxRequestRanges && bytes <= maxBatchBytes;
    if (last.length > 0 && hasRoom) last.push(file);
    else {
      batches.push([file]);
      bytes = file.size;
    }
  }
  return batches;
}
