/** The tasks that load files in batches. */
import pMap from "p-map";
import { bulkLoadConcurrency } from "../../rpc/protocol/bulk-reads.ts";
import type { Task, TaskResult } from "../../rpc/protocol/tasks.ts";
import type { ReadAttributes } from "../../ufs/types.ts";
import type { CopyOptions } from "./replicate-task.ts";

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
  const striped: number[] = [];
  const load = async ({ inode, size, ufs }: LoadTask["objects"][number], index: number) => {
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
    if (blockStore.stripes.pagesOf(blockFile, 0).isWhole) striped.push(index);
    else if (blockStore.peek(blockFile) === undefined) return undefined;
    return { attributes };
  };
  const outcomes = await pMap(objects, (object, i) => load(object, i).catch(() => undefined), {
    concurrency: bulkLoadConcurrency,
  });
  return {
    kind: "objectsLoaded",
    taskId,
    objects: outcomes,
    ...(striped.length > 0 && { striped }),
  };
}

/** Ranks cached data as if it had just been loaded. */
export async function refreshBlockFiles(
  { taskId, blockFiles }: Extract<Task, { kind: "refreshBlockFiles" }>,
  { blockStore }: Pick<CopyOptions, "blockStore">,
): Promise<TaskResult> {
  const { uses, stripes } = blockStore;
  for (const id of blockFiles) {
    const whole = blockStore.peek(id);
    if (whole !== undefined) uses.reloaded(whole);
    await stripes.forEachOf(id, (stripe) => uses.reloaded(stripe));
  }
  return { kind: "copied", taskId };
}
