/** Converts a failed run to the form that the CLI, the SDK and the REST API share. */
import type { FailedRun } from "../client/lineage/logs/failed-runs.ts";
import { toApiMessage, toApiPath } from "./paths.ts";
import type { FailedRunInfo } from "./schemas/failed-runs.ts";

export function failedRunOf(run: FailedRun): FailedRunInfo {
  const { error, exitCode, durationMs } = run.failure;
  return {
    job: run.lineage,
    name: run.name,
    attempt: run.epoch,
    startedMs: run.startedWallMs,
    durationMs,
    exitCode,
    error: toApiMessage(error),
    files: run.files.map(({ path, size, mode, target }) => ({
      path: toApiPath(path),
      size,
      mode,
      target: target && toApiPath(target),
    })),
    omittedFiles: run.omitted,
  };
}
