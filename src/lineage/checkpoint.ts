/**
 * Which outputs of recorded jobs go to a store next, after the Edge algorithm of Tachyon (Li et al. 2014, section 4.1): first what
 * soon nobody could make again, and what bounds the time that any recovery may take, then the leaves of the graph, then what many jobs read. What lies between, and is
 * read by few, goes there only when its room is needed: it can be made again within the bound.
 *
 * Why the bound holds: a job runs for the first time only when all behind it can be made again in half of the bound (`mayRun`), and
 * a recovery takes no longer than what is behind the job and the job itself. So what a job of less than half of the bound leaves is
 * within it at once. What a longer one leaves, or what is behind a stored file that was deleted, is the first to be stored.
 *
 * Invariants
 * 1. Pure: equal jobs make equal choices.
 * 2. When all that was chosen is stored, every recovery of outputs that could be stored is within the bound.
 */
import type { LineageId } from "../lib/ids.ts";
import {
  maxJobs,
  type Recovery,
  recoveryOf,
  recoveryTimeMs,
  type UnstoredJob,
  type UnstoredJobs,
} from "./recovery-time.ts";

/** Outputs are hot that more jobs than that read. */
const fewReaders = 2;
/** Places at which it is tried to cut what a recovery goes back through. */
const maxCuts = 16;
/** Jobs that are gone through to find the best of them, some milliseconds: of long recoveries fewer places are tried. */
const visitsPerCut = 10_000;
const fewestCuts = 4;
/** Most jobs of each kind that one survey chooses. */
const maxChosen = 1000;

export interface Bound {
  /** The longest that a recovery may take. */
  readonly maxMs: number;
  /** Jobs that run at once, from 1. */
  readonly slots: number;
}

/** How long the recovery of a job's outputs may take; of one that has yet to run, of what is behind it. */
function limitOf({ durationMs }: UnstoredJob, { maxMs }: Bound): number {
  return durationMs === undefined ? maxMs / 2 : maxMs;
}

/** Whether what a job makes will be within the bound, if it takes less than half of that. */
export function mayRun(jobs: UnstoredJobs, id: LineageId, bound: Bound): boolean {
  const job = jobs.get(id);
  if (job === undefined) return true;
  return recoveryTimeMs(recoveryOf(jobs, id), bound.slots) <= limitOf(job, bound);
}

interface Cut {
  readonly stored: readonly LineageId[];
  readonly bytes: number;
  /** What a recovery takes once these are stored. */
  readonly timeMs: number;
}

/**
 * The jobs whose outputs are to be stored, so that `of` can be made again within the bound: the fewest bytes with which half of it
 * is left for the jobs to come, of equal ones the oldest. Where no choice does that, the one that comes nearest.
 */
export function cheapestCut(
  jobs: UnstoredJobs,
  lineage: LineageId,
  { maxMs, slots }: Bound,
  isStored: (id: LineageId) => boolean = () => false,
): readonly LineageId[] {
  const job = jobs.get(lineage);
  if (job === undefined || isStored(lineage)) return [];
  const recovery = recoveryOf(jobs, lineage, isStored);
  const max = Math.min(maxCuts, Math.floor(visitsPerCut / recovery.visits));
  // Too long to be looked at: no place is known to be better than the first.
  if (max < fewestCuts) return [...nearestToUfs(jobs, lineage, isStored)];
  const cuts: Cut[] = [];
  const restMs = restsOf(recovery);
  const places = [...new Set(restMs.values())].sort((a, b) => a - b);
  const stride = Math.ceil(places.length / max);
  for (let at = 0; at < places.length; at += stride) {
    const stored = cutAt(recovery, restMs, places[at]!);
    const isThere = (id: LineageId) => stored.has(id) || isStored(id);
    const timeMs = recoveryTimeMs(recoveryOf(jobs, lineage, isThere), slots);
    let bytes = 0;
    for (const each of stored.values()) bytes += each.bytes;
    if (stored.size > 0) cuts.push({ stored: [...stored.keys()], bytes, timeMs });
  }
  for (const limitMs of [maxMs / 2, maxMs, Infinity]) {
    const within = cuts.filter(({ timeMs }) => timeMs <= limitMs);
    const cost = (cut: Cut) => (limitMs === Infinity ? cut.timeMs : cut.bytes);
    if (within.length === 0) continue;
    // The last of equal ones lies farthest back.
    return within.reduce((best, cut) => (cost(cut) <= cost(best) ? cut : best)).stored;
  }
  return [];
}

/**
 * The first jobs on all ways back from `of`, itself included, that can be stored: none where it will never take less time to have
 * again what is behind it.
 */
export function* nearestToUfs(
  jobs: UnstoredJobs,
  lineage: LineageId,
  isStored: (id: LineageId) => boolean = () => false,
): Iterable<LineageId> {
  const seen = new Set([lineage]);
  let visits = 0;
  for (const id of seen) {
    if (++visits > maxJobs) return;
    const job = isStored(id) ? undefined : jobs.get(id);
    if (job === undefined) continue;
    if (canStore(job)) yield id;
    else for (const parent of job.parents) seen.add(parent);
  }
}

/** Whether there is something to store, after which the job is needed no more. */
function canStore({ bytes, isStorable }: UnstoredJob): boolean {
  return bytes > 0 && isStorable;
}

/** By job of a recovery: how long it goes on at least after the job has ended. */
function restsOf({ jobs }: Recovery): ReadonlyMap<LineageId, number> {
  const restMs = new Map<LineageId, number>();
  for (const { job, ownMs } of jobs) {
    const ownRestMs = restMs.get(job.id) ?? 0;
    restMs.set(job.id, ownRestMs);
    for (const parent of job.parents) {
      restMs.set(parent, Math.max(restMs.get(parent) ?? 0, ownRestMs + ownMs));
    }
  }
  return restMs;
}

/** The first jobs on all ways back from the one that is recovered, at or before a place, that can be stored. */
function cutAt(
  { jobs }: Recovery,
  restMs: ReadonlyMap<LineageId, number>,
  placeMs: number,
): ReadonlyMap<LineageId, UnstoredJob> {
  const stored = new Map<LineageId, UnstoredJob>();
  const needed = new Set([jobs[0]?.job.id]);
  for (const { job } of jobs) {
    if (!needed.has(job.id)) continue;
    if (restMs.get(job.id)! >= placeMs && canStore(job)) stored.set(job.id, job);
    else for (const parent of job.parents) needed.add(parent);
  }
  return stored;
}

export interface EdgeOptions extends Bound {
  /** Its outputs are on their way to a store. */
  readonly isInTransit: (id: LineageId) => boolean;
  /** What the job reads will soon be gone: nobody could make them again. */
  readonly isUrgent: (id: LineageId) => boolean;
  /** Their room is needed, and they may be evicted only once a store has them. Absent: there is room for all. */
  readonly isInTheWay?: (id: LineageId) => boolean;
  /** They have been there for long enough that they may stay: what is soon deleted never goes to a store. */
  readonly isSettled: (id: LineageId) => boolean;
}

/** What a look at all jobs has found. */
export interface EdgeChoice {
  /** The outputs that take longest to be made again, of those that are there and in no store. */
  readonly longest: { readonly id: LineageId; readonly timeMs: number } | undefined;
  /** How many jobs have outputs that take longer than they may. */
  readonly beyondBound: number;
  /** Jobs whose outputs are to be stored: those that are urgent, for the bound, in the way, the leaves, then the hot ones; each kind from the oldest on. */
  readonly next: readonly LineageId[];
  /** How many of these, the first ones, are urgent, for the bound, or in the way. */
  readonly needed: number;
}

/** Looks at all jobs, a bounded number at a time; they may change meanwhile. */
export class EdgeSurvey {
  readonly #jobs: UnstoredJobs;
  readonly #options: EdgeOptions;
  readonly #rest: Iterator<UnstoredJob>;
  readonly #urgent: LineageId[] = [];
  readonly #forBound = new Set<LineageId>();
  readonly #inTheWay: LineageId[] = [];
  readonly #leaves: LineageId[] = [];
  readonly #hot: LineageId[] = [];
  /** Those that take longer than they may, each with its time. */
  readonly #beyond = new Map<LineageId, number>();
  #longest: EdgeChoice["longest"];
  #beyondBound = 0;

  constructor(jobs: UnstoredJobs, options: EdgeOptions) {
    this.#jobs = jobs;
    this.#options = options;
    this.#rest = jobs.values();
  }

  /** Goes on until about `visits` jobs were gone through, those behind others counted each time; undefined: there are more. */
  step(visits: number): EdgeChoice | undefined {
    for (let left = visits; left > 0; ) {
      const next = this.#rest.next();
      if (next.done === true) return this.#choice();
      left -= this.#look(next.value);
    }
    return undefined;
  }

  /** Answers how many jobs it went through. */
  #look(job: UnstoredJob): number {
    const { maxMs, isInTransit, isUrgent, isInTheWay, isSettled } = this.#options;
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
    if (job.bytes > 0 && isInTheWay?.(job.id) === true && this.#inTheWay.length < maxChosen) {
      this.#inTheWay.push(job.id);
    }
    if (job.bytes > 0 && isSettled(job.id)) {
      if (job.readers === 0 && this.#leaves.length < maxChosen) this.#leaves.push(job.id);
      if (job.readers > fewReaders && this.#hot.length < maxChosen) this.#hot.push(job.id);
    }
    return visits;
  }

  /** Behind one that takes too long it is not gone back again: then it is at least as long as that and its own time. */
  #timeOf(job: UnstoredJob): { readonly timeMs: number; readonly visits: number } {
    const behindMs = Math.max(0, ...job.parents.map((parent) => this.#beyond.get(parent) ?? 0));
    if (behindMs > 0) return { timeMs: behindMs + (job.durationMs ?? 0), visits: 1 };
    const recovery = recoveryOf(this.#jobs, job.id);
    return {
      timeMs: recoveryTimeMs(recovery, this.#options.slots),
      visits: recovery.visits,
    };
  }

  #choice(): EdgeChoice {
    const needed = new Set([...this.#urgent, ...this.#forBound, ...this.#inTheWay]);
    const next = [...new Set([...needed, ...this.#leaves, ...this.#hot])];
    return {
      ...{ longest: this.#longest, beyondBound: this.#beyondBound },
      ...{ next, needed: needed.size },
    };
  }
}
