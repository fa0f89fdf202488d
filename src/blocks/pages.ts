/**
 * The units in which workers cache data from a UFS. Both are counted from the start of their block,
 * so the last page and the last stripe of a block can be shorter.
 */
import type { InodeId } from "../lib/ids.ts";

/** The smallest range that is fetched and cached. */
export const pageBytes = 256 * 1024;
/** The pages that are stored, checksummed and evicted together. */
export const stripeBytes = 32 * pageBytes;
/** The most that a lookup fetches of a file by a guess or for a list. Otherwise it is a stripe. */
export const shortEarlyReadBytes = 4 * pageBytes;

/** Returns where the stripe that contains byte `offset` of a block file starts. */
export function stripeStart(offset: number, blockSizeBytes: number): number {
  return offset - ((offset % blockSizeBytes) % stripeBytes);
}

/** Splits bytes [from, to) of a block file at the ends of stripes. */
export function* stripesIn(
  { from, to }: { readonly from: number; readonly to: number },
  blockSizeBytes: number,
): Generator<{ readonly from: number; readonly to: number }, void> {
  for (let at = from; at < to;) {
    const blockEnd = at - (at % blockSizeBytes) + blockSizeBytes;
    const end = Math.min(to, blockEnd, stripeStart(at, blockSizeBytes) + stripeBytes);
    yield { from: at, to: end };
    at = end;
  }
}

/** Returns the inode id in the names of a file's block files, which also decides their owners. */
export function blockInodeOf(layout: {
  readonly status: { readonly inode: InodeId };
  readonly blockInode?: InodeId | undefined;
}): InodeId {
  return layout.blockInode ?? layout.status.inode;
}
