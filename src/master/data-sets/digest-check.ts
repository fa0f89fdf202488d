/**
 * Checks loaded files against the digests of their repository. No worker has downloaded all stripes of a large
 * file, so one reads it from the others once all have loaded their shares.
 */
import type { WorkerId } from "../../lib/ids.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

type Slice = Pick<
  Extract<Task, { kind: "checkDigests" }>,
  "range" | "pattern" | "above" | "skipped" | "links"
>;

/** Drops the files that differ from all caches, and returns a failure for each. */
export async function checkDigests(
  run: TaskDispatcher["run"],
  workers: readonly WorkerId[],
  slice: Slice,
  signal: AbortSignal,
): Promise<{ code: string; detail: string }[]> {
  const operation = "Cannot check the files of a data set";
  const check = async (only: WorkerId, rank: number) => {
    const task = { ...slice, kind: "checkDigests", rank, workers: workers.length } as const;
    const result = await run(task, { only, urgent: false }, signal);
    if (result.kind !== "digestsChecked") throw failureOf(result, operation);
    return result.corrupt;
  };
  const blockFiles = (await Promise.all(workers.map(check))).flat();
  const drop = async (only: WorkerId) => {
    const task = { kind: "dropBlockFiles", blockFiles, includesDirty: false } as const;
    const result = await run(task, { only, urgent: false }, signal);
    if (result.kind !== "dropped") throw failureOf(result, operation);
  };
  if (blockFiles.length > 0) await Promise.all(workers.map(drop));
  return blockFiles.map(({ detail }) => ({ code: "Corrupt", detail }));
}
