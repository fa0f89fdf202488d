/** Which block files of a file are worth to be evacuated, and what is left in them. */
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { Extent } from "../../rpc/protocol/namespace.ts";
import { isOfSource, moveLimit } from "../state/content/block-file-gc.ts";
import { endOf } from "../state/content/extents.ts";
import type { BlockFile } from "../state/core/model.ts";
import { clusterOf, inodeOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { blockFilesOf, extentsOf } from "../reads/listings.ts";

const pageExtents = 1000;

/**
 * Block files that somebody keeps, and of which extents name half at most: so no more is copied than is given back. The file may be written meanwhile; then
 * this is an estimate.
 */
export async function sparseBlockFiles(
  reader: StateReader,
  inode: InodeId,
): Promise<(BlockFile & { readonly writeId: WriteId })[]> {
  const named = new Map<WriteId, number>();
  for await (const { writeId, length } of everyExtent(reader, inode)) {
    named.set(writeId, (named.get(writeId) ?? 0) + length);
  }
  const blockFiles = await blockFilesOf(reader, inode);
  const node = inodeOf(reader, inode);
  if (node === undefined) return [];
  return blockFiles.filter(({ writeId, size, holders }) => {
    const bytes = named.get(writeId) ?? Number.POSITIVE_INFINITY;
    return 2 * bytes <= size && holders.length > 0 && !isOfSource(node, writeId);
  });
}

/** The extents that name these block files, in the order of the file, as many at a time as one command moves. */
export async function* extentsToMove(
  reader: StateReader,
  inode: InodeId,
  blockFiles: ReadonlySet<WriteId>,
): AsyncGenerator<readonly Extent[], void> {
  if (blockFiles.size === 0) return;
  const { blockSizeBytes } = clusterOf(reader)!;
  let some: Extent[] = [];
  let bytes = 0;
  for await (const extent of everyExtent(reader, inode)) {
    if (!blockFiles.has(extent.writeId)) continue;
    if (some.length === moveLimit || bytes + extent.length > blockSizeBytes) {
      yield some;
      some = [];
      bytes = 0;
    }
    some.push(extent);
    bytes += extent.length;
  }
  if (some.length > 0) yield some;
}

/** A page at a time, so that no cursor stays open. */
async function* everyExtent(reader: StateReader, inode: InodeId): AsyncGenerator<Extent, void> {
  for (let from = 0; ; ) {
    const range = { from, to: Number.MAX_SAFE_INTEGER, limit: pageExtents };
    const page = await extentsOf(reader, inode, range);
    yield* page;
    if (page.length < pageExtents) return;
    from = endOf(page.at(-1)!);
  }
}
