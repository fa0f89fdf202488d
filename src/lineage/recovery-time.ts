/**
 * How long it takes to make files again that are in no store, by the past durations of the recorded jobs behind them.
 *
 * A file that is lost needs its job to run, and first those jobs that make its inputs, back to what a store has. With `slots` for
 * jobs, and none of them idle while a job could run, this takes no longer than the longest chain and a `slots`-th of all the rest
 * (Graham 1966). So one number holds for a fan as well as for a chain, and for all files that are lost at once behind one job.
 *
 * Invariants
 * 1. A job has a higher id than those that make its inputs.
 * 2. Jobs whose outputs are all in their store are not among `UnstoredJobs`: nobody has to run them again.
 */
import type { LineageId } from "../lib/ids.ts";

/** A recorded job with outputs that are in no store. */
export interface UnstoredJob {
  readonly id: LineageId;
  /** Those that make its inputs, whether their outputs are in a store or not. */
  readonly parents: readonly LineageId[];
  /** What its last run took; undefined: it never ran, and counts for what is behind it alone. */
  readonly durationMs: number | undefined;
  /** Of its outputs that are there and could go to a store, together; 0 before it ran. */
  readonly bytes: number;
  /** Once all that can has gone to the store, nobody needs the job any more. False where others read an output that was deleted. */
  readonly isStorable: boolean;
  /** How many recorded jobs read its outputs, counted for each output. */
  readonly readers: number;
}

export type UnstoredJobs = ReadonlyMap<LineageId, UnstoredJob>;

/** What has to run to have the outputs of a job again, itself included. */
export interface Recovery {
  /** Of all jobs together; Infinity where there are more than `maxJobs`. */
  readonly workMs: number;
  /** Of the longest chain of jobs that wait for each other. */
  readonly chainMs: number;
  /** Descending: each before those that make its inputs. */
  readonly jobs: readonly TimedJob[];
  /** How many jobs were gone through to know it. */
  readonly visits: number;
}

export interface TimedJob {
  readonly job: UnstoredJob;
  /** What it takes by itself. */
  readonly ownMs: number;
}

/** What it takes beside its own time to hand a job to a worker and to commit what it made. */
const overheadMs = 100;
/** A recovery of more jobs than that counts as endless: looking at it would take too long. */
export const maxJobs = 10_000;

const nothing: Recovery = { workMs: 0, chainMs: 0, jobs: [], visits: 1 };
const endless: Recovery = { workMs: Infinity, chainMs: Infinity, jobs: [], visits: maxJobs };

/**
 * Of a job with all that `jobs` has of those behind it, but for what `isStored` says is in a store.
 */
export function recoveryOf(
  jobs: UnstoredJobs,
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
  /** When each ends, were there a slot for every job. */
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

/** The longest that a recovery takes on so many slots (at least 1), in milliseconds. */
export function recoveryTimeMs(
  { workMs, chainMs }: Pick<Recovery, "workMs" | "chainMs">,
  slots: number,
): number {
  return workMs === Infinity ? Infinity : Math.ceil(chainMs + (workMs - chainMs) / slots);
}
