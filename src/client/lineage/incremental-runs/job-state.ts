/** The one rule for the state that the CLI, the REST API and the dashboard show for a job. Pure. */
import type { JobStatus } from "../../../rpc/protocol/lineage/status.ts";

export type JobState = JobStatus["condition"] | "stale";

/**
 * Combines a job's live condition with the reasons why it must run. Activity, failures and lost
 * outputs say more than `stale`, and so does `recorded` for a job that has never run.
 */
export function jobStateOf(
  condition: JobStatus["condition"],
  reasons: readonly { readonly kind: string }[],
): JobState {
  const isIdle = ["cached", "persisted", "deleted", "recorded"].includes(condition);
  const isStale = reasons.length > 0 && reasons.every(({ kind }) => kind !== "new");
  return isIdle && isStale ? "stale" : condition;
}
