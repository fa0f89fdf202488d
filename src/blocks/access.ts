/**
 * Authorization of block reads. A block token lists grants, each of which allows access to one
 * block file. This module builds the grant that a read needs, and checks a read against a token.
 */
import { bisect } from "../lib/collections/sorted-ids.ts";
import { rootMountId } from "../lib/ids.ts";
import { type BlockToken, type Grant, grantFor, locationDigest } from "../security/block-tokens.ts";
import { tagOfBlockFile } from "../security/object-ids.ts";
import type { BlockRange, BlockRead } from "./types.ts";

/** Returns the grant for reading a block file up to the end of the given block. */
export function readGrant(
  { blockFile, blockIndex, blockLength, ufs }: BlockRead,
  blockSizeBytes: number,
): Grant {
  const { inode, writeId } = blockFile;
  const size = blockIndex * blockSizeBytes + blockLength;
  return { inode, writeId, size, ufs: ufs && locationDigest(ufs) };
}

/** Returns whether a read grant includes all of the bytes [from, to) of its block file. */
export function coversBytes(
  { size, ranges }: Grant,
  { from, to }: { readonly from: number; readonly to: number },
): boolean {
  if (to > size) return false;
  if (ranges === undefined) return true;
  const range = ranges[bisect(ranges.length, (i) => ranges[i]![1] < to)];
  return range !== undefined && range[0] <= from;
}

/** Returns whether the token's claims allow the read. Does not verify the token. */
export function allowsRead(
  token: BlockToken,
  read: Omit<BlockRange, "blockLength" | "cache"> & Partial<BlockRange>,
  blockSizeBytes: number,
): boolean {
  const grant = token.mode === "read" ? grantFor(token, read.blockFile) : undefined;
  const blockOffset = read.blockIndex * blockSizeBytes;
  const from = blockOffset + read.offset;
  if (grant === undefined || !coversBytes(grant, { from, to: from + read.length })) return false;
  // An id without a tag passes for a part of the index, whose rights nobody checks.
  const isPart = token.dataSet !== undefined && tagOfBlockFile(read.blockFile.inode) === 0;
  if (isPart && (read.ufs?.mountId ?? rootMountId) !== rootMountId) return false;
  // The worker caches a block that it loads from the UFS and serves it to other readers. The
  // request must therefore give the block's true offset and length, or it could poison the cache.
  return (
    read.ufs === undefined ||
    (read.ufs.blockOffset === blockOffset &&
      read.blockLength === Math.min(blockSizeBytes, grant.size - blockOffset) &&
      locationDigest(read.ufs) === grant.ufs)
  );
}
