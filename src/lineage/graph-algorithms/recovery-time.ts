/**
 * Estimates the time to recompute unpersisted files from the past durations of their jobs.
 *
 * Recovery reruns a job and its ancestors back to persisted files. With greedy scheduling, that
 * takes at most the critical path plus the remaining work divided by `slots` (Graham 1966). The
 * bound holds for any graph shape, even if all the ancestors' outputs are lost at once.
 *
 * Invariants
 * 1. A job has a higher id than the producers of its inputs.
 * 2. `UnpersistedJobs` excludes jobs whose outputs are all persisted, since they never rerun.
 */
import type { LineageId } from "../../lib/ids.ts";

/** A recorded job with unpersisted outputs. */
export interface UnpersistedJob {
  readonly id: LineageId;
  /** Producers of the job's inputs, whether persisted or not. */
  readonly parents: readonly LineageId[];
  /** Duration of the last run. Undefined if the job never ran, which estimates treat as 0. */
  readonly durationMs: number | undefined;
  /** Total size of the existing outputs that can be persisted; 0 before the first run. */
  readonly bytes: number;
  /**
   * Whether persisting the outputs would ensure that this job never has to run again. False if an
   * output was deleted but is still needed to rerun other jobs.
   */
  readonly isStorable: boolean;
  /** Number of recorded jobs that read an output of this job, summed over its outputs. */
  readonly readers: number;
}

export type UnpersistedJobs = ReadonlyMap<LineageId, UnpersistedJob>;

/** The jobs that must run to recompute one job's outputs, including that job. */
export interface Recovery {
  /** Total duration of the jobs; Infinity if there are more than `maxJobs`. */
  readonly workMs: number;
  /** Duration of the critical path. */
  readonly chainMs: number;
  /** In descending id order, so consumers precede producers. */
  readonly jobs: readonly TimedJob[];
  /** Number of jobs visited to compute this result. */
  readonly visits: number;
}

export interface TimedJob {
  readonly job: UnpersistedJob;
  /** The job's duration including overhead, without its ancestors. */
  readonly ownMs: number;
}

/** Estimated time to dispatch a job and commit its outputs. */
const overheadMs = 100;
/** A recovery that needs more jobs than this is not analyzed, and counts as infinitely long. */
export const maxJobs = 10_000;

const nothing: Recovery = { workMs: 0, chainMs: 0, jobs: [], visits: 1 };
const endless: Recovery = { workMs: Infinity, chainMs: Infinity, jobs: [], visits: maxJobs };

/** Collects a job and its unpersisted ancestors, stopping at jobs for which `isStored` is true. */
export function recoveryOf(
  jobs: UnpersistedJobs,
  lineage: LineageId,
  isStored: (id: LineageId) => boolean = () => false,
): Recovery {
  const first = jobs.get(lineage);
  if (first === undefined || isStored(lineage)) return nothing;
  const found = new Map([[lineage, first]]);
  for (const { parents } of found.values()) {
    for (const parent of parents) {
      const job = found.has(parent) || isStored(parent) ? undefined : jobs.get(parent);
      if (job !== undefined) found.set(parent, job);
    }
    if (found.size > maxJobs) return endless;
  }
  /** The earliest finish time of each job, if any number of jobs could run in parallel. */
  const endMs = new Map<LineageId, number>();
  const timed: TimedJob[] = [];
  let workMs = 0;
  for (const job of [...found.values()].sort((a, b) => a.id - b.id)) {
    let startMs = 0;
    for (const parent of job.parents) startMs = Math.max(startMs, endMs.get(parent) ?? 0);
    const ownMs = job.durationMs === undefined ? 0 : job.durationMs + overheadMs;
    timed.push({ job, ownMs });
    endMs.set(job.id, startMs + ownMs);
    workMs += ownMs;
  }
  return { workMs, chainMs: endMs.get(lineage)!, jobs: timed.reverse(), visits: timed.length };
}

/** Returns an upper bound on the recovery time with `slots` (at least 1) concurrent jobs. */
export function recoveryTimeMs(
  { workMs, chainMs }: Pick<Recovery, "workMs" | "chainMs">,
  slots: number,
): number {
  return workMs === Infinity ? Infinity : Math.ceil(chainMs + (workMs - chainMs) / slots);
}
