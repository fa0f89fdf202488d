/**
 * Which of several copies a client reads: the nearest, among equals the one that it asks for least now, and none that was
 * late or failed a moment ago while there are others. A copy that does not begin to answer in the time that copies lately
 * took is raced by another one.
 *
 * Invariants
 * 1. At most one read in `readsPerRace` is asked for twice, but for `maxSaved` at once: races cannot double an overload.
 */
import type { Replicas, ReplicaRead } from "../../blocks/hedged-read.ts";
import type { Clock, Random } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";

/** A second copy is asked when the first byte takes as many times what nineteen of twenty took. */
const attemptTimeout = 2;
const shortestTimeoutMs = 50;
const longestTimeoutMs = 2000;
/** While little is known. */
const firstTimeoutMs = 250;
const samplesPerLook = 16;
const maxSamples = 128;
/** How long who was late or failed is asked last. */
const avoidMs = 5000;
const readsPerRace = 25;
const maxSaved = 4;

export interface ReplicaChoiceOptions {
  readonly clock: Clock;
  readonly random: Random;
  /** How far away a worker is: lower is nearer. */
  readonly distance: (worker: WorkerId) => number;
  /** Whether a worker is known to be in trouble. */
  readonly distrusts: (worker: WorkerId) => boolean;
}

export class ReplicaChoice implements Replicas {
  readonly #options: ReplicaChoiceOptions;
  readonly #inFlight = new Map<WorkerId, number>();
  readonly #avoidedUntilMs = new Map<WorkerId, number>();
  /** Milliseconds to the first byte, the latest last. */
  readonly #samples: number[] = [];
  #sampled = 0;
  #attemptTimeoutMs = firstTimeoutMs;
  /** Reads that may be asked for twice. */
  #saved = maxSaved;

  constructor(options: ReplicaChoiceOptions) {
    this.#options = options;
  }

  /** Whether it was late or failed a moment ago. */
  avoids(worker: WorkerId): boolean {
    const { clock, distrusts } = this.#options;
    if (distrusts(worker)) return true;
    const untilMs = this.#avoidedUntilMs.get(worker);
    if (untilMs === undefined) return false;
    if (clock.monotonicMs() < untilMs) return true;
    this.#avoidedUntilMs.delete(worker);
    return false;
  }

  inOrder(workers: readonly WorkerId[]): readonly WorkerId[] {
    if (workers.length < 2) return workers;
    const { random, distance } = this.#options;
    return workers
      .map((worker) => ({
        worker,
        isAvoided: Number(this.avoids(worker)),
        distance: distance(worker),
        inFlight: this.#inFlight.get(worker) ?? 0,
        lot: random.below(2 ** 30),
      }))
      .sort(
        (a, b) =>
          a.isAvoided - b.isAvoided ||
          a.distance - b.distance ||
          a.inFlight - b.inFlight ||
          a.lot - b.lot,
      )
      .map(({ worker }) => worker);
  }

  begin(worker: WorkerId): ReplicaRead {
    const { clock } = this.#options;
    const beganMs = clock.monotonicMs();
    this.#saved = Math.min(maxSaved, this.#saved + 1 / readsPerRace);
    this.#inFlight.set(worker, (this.#inFlight.get(worker) ?? 0) + 1);
    return {
      answered: () => {
        this.#sample(clock.monotonicMs() - beganMs);
      },
      ended: (how) => {
        const others = this.#inFlight.get(worker)! - 1;
        if (others === 0) this.#inFlight.delete(worker);
        else this.#inFlight.set(worker, others);
        if (how === "done") return;
        // It would have taken longer still.
        if (how === "late") this.#sample(clock.monotonicMs() - beganMs);
        this.#avoidedUntilMs.set(worker, clock.monotonicMs() + avoidMs);
      },
    };
  }

  whenLate(onLate: () => void): () => void {
    return this.#options.clock.after(this.#attemptTimeoutMs, onLate);
  }

  takeSecond(): boolean {
    if (this.#saved < 1) return false;
    this.#saved -= 1;
    return true;
  }

  #sample(ms: number): void {
    this.#samples.push(ms);
    if (this.#samples.length > maxSamples) this.#samples.shift();
    if (++this.#sampled % samplesPerLook !== 0) return;
    const sorted = this.#samples.toSorted((a, b) => a - b);
    const max = sorted[Math.floor(sorted.length * 0.95)]!;
    this.#attemptTimeoutMs = Math.min(
      longestTimeoutMs,
      Math.max(shortestTimeoutMs, attemptTimeout * max),
    );
  }
}
