/** Converts a failed run to the form that the CLI and the REST API share. */
import { type FailedRun, summaryOfFailure } from "../client/lineage/logs/failed-runs.ts";
import type { WithdrawnRun } from "../rpc/protocol/lineage/saved-files.ts";
import { pick } from "./fields.ts";
import { toApiPath } from "./paths.ts";
import type { FailedRunInfo, FailureList } from "./schemas/failed-runs.ts";

export function failedRunOf(run: FailedRun): FailedRunInfo {
  return summaryOfFailure(run, toApiPath);
}

export function failureListOf(list: { runs: readonly WithdrawnRun[]; more: boolean }): FailureList {
  const failures = list.runs.map((run) => ({
    job: run.lineage,
    ...pick(run, "name", "durationMs", "exitCode"),
    attempt: run.epoch,
    startedMs: run.startedWallMs,
    path: toApiPath(run.path),
    remainingJob: run.remaining,
  }));
  return { failures, truncated: list.more };
}
