/** Measures the deleted and overwritten data that workers keep until its grace period ends. */
import type { WorkerId } from "../../lib/ids.ts";
import type { StateReader } from "../metastore/types.ts";
import { blockFilesOf, garbageBefore } from "../reads/listings.ts";
import { blockFileKey, inodeKey, parseGarbageKey, wholeInode } from "../state/core/keys.ts";
import { inodeOf } from "../state/core/queries.ts";
import { blockFileOf } from "../state/core/block-file-queries.ts";
import { batchesOf } from "../../lib/collections/batches.ts";

/** Maximum number of items to examine, so that the request stays fast after a large removal. */
const maxItems = 10_000;
const pageSize = 500;

/**
 * Returns the size of the garbage's replicas on each worker, which counts them as dirty. If
 * `isPartial`, there may be more.
 */
export async function garbageSize(
  reader: StateReader,
): Promise<{ bytes: ReadonlyMap<WorkerId, number>; isPartial: boolean }> {
  const keys = await garbageBefore(reader, Number.MAX_SAFE_INTEGER - 1, maxItems);
  const items = keys.map((key) => parseGarbageKey(key)!);
  // Overwritten data of a file that is then deleted is in the queue twice.
  const counted = new Set<string>();
  const bytes = new Map<WorkerId, number>();
  for (const page of batchesOf(items, pageSize)) {
    await reader.readAhead(
      page.map(({ inode, writeId }) =>
        writeId === wholeInode ? inodeKey(inode) : blockFileKey(inode, writeId),
      ),
    );
    for (const { inode, writeId } of page) {
      const file = writeId === wholeInode ? inodeOf(reader, inode) : undefined;
      const hasBlockFiles = file?.kind === "file" && file.content.kind !== "object";
      const blockFiles = hasBlockFiles
        ? await blockFilesOf(reader, inode)
        : [{ writeId, ...blockFileOf(reader, inode, writeId) }];
      for (const { writeId, size = 0, holders = [] } of blockFiles) {
        if (counted.has(blockFileKey(inode, writeId))) continue;
        counted.add(blockFileKey(inode, writeId));
        for (const id of holders) bytes.set(id, (bytes.get(id) ?? 0) + size);
      }
    }
  }
  return { bytes, isPartial: keys.length === maxItems };
}
