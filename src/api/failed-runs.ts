/** Converts a failed run to the form that the CLI and the REST API share. */
import { type FailedRun, summaryOfFailure } from "../client/lineage/logs/failed-runs.ts";
import { toApiPath } from "./paths.ts";
import type { FailedRunInfo } from "./schemas/failed-runs.ts";

export function failedRunOf(run: FailedRun): FailedRunInfo {
  return summaryOfFailure(run, toApiPath);
}
