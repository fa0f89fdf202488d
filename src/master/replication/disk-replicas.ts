/**
 * Keeps fsynced data on disk when it is compacted or replicated. The masters do not record fsyncs,
 * so any dirty replica on a worker with a disk tier is treated as fsynced.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { ToDisk } from "../../rpc/protocol/durability.ts";
import { inodeOf, isMemoryOnlyFile, workerOf } from "../state/core/queries.ts";
import { blockFileOf } from "../state/core/block-file-queries.ts";
import type { PointReader } from "../metastore/types.ts";

export function hasDiskTier(reader: PointReader, worker: WorkerId): boolean {
  return workerOf(reader, worker)?.tiers.some(({ medium }) => medium !== "MEM") === true;
}

/**
 * Decides whether a new replica of the block files `writeIds` must be stored on disk. Disk is
 * required if the data may be on disk now and none of the workers that keep their replicas
 * (`remaining`) has a disk tier. Returns undefined for a memory-only or deleted file.
 */
export function diskNeed(
  reader: PointReader,
  inode: InodeId,
  writeIds: readonly WriteId[],
  remaining: readonly WorkerId[] = [],
): ToDisk | undefined {
  const file = inodeOf(reader, inode);
  if (file === undefined || isMemoryOnlyFile(file)) return undefined;
  const hasDisk = (worker: WorkerId) => hasDiskTier(reader, worker);
  const mayBeOnDisk = writeIds.some((id) => blockFileOf(reader, inode, id)?.holders.some(hasDisk));
  return mayBeOnDisk && !remaining.some(hasDisk) ? "required" : "preferred";
}
