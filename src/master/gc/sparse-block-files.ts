/** Finds a file's sparse (mostly overwritten) block files and their live extents. */
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { Extent } from "../../rpc/protocol/types/layouts.ts";
import { isSourceWrite, moveLimit } from "../state/extents/block-file-gc.ts";
import { endOf } from "../state/extents/extents.ts";
import type { BlockFile } from "../state/core/model.ts";
import { clusterOf, inodeOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { blockFilesOf, extentsOf } from "../reads/listings.ts";
import { pagesUntilShort } from "../../lib/collections/pages.ts";

const pageExtents = 1000;

/**
 * Returns the file's unpersisted block files in which at most half of the bytes are still in use.
 * Rewriting one frees at least as much as it copies. The result is an estimate if the file is being
 * written.
 */
export async function sparseBlockFiles(
  reader: StateReader,
  inode: InodeId,
): Promise<(BlockFile & { readonly writeId: WriteId })[]> {
  const liveBytes = new Map<WriteId, number>();
  for await (const { writeId, length } of everyExtent(reader, inode)) {
    liveBytes.set(writeId, (liveBytes.get(writeId) ?? 0) + length);
  }
  const blockFiles = await blockFilesOf(reader, inode);
  const node = inodeOf(reader, inode);
  if (node === undefined) return [];
  return blockFiles.filter(({ writeId, size, holders }) => {
    const bytes = liveBytes.get(writeId) ?? Number.POSITIVE_INFINITY;
    return 2 * bytes <= size && holders.length > 0 && !isSourceWrite(node, writeId);
  });
}

/**
 * Yields the file's extents that point into the given block files, by ascending offset. Each batch
 * is small enough to be moved by one command.
 */
export async function* extentsToMove(
  reader: StateReader,
  inode: InodeId,
  blockFiles: ReadonlySet<WriteId>,
): AsyncGenerator<readonly Extent[], void> {
  if (blockFiles.size === 0) return;
  const { blockSizeBytes } = clusterOf(reader)!;
  let batch: Extent[] = [];
  let bytes = 0;
  for await (const extent of everyExtent(reader, inode)) {
    if (!blockFiles.has(extent.writeId)) continue;
    if (batch.length === moveLimit || bytes + extent.length > blockSizeBytes) {
      yield batch;
      batch = [];
      bytes = 0;
    }
    batch.push(extent);
    bytes += extent.length;
  }
  if (batch.length > 0) yield batch;
}

/** Yields all extents of a file. Reads page by page so that no cursor stays open. */
async function* everyExtent(reader: StateReader, inode: InodeId): AsyncGenerator<Extent, void> {
  const range = { to: Number.MAX_SAFE_INTEGER, limit: pageExtents };
  const fetch = (last?: Extent) =>
    extentsOf(reader, inode, { ...range, from: last ? endOf(last) : 0 });
  for await (const page of pagesUntilShort(pageExtents, fetch)) yield* page;
}
