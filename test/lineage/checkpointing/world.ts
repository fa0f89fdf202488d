/**
 * A simulated cluster for checkpoint policies. Jobs read each other's outputs, some outputs are
 * deleted, the UFS has limited throughput, and occasionally all workers are lost. Time advances in
 * seconds. The seed determines the run, so all policies see the same jobs.
 */
import assert from "node:assert/strict";
import type { LineageId } from "../../../src/lib/ids.ts";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import { EdgeSurvey, mayRun } from "../../../src/lineage/graph-algorithms/checkpoint.ts";
import {
  type Recovery,
  recoveryOf,
  recoveryTimeMs,
  type UnpersistedJob,
} from "../../../src/lineage/graph-algorithms/recovery-time.ts";

export const policies = ["edge", "all", "latest", "none"] as const;
/** `all`: every output, in creation order. `latest`: newest first. */
export type Policy = (typeof policies)[number];

export interface Figures {
  /**
   * Scheduled (not estimated) recomputation time of each unpersisted output at each loss of all
   * workers.
   */
  readonly recoveriesMs: number[];
  madeBytes: number;
  storedBytes: number;
  /** Seconds spent writing to the UFS. */
  busySeconds: number;
  seconds: number;
  /** When the last job had run. */
  doneAt: number;
}

interface SimulatedJob {
  readonly id: LineageId;
  readonly recordedAt: number;
  readonly lastsMs: number;
  readonly size: number;
  /** Seconds after the end of the job at which its output is deleted. */
  readonly livesFor: number;
  readonly parents: readonly LineageId[];
}

export interface WorldOptions {
  readonly seed: number;
  readonly policy: Policy;
  readonly maxMs: number;
  readonly jobs: number;
}

/** Minimum age before an output is persisted as a leaf or as hot. */
const settleSeconds = 30;
/** How long a deleted file's object stays readable: the default `master.retiredGraceMs`. */
const graceSeconds = 600;

/** Draws from `min` to `max`, with all magnitudes equally likely. */
function spread(random: Random, min: number, max: number): number {
  return Math.round(min * (max / min) ** (random.below(1000) / 1000));
}

interface Traits {
  readonly slots: number;
  readonly bytesPerSecond: number;
  readonly lossEvery: number;
  readonly jobs: readonly SimulatedJob[];
}

/** Draws job dependencies, durations, output sizes and machine parameters from the seed. */
function traitsOf({ seed, jobs: count, maxMs }: WorldOptions): Traits {
  // Consecutive seeds would start with similar values.
  const random = seededRandom(seed * 0x9e37_79b1);
  const slots = spread(random, 1, 16);
  const longestMs = spread(random, maxMs / 20, maxMs / 2);
  const deepest = spread(random, 1, 40);
  const roots = random.below(20);
  const temporary = random.below(80);
  const jobs: SimulatedJob[] = [];
  let recordedAt = 0;
  let bytes = 0;
  for (let id = 1; id <= count; id++) {
    const parents = new Set<LineageId>();
    const inputs = random.below(100) < roots ? 0 : 1 + random.below(3);
    for (let i = 0; i < inputs && id > 1; i++) {
      parents.add(Math.max(1, id - 1 - random.below(deepest)) as LineageId);
    }
    const size = spread(random, 2 ** 10, 2 ** 30);
    const lastsMs = spread(random, longestMs / 20, longestMs);
    const livesFor = random.below(100) < temporary ? spread(random, 10, 600) : Infinity;
    jobs.push({
      id: id as LineageId,
      parents: [...parents],
      recordedAt,
      lastsMs,
      size,
      livesFor,
    });
    bytes += size;
    recordedAt += random.below(2 * Math.ceil(lastsMs / 1000 / slots) + 1);
  }
  // From 2% to 200% of the jobs' output rate.
  const bytesPerSecond = Math.ceil(((spread(random, 2, 200) / 100) * bytes) / recordedAt);
  return { slots, bytesPerSecond, lossEvery: 5 + random.below(60), jobs };
}

/** Runs all jobs under one policy, then gives the UFS time to catch up. */
export function simulate(options: WorldOptions): Figures {
  const world = new World(traitsOf(options), options);
  while (world.figures === undefined) world.second();
  return world.figures;
}

class World {
  readonly #traits: Traits;
  readonly #policy: Policy;
  readonly #maxMs: number;
  /** Jobs whose output is unpersisted, or deleted but needed by other jobs. */
  readonly #unstored = new Map<LineageId, UnpersistedJob>();
  readonly #madeAt = new Map<LineageId, number>();
  readonly #endAt = new Map<LineageId, number>();
  readonly #readyAt = new Map<LineageId, number>();
  readonly #deleted = new Set<LineageId>();
  /** Outputs that were deleted, and whose objects are still there. */
  readonly #graceUntil = new Map<LineageId, number>();
  #waiting: readonly SimulatedJob[] = [];
  #recorded = 0;
  #storing: { readonly id: LineageId; leftBytes: number } | undefined;
  readonly #figures: Figures = {
    recoveriesMs: [],
    madeBytes: 0,
    storedBytes: 0,
    busySeconds: 0,
    seconds: 0,
    doneAt: 0,
  };

  constructor(traits: Traits, { policy, maxMs }: WorldOptions) {
    this.#traits = traits;
    this.#policy = policy;
    this.#maxMs = maxMs;
  }

  /** The results, available after all jobs have run plus another 20% of that time. */
  get figures(): Figures | undefined {
    const isDone = this.#madeAt.size === this.#traits.jobs.length;
    return isDone && this.#figures.seconds > 1.2 * this.#figures.doneAt ? this.#figures : undefined;
  }

  second(): void {
    this.#figures.seconds++;
    this.#record();
    this.#run();
    this.#deleteShortLived();
    this.#store();
    if (this.#figures.seconds % this.#traits.lossEvery === 0) this.#loseAll();
  }

  #change(id: LineageId, change: Partial<UnpersistedJob>): void {
    const before = this.#unstored.get(id);
    if (before !== undefined) this.#unstored.set(id, { ...before, ...change });
  }

  #record(): void {
    const { jobs } = this.#traits;
    for (let next = jobs[this.#recorded]; next !== undefined; next = jobs[this.#recorded]) {
      if (next.recordedAt > this.#figures.seconds) return;
      this.#recorded++;
      this.#waiting = [...this.#waiting, next];
      const { id, parents } = next;
      const unmade = { durationMs: undefined, bytes: 0, isStorable: true, readers: 0 };
      this.#unstored.set(id, { id, parents, ...unmade });
      for (const parent of parents) {
        this.#change(parent, { readers: (this.#unstored.get(parent)?.readers ?? 0) + 1 });
      }
    }
  }

  #run(): void {
    const now = this.#figures.seconds;
    for (const [id, endAt] of this.#endAt) {
      if (endAt > now) continue;
      const { lastsMs, size } = this.#traits.jobs[id - 1]!;
      this.#endAt.delete(id);
      this.#madeAt.set(id, now);
      this.#change(id, { durationMs: lastsMs, bytes: size });
      this.#figures.madeBytes += size;
      this.#figures.doneAt = now;
    }
    this.#waiting = this.#waiting.filter(({ id, parents, lastsMs }) => {
      const isReady = parents.every((parent) => this.#madeAt.has(parent));
      if (!isReady || this.#endAt.size >= this.#traits.slots || !this.#mayRun(id)) return true;
      this.#endAt.set(id, now + lastsMs / 1000);
      return false;
    });
  }

  /** A job waits a limited time for its ancestors to be persisted. */
  #mayRun(id: LineageId): boolean {
    const { seconds } = this.#figures;
    const readyAt = this.#readyAt.get(id) ?? seconds;
    this.#readyAt.set(id, readyAt);
    const bound = { maxMs: this.#maxMs, slots: this.#traits.slots };
    const isPatient = this.#policy === "edge" && (seconds - readyAt) * 1000 < 10 * this.#maxMs;
    return !isPatient || mayRun(this.#unstored, id, bound);
  }

  /**
   * Deletes outputs whose readers have all run. They stay in the graph even if they were persisted,
   * because they can now only be recomputed.
   */
  #deleteShortLived(): void {
    for (const [id, madeAt] of this.#madeAt) {
      const { parents, lastsMs: durationMs, livesFor } = this.#traits.jobs[id - 1]!;
      if (this.#deleted.has(id) || madeAt + livesFor > this.#figures.seconds) continue;
      const readers = this.#traits.jobs.filter((each) => each.parents.includes(id));
      if (!readers.every((each) => this.#madeAt.has(each.id))) continue;
      this.#deleted.add(id);
      if (!this.#unstored.has(id)) this.#graceUntil.set(id, this.#figures.seconds + graceSeconds);
      const deleted = { id, parents, durationMs, bytes: 0, isStorable: false };
      if (readers.length > 0) this.#unstored.set(id, { ...deleted, readers: readers.length });
      else this.#unstored.delete(id);
      if (this.#storing?.id === id) this.#storing = undefined;
    }
  }

  #store(): void {
    let left = this.#traits.bytesPerSecond;
    while (left > 0) {
      this.#storing ??= this.#choose();
      if (this.#storing === undefined) break;
      const bytes = Math.min(left, this.#storing.leftBytes);
      left -= bytes;
      this.#storing.leftBytes -= bytes;
      this.#figures.storedBytes += bytes;
      if (this.#storing.leftBytes > 0) break;
      this.#unstored.delete(this.#storing.id);
      this.#storing = undefined;
    }
    this.#figures.busySeconds += 1 - left / this.#traits.bytesPerSecond;
  }

  #choose(): { readonly id: LineageId; leftBytes: number } | undefined {
    const id = this.#choices[this.#policy]();
    return id === undefined ? undefined : { id, leftBytes: this.#unstored.get(id)!.bytes };
  }

  readonly #choices: Readonly<Record<Policy, () => LineageId | undefined>> = {
    none: () => undefined,
    all: () => this.#made()[0],
    latest: () => this.#made().at(-1),
    edge: () =>
      new EdgeSurvey(this.#unstored, {
        maxMs: this.#maxMs,
        slots: this.#traits.slots,
        isInTransit: () => false,
        isUrgent: () => false,
        isSettled: (id) => this.#madeAt.get(id)! + settleSeconds <= this.#figures.seconds,
      }).step(Infinity)!.next[0],
  };

  /** Returns the checkpoint candidates in creation order. */
  #made(): readonly LineageId[] {
    return [...this.#madeAt.keys()].filter((id) => (this.#unstored.get(id)?.bytes ?? 0) > 0);
  }

  /** Measures each output's recovery separately, as if a reader were waiting for it. */
  #loseAll(): void {
    const { slots } = this.#traits;
    const isInGrace = (id: LineageId) => (this.#graceUntil.get(id) ?? 0) > this.#figures.seconds;
    for (const { id, bytes } of this.#unstored.values()) {
      if (bytes === 0) continue;
      const recovery = recoveryOf(this.#unstored, id, isInGrace);
      const tookMs = scheduledMs(recovery, slots);
      assert(
        tookMs <= recoveryTimeMs(recovery, slots),
        "a recovery takes no longer than estimated",
      );
      this.#figures.recoveriesMs.push(tookMs);
    }
  }
}

/** Returns the makespan when each job starts as soon as it has its inputs and a free slot. */
export function scheduledMs({ jobs }: Recovery, slots: number): number {
  const endMs = new Map<LineageId, number>();
  const waiting = new Map(jobs.map(({ job, ownMs }) => [job.id, { job, ownMs }]));
  let running: readonly LineageId[] = [];
  for (let nowMs = 0; ; nowMs = Math.min(...running.map((id) => endMs.get(id)!))) {
    running = running.filter((id) => endMs.get(id)! > nowMs);
    for (const { job, ownMs } of [...waiting.values()].reverse()) {
      const isBlocked = job.parents.some((id) => waiting.has(id) || running.includes(id));
      if (isBlocked || running.length >= slots) continue;
      waiting.delete(job.id);
      endMs.set(job.id, nowMs + ownMs);
      running = [...running, job.id];
    }
    if (running.length === 0) return nowMs;
  }
}
