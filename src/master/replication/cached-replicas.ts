/** Selects and drops cached replicas. */
import type { WorkerId } from "../../lib/ids.ts";
import type { Inode } from "../state/core/model.ts";
import { isKept } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Locations } from "../workers/locations.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import type { BlockFileName } from "../state/content/block-files.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import type { WorkerRegistry } from "../workers/registry.ts";

const silenceCheckMs = 200;

/** A clean, evictable replica of a block file on one worker. */
export interface CachedReplica extends BlockFileName {
  readonly worker: WorkerId;
}

/** Returns the replicas of a persisted file, except those that workers must retain. */
export function replicasToFree(
  reader: PointReader,
  locations: Locations,
  inode: Inode,
): CachedReplica[] {
  if (inode.kind !== "file" || inode.persistence !== "persisted") return [];
  return locations
    .blockFilesOf(inode.id)
    .map(({ worker, writeId }) => ({ worker, inode: inode.id, writeId }))
    .filter((replica) => !isKept(reader, replica));
}

/** Asks workers to drop replicas and returns how many were dropped. */
export async function dropReplicas(
  dispatcher: TaskDispatcher,
  locations: Locations,
  replicas: readonly CachedReplica[],
  signal: AbortSignal,
): Promise<number> {
  const byWorker = new Map<WorkerId, CachedReplica[]>();
  for (const replica of replicas) {
    const known = byWorker.get(replica.worker);
    if (known === undefined) byWorker.set(replica.worker, [replica]);
    else known.push(replica);
  }
  const dropped = await Promise.all(
    [...byWorker].map(async ([worker, all]) => {
      const blockFiles = all.map(({ inode, writeId }) => ({ inode, writeId }));
      const result = await dispatcher.run(
        { kind: "dropBlockFiles", blockFiles, kept: false },
        { only: worker, urgent: true },
        signal,
      );
      if (result.kind !== "dropped") return 0;
      // Record the removal without waiting for the worker's next block report.
      for (const { inode, writeId } of blockFiles) locations.remove(worker, inode, writeId);
      return blockFiles.length;
    }),
  );
  return dropped.reduce((sum, count) => sum + count, 0);
}

/**
 * Like `dropReplicas`, for a caller who is waiting. A silent worker keeps its replicas, which it
 * can evict at any time.
 */
export async function dropUnlessSilent(
  drop: (replicas: readonly CachedReplica[]) => Promise<number>,
  registry: Pick<WorkerRegistry, "silentMs">,
  replicas: readonly CachedReplica[],
): Promise<number> {
  const dropAt = async (worker: WorkerId) => {
    let dropping: Promise<number> | undefined;
    while (registry.silentMs(worker) <= silentAfterMs) {
      dropping ??= drop(replicas.filter((each) => each.worker === worker));
      const count = await waitAtMost(silenceCheckMs, dropping);
      if (count !== undefined) return count;
    }
    return 0;
  };
  const counts = await Promise.all([...new Set(replicas.map(({ worker }) => worker))].map(dropAt));
  return counts.reduce((sum, count) => sum + count, 0);
}
