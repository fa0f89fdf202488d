/** Cached copies of files: which may go, and how they do. */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Inode } from "../state/core/model.ts";
import { isKept } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Locations } from "../workers/locations.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** A block file that a worker has without having to keep it. */
export interface Copy {
  readonly worker: WorkerId;
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

/** All copies of a file that its store has, but those that workers have to keep. */
export function replicasToFree(reader: PointReader, locations: Locations, inode: Inode): Copy[] {
  if (inode.kind !== "file" || inode.persistence !== "persisted") return [];
  return locations
    .blockFilesOf(inode.id)
    .map(({ worker, writeId }) => ({ worker, inode: inode.id, writeId }))
    .filter((copy) => !isKept(reader, copy));
}

/** Asks the workers to drop copies; resolves with the number of those that they have dropped. */
export async function dropReplicas(
  dispatcher: TaskDispatcher,
  locations: Locations,
  replicas: readonly Copy[],
  signal: AbortSignal,
): Promise<number> {
  const byWorker = new Map<WorkerId, Copy[]>();
  for (const copy of replicas) {
    const known = byWorker.get(copy.worker);
    if (known === undefined) byWorker.set(copy.worker, [copy]);
    else known.push(copy);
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
      // Known before the worker's next report says so.
      for (const { inode, writeId } of blockFiles) locations.remove(worker, inode, writeId);
      return blockFiles.length;
    }),
  );
  return dropped.reduce((sum, count) => sum + count, 0);
}
