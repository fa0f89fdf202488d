/** The tasks that load files in batches. */
import pMap from "p-map";
import { hasCode } from "../../lib/errors.ts";
import { bulkLoadConcurrency } from "../../rpc/protocol/bulk-reads.ts";
import type { Task, TaskResult } from "../../rpc/protocol/tasks.ts";
import type { ReadAttributes } from "../../ufs/types.ts";
import type { Others } from "../ufs-load/block-loader.ts";
import type { CopyOptions } from "./replicate-task.ts";
import type { CompactOptions } from "./rewrite-task.ts";

type LoadTask = Extract<Task, { kind: "loadObjects" }>;

/**
 * Caches small UFS objects, each with one request. An object that fails is reported as not loaded,
 * and does not stop the others.
 */
export async function loadObjects(
  { taskId, objects, isPrefetch }: LoadTask,
  { blockStore, loader }: Pick<CopyOptions, "blockStore" | "loader">,
  signal: AbortSignal,
): Promise<TaskResult> {
  const load = async ({ inode, size, ufs }: LoadTask["objects"][number]) => {
    signal.throwIfAborted();
    const blockFile = { inode, writeId: ufs.writeId };
    if ((await blockStore.lookUp(blockFile)) !== undefined) return undefined;
    let attributes: ReadAttributes | undefined;
    const onAttributes = ({ mode, uid, gid, mtime }: ReadAttributes) => {
      attributes = { mode, uid, gid, mtime };
    };
    await loader.hold(
      { blockFile, blockIndex: 0, blockLength: size, offset: 0, length: size },
      { blockOffset: 0, onAttributes, ...ufs },
      { reason: isPrefetch === true ? "prefetch" : "load", signal },
    );
    const isStriped = blockStore.stripes.pagesOf(blockFile, 0).isWhole;
    return isStriped || blockStore.peek(blockFile) !== undefined ? { attributes } : undefined;
  };
  const outcomes = await pMap(objects, (object) => load(object).catch(() => undefined), {
    concurrency: bulkLoadConcurrency,
  });
  return { kind: "objectsLoaded", taskId, objects: outcomes };
}

/**
 * Caches stripes of a new object from the parts that it was uploaded from. Stops when the cache
 * declines one, or when the parts are gone: the object is not worth a download.
 */
export async function cacheJoined(
  { taskId, layout, ufs, stripes }: Extract<Task, { kind: "cacheJoined" }>,
  { loader, readRange }: Pick<CopyOptions, "loader"> & Pick<CompactOptions, "readRange">,
  signal: AbortSignal,
): Promise<TaskResult> {
  const { status, blockSizeBytes } = layout;
  const blockFile = { inode: status.inode, writeId: ufs.writeId };
  try {
    for (const { from, to } of stripes) {
      const chunks: Uint8Array[] = [];
      const length = to - from;
      for await (const chunk of readRange(layout, { offset: from, length }, signal))
        chunks.push(chunk);
      const bytes = Buffer.concat(chunks);
      const offset = from % blockSizeBytes;
      const blockOffset = from - offset;
      const blockLength = Math.min(blockSizeBytes, status.size - blockOffset);
      const others: Others = async function* (range) {
        yield bytes.subarray(range.offset - offset, range.offset - offset + range.length);
      };
      // Unlike a load, a prefetch ranks as used once, like other data that was written.
      await loader.hold(
        { blockFile, blockIndex: blockOffset / blockSizeBytes, blockLength, offset, length },
        { ...ufs, blockOffset },
        { reason: "prefetch", others, signal },
      );
    }
  } catch (error) {
    if (!hasCode(error, "NoSpace")) throw error;
  }
  return { kind: "copied", taskId };
}

/** Ranks cached data, except second copies, as if it had just been loaded. */
export async function refreshBlockFiles(
  { taskId, blockFiles }: Extract<Task, { kind: "refreshBlockFiles" }>,
  { blockStore }: Pick<CopyOptions, "blockStore">,
): Promise<TaskResult> {
  const { uses, stripes } = blockStore;
  for (const id of blockFiles) {
    const whole = blockStore.peek(id);
    if (whole?.isSecondCopy === false) uses.reloaded(whole);
    await stripes.forEachOf(id, (stripe) => {
      if (!stripe.isSecondCopy) uses.reloaded(stripe);
    });
  }
  return { kind: "copied", taskId };
}
