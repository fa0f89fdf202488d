/**
 * Turns a selection into jobs, and decides which job starts next. It reads no clock, so that a real
 * run and the forecast of `--list` share it.
 */
import type { Group } from "./groups.ts";
import { isOnCluster, type Selection } from "./selection.ts";
import { setUpSecondsOf, type Suite } from "./suites.ts";

/** Long enough to amortise the start of a process, and short enough to keep all cores busy. */
const batchSeconds = 30;
/** A file is started only if it would still end in time when it takes this much longer. */
const margin = 1.2;

/** The work of one process, or, for a suite that runs alone, of one process after the other. */
export interface Job {
  readonly name: string;
  readonly suite: Suite;
  readonly groups: readonly Group[];
  /** Why the run has it. */
  readonly reason: string;
  /** The expected duration, with the set-up that the job causes. */
  readonly seconds: number;
  /** The cores that it occupies. */
  readonly cores: number;
}

export interface Limits {
  readonly cores: number;
  readonly maxJobs: number;
  /** The time by which jobs other than the fixed ones must end. */
  readonly deadlineSeconds: number;
}

/** Returns the sum of the groups' durations. */
export function secondsOf(groups: readonly Group[]): number {
  return groups.reduce((sum, { seconds }) => sum + seconds, 0);
}

/**
 * Returns the cores that a file occupies. Short tests on a cluster spend a third of their time or
 * more waiting for timers and processes, so three such files share two cores. Longer tests often
 * move much data.
 */
export function coresOf(group: Group): number {
  return isOnCluster(group) && group.seconds <= 15 * group.count ? 0.65 : 1;
}

/** The jobs of one run. All times are in seconds from the same origin. */
export class Plan {
  readonly #selection: Selection;
  readonly #limits: Limits;
  /** The fixed jobs that have not started. */
  readonly #fixed: Job[];
  readonly #started = new Set<Group>();
  /** The core-seconds of the jobs that have started, by reason. */
  readonly #spent = new Map<string, number>();

  constructor(selection: Selection, limits: Limits) {
    this.#selection = selection;
    this.#limits = limits;
    // Jobs of one size go together, and the longest of them first, so that no core idles.
    this.#fixed = batchesOf([...selection.fixed.keys()])
      .map((batch) => this.#jobOf(batch, selection.fixed.get(batch[0]!)!))
      .sort((a, b) => a.cores - b.cores || b.seconds - a.seconds);
  }

  /**
   * Returns the job to start now. Returns undefined if the next one has to wait for the end of a
   * running one, or if none is left that fits.
   */
  take(nowSeconds: number, running: readonly Job[]): Job | undefined {
    const job = this.#fixed[0] ?? this.#nextOptional(nowSeconds);
    if (job === undefined) return undefined;
    const usedCores = running.reduce((sum, each) => sum + each.cores, 0);
    const { cores, maxJobs } = this.#limits;
    if (usedCores + job.cores > cores || running.length >= maxJobs) return undefined;
    this.#fixed.shift();
    for (const group of job.groups) this.#started.add(group);
    this.#spent.set(job.reason, this.#spentOn(job.reason) + job.seconds * job.cores);
    return job;
  }

  #nextOptional(nowSeconds: number): Job | undefined {
    const { changed, related, oldest } = this.#selection;
    const leftSeconds = this.#limits.deadlineSeconds - nowSeconds;
    const fits = ({ seconds }: Job) => seconds * margin <= leftSeconds;
    // A change to a widely used module is related to most files. If all those went first, the
    // oldest would start late or never, and a long one would no longer fit. So the two take turns.
    const queues =
      this.#spentOn("related") <= this.#spentOn("oldest")
        ? { changed, related, oldest }
        : { changed, oldest };
    for (const [reason, groups] of Object.entries(queues)) {
      const waiting = groups.filter((group) => !this.#started.has(group));
      const first = waiting.find((group) => fits(this.#jobOf([group], reason)));
      if (first === undefined) continue;
      let job = this.#jobOf([first], reason);
      if (first.suite.wrapper === undefined) return job;
      // Every job of such a suite pays for the set-up, so it takes the suite's other files along.
      for (const group of waiting.filter((each) => each.suite === first.suite && each !== first)) {
        const larger = this.#jobOf([...job.groups, group], reason);
        if (fits(larger)) job = larger;
      }
      return job;
    }
    return undefined;
  }

  #spentOn(reason: string): number {
    return this.#spent.get(reason) ?? 0;
  }

  #jobOf(groups: readonly Group[], reason: string): Job {
    const { name, suite } = groups[0]!;
    const isSetUp =
      suite.wrapper === undefined && this.#started.values().some((group) => group.suite === suite);
    return {
      name: groups.length > 1 ? `${name} to ${groups.at(-1)!.file}` : name,
      suite,
      groups,
      reason,
      seconds: secondsOf(groups) + (isSetUp ? 0 : setUpSecondsOf(suite)),
      cores: suite.runsAlone ? this.#limits.cores : coresOf(groups[0]!),
    };
  }
}

/** Returns the jobs that `plan` starts, and when, if each takes as long as expected. */
export function forecast(plan: Plan, fromSeconds: number): { job: Job; atSeconds: number }[] {
  const starts: { job: Job; atSeconds: number }[] = [];
  const ends = new Map<Job, number>();
  for (let atSeconds = fromSeconds; ;) {
    const job = plan.take(atSeconds, [...ends.keys()]);
    if (job !== undefined) {
      starts.push({ job, atSeconds });
      ends.set(job, atSeconds + job.seconds);
    } else if (ends.size === 0) {
      return starts;
    } else {
      const [first, endSeconds] = [...ends].reduce((a, b) => (b[1] < a[1] ? b : a));
      ends.delete(first);
      atSeconds = endSeconds;
    }
  }
}

function batchesOf(groups: readonly Group[]): Group[][] {
  const batches: Group[][] = [];
  for (const group of groups) {
    const { suite } = group;
    const last = batches.at(-1) ?? [];
    const canJoin = suite.sharesProcesses
      ? secondsOf([...last, group]) <= batchSeconds
      : suite.runsAlone;
    if (canJoin && last[0]?.suite === suite) last.push(group);
    else batches.push([group]);
  }
  return batches;
}
