/** Selects and drops cached replicas. */
import type { WorkerId } from "../../lib/ids.ts";
import type { Inode } from "../state/core/model.ts";
import { isHolder } from "../state/core/block-file-queries.ts";
import type { PointReader } from "../metastore/types.ts";
import type { CacheLookup } from "../workers/cache-lookup.ts";
import { allOf, type CachedReplica, type CachePlan, storedObjectOf } from "./cache-plan.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import { isPersisted } from "../state/core/file-states.ts";

const silenceCheckMs = 200;

/** What is needed to find and place cached data. */
export interface Caches {
  readonly reader: PointReader;
  readonly lookup: Pick<CacheLookup, "find">;
  /** Returns a plan for the current workers. */
  readonly plan: () => CachePlan;
}

/**
 * Returns the replicas of a persisted file beyond `keep` of each stripe, except those that workers
 * must retain.
 */
export async function replicasToFree(
  { reader, lookup, plan }: Caches,
  inode: Inode,
  keep = 0,
): Promise<CachedReplica[]> {
  const object = isPersisted(inode) ? storedObjectOf(inode) : undefined;
  if (object === undefined) return [];
  const surplus = await plan().surplus(object, await lookup.find(allOf(object)), keep);
  return surplus.filter((replica) => !isHolder(reader, replica));
}

/** Asks workers to drop replicas and returns how many were dropped. */
export async function dropReplicas(
  dispatcher: TaskDispatcher,
  replicas: readonly CachedReplica[],
  signal: AbortSignal,
): Promise<number> {
  const byWorker = Map.groupBy(replicas, ({ worker }) => worker);
  const dropped = await Promise.all(
    [...byWorker].map(async ([worker, all]) => {
      const blockFiles = all.map(({ worker: _, ...blockFile }) => blockFile);
      const result = await dispatcher.run(
        { kind: "dropBlockFiles", blockFiles, includesDirty: false },
        { only: worker, urgent: true },
        signal,
      );
      return result.kind === "dropped" ? blockFiles.length : 0;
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
