/** The leader's bookkeeping of queued and running jobs, and of the jobs that they wait for. */
import type { ErrorCode, WeirError } from "../../lib/errors.ts";
import type { LineageId } from "../../lib/ids.ts";

/**
 * The outcome of a run. `inputsGone`: an input was lost and must be rebuilt first. `interrupted`:
 * attempts were interrupted through no fault of the job. `noWorker`: no worker accepted the job.
 */
export type RunResult = "done" | "inputsGone" | "interrupted" | "noWorker";

/**
 * One execution of a recorded job, including all retries and the wait for the jobs that produce its
 * inputs (`parents`).
 */
export interface JobRun {
  readonly lineage: LineageId;
  readonly ended: Promise<RunResult>;
  result: RunResult | undefined;
  readonly parents: readonly JobRun[];
  /** Whether a reader is waiting for the outputs. */
  isRead: boolean;
  /** The error that interrupted the last attempt through no fault of the job. */
  interruption: WeirError | undefined;
  /** Why no attempt is running, if none is. Continues "The job waits for". */
  waitsFor: string;
}

/** Errors that may clear with time or on another worker. Others are reported to the caller. */
export const transientCodes: readonly ErrorCode[] = [
  ...(["Unavailable", "Cancelled", "DeadlineExceeded", "Busy"] as const),
  // These codes mean that the worker no longer knows the job, or that an input changed or moved
  // after its location was looked up.
  ...(["NotFound", "Stale", "Corrupt", "Lost"] as const),
];

/** Returns a non-transient worker error that ended one of these runs, if any. */
export function persistentErrorOf(runs: Iterable<JobRun>): WeirError | undefined {
  for (const { result, interruption } of runs) {
    if (result !== "interrupted" || interruption === undefined) continue;
    if (!transientCodes.includes(interruption.code)) return interruption;
  }
  return undefined;
}

/** Records that a reader is waiting for this job, and thus for all the jobs that it depends on. */
export function markRead(run: JobRun): void {
  const open = [run];
  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    if (next.isRead) continue;
    next.isRead = true;
    open.push(...next.parents);
  }
}

/** Adds runs and all their ancestors to a set. */
export function addWithParents(to: Set<JobRun>, runs: readonly JobRun[]): void {
  const open = [...runs];
  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    if (to.has(next)) continue;
    to.add(next);
    open.push(...next.parents);
  }
}

/** Describes how many jobs a run is waiting for, and the latest interruption. */
export function progressOf(run: JobRun | undefined): string {
  const all = new Set<JobRun>();
  addWithParents(all, run === undefined ? [] : [run]);
  const left = [...all].filter(({ result }) => result !== "done").length;
  if (left === 0) return "its jobs are being planned";
  const progress = `${left} ${left === 1 ? "job has" : "jobs have"} yet to finish`;
  const interruption = [...all].findLast((each) => each.interruption !== undefined)?.interruption;
  if (interruption === undefined) return progress;
  return `${progress}, after one was interrupted: ${interruption.message}`;
}
