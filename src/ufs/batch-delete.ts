/** Deletes many UFS files at once, with a separate result for each file. */
import { type Clock, systemClock } from "../lib/clock.ts";
import { toWeirError, hasCode } from "../lib/errors.ts";
import { requestConcurrency } from "./resilience/retries.ts";
import { cannot } from "./paths.ts";
import type { FileDeleteResult, FileToRemove, OperationControl, UnderFileSystem } from "./types.ts";

/** Errors that concern the connection or the caller, and therefore fail the whole batch. */
const batchErrorCodes = ["Unavailable", "DeadlineExceeded", "Cancelled"] as const;

const initialConcurrency = 4;
/** Far above the round trips to a distant server, and far below the timeout of a lookup. */
const slowDeleteMs = 2000;

/** Deletes the files individually, for a UFS that has no batch delete. */
export async function deleteEach(
  ufs: Pick<UnderFileSystem, "uri" | "delete">,
  files: readonly FileToRemove[],
  control: OperationControl,
): Promise<readonly FileDeleteResult[]> {
  return deleteConcurrently(files, control, ({ path, ...what }) =>
    deleteResultOf(
      ufs.delete(path, { of: "file", ...what, ...control }),
      cannot(ufs, "delete", path),
    ),
  );
}

/**
 * Calls `remove`, which must not reject, for each file, and returns the results in order. A fast
 * delete raises the concurrency by one, and a slow one lowers it. A mount's batches can have
 * hundreds of requests in flight, and lookups would time out behind them on a slow server.
 * @throws WeirError the first batch-wide error, once all files have been tried
 */
export async function deleteConcurrently<T>(
  files: readonly T[],
  control: Pick<OperationControl, "pace">,
  remove: (file: T) => Promise<FileDeleteResult>,
  clock: Pick<Clock, "monotonicMs"> = systemClock,
): Promise<readonly FileDeleteResult[]> {
  const results: Promise<FileDeleteResult>[] = [];
  const running = new Set<Promise<FileDeleteResult>>();
  let concurrency = initialConcurrency;
  for (const file of files) {
    while (running.size >= concurrency) await Promise.race(running);
    await control.pace?.();
    const startMs = clock.monotonicMs();
    const removal = remove(file).finally(() => {
      running.delete(removal);
      concurrency =
        clock.monotonicMs() - startMs > slowDeleteMs
          ? Math.max(concurrency - 1, 1)
          : Math.min(concurrency + 1, requestConcurrency.concurrency);
    });
    running.add(removal);
    results.push(removal);
  }
  return requireNoBatchError(await Promise.all(results));
}

export async function deleteResultOf(
  removal: Promise<FileDeleteResult>,
  operation: string,
): Promise<FileDeleteResult> {
  try {
    return await removal;
  } catch (thrown) {
    return { movedToUnlinkedPath: false, error: toWeirError(thrown, operation) };
  }
}

/** Returns the results of a finished batch. @throws WeirError the first batch-wide error */
export function requireNoBatchError(
  results: readonly FileDeleteResult[],
): readonly FileDeleteResult[] {
  for (const { error } of results) if (hasCode(error, ...batchErrorCodes)) throw error;
  return results;
}
