/**
 * Chooses job outputs to checkpoint to the UFS, so that any lost output can be recomputed within a
 * time limit. Follows Tachyon's Edge algorithm (Li et al. 2014, section 4.1). The order is: outputs
 * about to become unrecoverable, those needed to meet the limit, leaves of the graph, then widely
 * read outputs. Others are persisted only to free space.
 *
 * That is the policy for lazy jobs. For eager jobs, spare bandwidth goes to all outputs, smallest
 * first, because a job may be less deterministic than its author believes.
 *
 * A new job starts only when its ancestors can be recomputed in half the limit (`mayRun`). If the
 * job itself takes less than the other half, its outputs meet the limit without a checkpoint.
 * Outputs of longer jobs, and ancestors of a deleted checkpoint, are persisted first.
 *
 * Long jobs, deleted checkpoints, lost workers or a long UFS outage can exceed the limit. Its price
 * is that jobs wait for a slow UFS. Persisting the oldest or the newest outputs first writes more,
 * and gives no bound.
 *
 * Invariants
 * 1. The same jobs always give the same choices.
 * 2. Once the chosen outputs are persisted, every output that can be persisted meets the limit.
 */
import type { LineageId } from "../../lib/ids.ts";
import {
  maxJobs,
  type Recovery,
  recoveryOf,
  recoveryTimeMs,
  type UnpersistedJob,
  type UnpersistedJobs,
} from "./recovery-time.ts";

/**
 * Outputs that more than this many jobs read count as hot, which makes them worth checkpointing.
 */
const fewReaders = 2;
/**
 * Maximum number of cuts to compare. A cut is a set of jobs whose outputs would be checkpointed.
 */
const maxCuts = 16;
/** Limit on the graph nodes visited while choosing which ancestors of a job to checkpoint. */
const visitsPerCut = 10_000;
const minCuts = 4;
/** Maximum number of jobs that one scan picks for each reason to checkpoint (urgent, hot, etc.). */
const maxChosen = 1000;

export interface Bound {
  /** Maximum recovery time. */
  readonly maxMs: number;
  /** Number of jobs that can run concurrently; at least 1. */
  readonly slots: number;
}

/**
 * Returns a job's recovery time limit. A job that has never run gets half of `maxMs` for its
 * ancestors, which leaves the other half for its own, still unknown, duration.
 */
function limitOf({ durationMs }: UnpersistedJob, { maxMs }: Bound): number {
  return durationMs === undefined ? maxMs / 2 : maxMs;
}

/**
 * Returns whether a job may start, which requires that its inputs could be recomputed within the
 * recovery time limit (`limitOf`).
 */
export function mayRun(jobs: UnpersistedJobs, id: LineageId, bound: Bound): boolean {
  const job = jobs.get(id);
  if (job === undefined) return true;
  return recoveryTimeMs(recoveryOf(jobs, id), bound.slots) <= limitOf(job, bound);
}

interface Cut {
  readonly stored: readonly LineageId[];
  readonly bytes: number;
  /** Recovery time once the outputs of the jobs in `stored` are persisted. */
  readonly timeMs: number;
}

/**
 * Returns the jobs to checkpoint so that `lineage` can be recomputed within `maxMs`. Picks the set
 * with the fewest bytes that achieves half of `maxMs`, which leaves time for later jobs. Falls back
 * to the smallest set that achieves `maxMs`, and then to the set with the fastest recovery.
 */
export function cheapestCut(
  jobs: UnpersistedJobs,
  lineage: LineageId,
  { maxMs, slots }: Bound,
  isStored: (id: LineageId) => boolean = () => false,
): readonly LineageId[] {
  const job = jobs.get(lineage);
  if (job === undefined || isStored(lineage)) return [];
  const recovery = recoveryOf(jobs, lineage, isStored);
  const max = Math.min(maxCuts, Math.floor(visitsPerCut / recovery.visits));
  // The graph is too large to compare alternative sets of jobs, so checkpoint the nearest jobs
  // whose outputs can be persisted.
  if (max < minCuts) return [...nearestPersistable(jobs, lineage, isStored)];
  const cuts: Cut[] = [];
  const remainingMs = remainingTimes(recovery);
  const deadlines = [...new Set(remainingMs.values())].sort((a, b) => a - b);
  const stride = Math.ceil(deadlines.length / max);
  for (let at = 0; at < deadlines.length; at += stride) {
    const stored = cutAt(recovery, remainingMs, deadlines[at]!);
    const isPresent = (id: LineageId) => stored.has(id) || isStored(id);
    const timeMs = recoveryTimeMs(recoveryOf(jobs, lineage, isPresent), slots);
    let bytes = 0;
    for (const each of stored.values()) bytes += each.bytes;
    if (stored.size > 0) cuts.push({ stored: [...stored.keys()], bytes, timeMs });
  }
  for (const limitMs of [maxMs / 2, maxMs, Infinity]) {
    const within = cuts.filter(({ timeMs }) => timeMs <= limitMs);
    const cost = (cut: Cut) => (limitMs === Infinity ? cut.timeMs : cut.bytes);
    if (within.length === 0) continue;
    // Among candidates of equal cost, prefer the last one, which checkpoints the oldest jobs.
    return within.reduce((best, cut) => (cost(cut) <= cost(best) ? cut : best)).stored;
  }
  return [];
}

/**
 * Yields the first persistable job on each path from `lineage` (inclusive) to its ancestors. Yields
 * nothing if no checkpoint would shorten the recovery.
 */
export function* nearestPersistable(
  jobs: UnpersistedJobs,
  lineage: LineageId,
  isStored: (id: LineageId) => boolean = () => false,
): Iterable<LineageId> {
  const seen = new Set([lineage]);
  let visits = 0;
  for (const id of seen) {
    if (++visits > maxJobs) return;
    const job = isStored(id) ? undefined : jobs.get(id);
    if (job === undefined) continue;
    if (canPersist(job)) yield id;
    else for (const parent of job.parents) seen.add(parent);
  }
}

/** Returns whether persisting the job's outputs would make rerunning it unnecessary. */
function canPersist({ bytes, isStorable }: UnpersistedJob): boolean {
  return bytes > 0 && isStorable;
}

/**
 * Returns, for each job in a recovery, how long the jobs downstream of it must still run after it
 * ends (the longest path).
 */
function remainingTimes({ jobs }: Recovery): ReadonlyMap<LineageId, number> {
  const remainingMs = new Map<LineageId, number>();
  for (const { job, ownMs } of jobs) {
    const ownRestMs = remainingMs.get(job.id) ?? 0;
    remainingMs.set(job.id, ownRestMs);
    for (const parent of job.parents) {
      remainingMs.set(parent, Math.max(remainingMs.get(parent) ?? 0, ownRestMs + ownMs));
    }
  }
  return remainingMs;
}

/**
 * Builds one candidate set of jobs to checkpoint. Walks from the target job towards its ancestors,
 * and on each path picks the first persistable job whose distance from the target, measured in
 * recomputation time, is at least `dueInMs`.
 */
function cutAt(
  { jobs }: Recovery,
  remainingMs: ReadonlyMap<LineageId, number>,
  dueInMs: number,
): ReadonlyMap<LineageId, UnpersistedJob> {
  const stored = new Map<LineageId, UnpersistedJob>();
  const needed = new Set([jobs[0]?.job.id]);
  for (const { job } of jobs) {
    if (!needed.has(job.id)) continue;
    if (remainingMs.get(job.id)! >= dueInMs && canPersist(job)) stored.set(job.id, job);
    else for (const parent of job.parents) needed.add(parent);
  }
  return stored;
}

export interface EdgeOptions extends Bound {
  /** Whether the job's outputs are already being persisted. */
  readonly isInTransit: (id: LineageId) => boolean;
  /** Whether the job's inputs will soon be gone, making its outputs unrecoverable. */
  readonly isUrgent: (id: LineageId) => boolean;
  /** Whether the outputs must be persisted so that they can be evicted. Default: false. */
  readonly blocksEviction?: (id: LineageId) => boolean;
  /** Whether the outputs are old enough to persist. This skips short-lived files. */
  readonly isSettled: (id: LineageId) => boolean;
  /** Whether to persist the settled outputs wherever they are in the graph. Default: false. */
  readonly isEager?: (id: LineageId) => boolean;
}

/** The jobs that an `EdgeSurvey` chose to checkpoint, and the recovery times that it found. */
export interface EdgeChoice {
  /** The job whose unpersisted outputs take longest to recompute. */
  readonly longest: { readonly id: LineageId; readonly timeMs: number } | undefined;
  /** Number of jobs whose recovery time exceeds the bound. */
  readonly beyondBound: number;
  /**
   * Jobs to checkpoint, by priority: those about to become unrecoverable, those needed to meet the
   * recovery time limit, those that block eviction, lazy jobs that are leaves or widely read, and
   * eager jobs by size.
   */
  readonly next: readonly LineageId[];
  /** The first `needed` jobs of `next` must be checkpointed. The others are optional. */
  readonly needed: number;
}

/**
 * Scans all jobs to choose which ones to checkpoint. The scan runs in small steps, and the jobs may
 * change between steps.
 */
export class EdgeSurvey {
  readonly #jobs: UnpersistedJobs;
  readonly #options: EdgeOptions;
  readonly #rest: Iterator<UnpersistedJob>;
  readonly #urgent: LineageId[] = [];
  readonly #forBound = new Set<LineageId>();
  readonly #blockingEviction: LineageId[] = [];
  readonly #leaves: LineageId[] = [];
  readonly #hot: LineageId[] = [];
  #eager: UnpersistedJob[] = [];
  /** Recovery times of the jobs that exceed the bound. */
  readonly #beyond = new Map<LineageId, number>();
  #longest: EdgeChoice["longest"];
  #beyondBound = 0;

  constructor(jobs: UnpersistedJobs, options: EdgeOptions) {
    this.#jobs = jobs;
    this.#options = options;
    this.#rest = jobs.values();
  }

  /**
   * Advances the scan by about `visits` job visits, including visits to ancestors. Returns the
   * result once the scan is complete, and undefined until then.
   */
  step(visits: number): EdgeChoice | undefined {
    for (let left = visits; left > 0;) {
      const next = this.#rest.next();
      if (next.done === true) return this.#choice();
      left -= this.#classify(next.value);
    }
    return undefined;
  }

  /**
   * Decides whether, and for which reason, to checkpoint one job. Returns the number of jobs
   * visited to decide that.
   */
  #classify(job: UnpersistedJob): number {
    const { maxMs, isInTransit, isUrgent, blocksEviction, isSettled } = this.#options;
    const { timeMs, visits: seen } = this.#timeOf(job);
    let visits = seen;
    const limitMs = limitOf(job, this.#options);
    if (timeMs > maxMs) this.#beyond.set(job.id, timeMs);
    if (job.bytes > 0) {
      if (timeMs > (this.#longest?.timeMs ?? -1)) this.#longest = { id: job.id, timeMs };
      if (timeMs > maxMs) this.#beyondBound++;
    }
    const isChosen = (id: LineageId) => isInTransit(id) || this.#forBound.has(id);
    if (isChosen(job.id)) return visits;
    if (job.bytes > 0 && isUrgent(job.id) && this.#urgent.length < maxChosen) {
      this.#urgent.push(job.id);
    }
    if (timeMs > limitMs && this.#forBound.size < maxChosen) {
      const left = recoveryOf(this.#jobs, job.id, isChosen);
      const isStillBeyond = recoveryTimeMs(left, this.#options.slots) > limitMs;
      const cut = isStillBeyond ? cheapestCut(this.#jobs, job.id, this.#options, isChosen) : [];
      visits += isStillBeyond ? left.visits + visitsPerCut : left.visits;
      for (const id of cut) this.#forBound.add(id);
    }
    if (
      job.bytes > 0 &&
      blocksEviction?.(job.id) === true &&
      this.#blockingEviction.length < maxChosen
    ) {
      this.#blockingEviction.push(job.id);
    }
    if (!isSettled(job.id)) return visits;
    if (this.#options.isEager?.(job.id) === true) {
      if (this.#eager.push(job) >= 2 * maxChosen) this.#eager = smallest(this.#eager);
    } else if (job.bytes > 0) {
      if (job.readers === 0 && this.#leaves.length < maxChosen) this.#leaves.push(job.id);
      if (job.readers > fewReaders && this.#hot.length < maxChosen) this.#hot.push(job.id);
    }
    return visits;
  }

  /**
   * Estimates a job's recovery time. If a parent already takes longer than `maxMs`, skips the graph
   * walk and returns a lower bound.
   */
  #timeOf(job: UnpersistedJob): { readonly timeMs: number; readonly visits: number } {
    const behindMs = Math.max(0, ...job.parents.map((parent) => this.#beyond.get(parent) ?? 0));
    if (behindMs > 0) return { timeMs: behindMs + (job.durationMs ?? 0), visits: 1 };
    const recovery = recoveryOf(this.#jobs, job.id);
    return {
      timeMs: recoveryTimeMs(recovery, this.#options.slots),
      visits: recovery.visits,
    };
  }

  #choice(): EdgeChoice {
    const needed = new Set([...this.#urgent, ...this.#forBound, ...this.#blockingEviction]);
    const eager = smallest(this.#eager).map(({ id }) => id);
    const next = [...new Set([...needed, ...this.#leaves, ...this.#hot, ...eager])];
    return {
      longest: this.#longest,
      beyondBound: this.#beyondBound,
      next,
      needed: needed.size,
    };
  }
}

function smallest(jobs: readonly UnpersistedJob[]): UnpersistedJob[] {
  return jobs.toSorted((a, b) => a.bytes - b.bytes || a.id - b.id).slice(0, maxChosen);
}
