/**
 * State shared by a simulated cluster: time, randomness, fault settings and counters.
 *
 * Everything runs as a timeline event. Code that resolves a promise calls `stir`, and the next
 * event waits until all continuations have run. This makes each seed deterministic.
 */
import type { Random } from "../../src/lib/clock.ts";
import type { Faults } from "./faults.ts";
import { Timeline } from "./timeline.ts";

export class World {
  readonly timeline = new Timeline();
  readonly random: Random;
  faults: Faults;
  /** Event counts by name. */
  readonly counts = new Map<string, number>();
  /** A hash of the whole history, equal for two runs of one seed. */
  digest = 0;
  /** An unexpected error reported through a promise or callback. */
  failure: Error | undefined;
  #isStirred = false;

  constructor(random: Random, faults: Faults) {
    this.random = random;
    this.faults = faults;
  }

  count(name: string, times = 1): void {
    this.counts.set(name, (this.counts.get(name) ?? 0) + times);
  }

  /** True once in `count` times, on average; never for an infinite one. */
  oneIn(count: number): boolean {
    return count !== Number.POSITIVE_INFINITY && this.random.below(count) === 0;
  }

  note(value: number): void {
    this.digest = (Math.imul(this.digest, 0x01000193) ^ value) >>> 0;
  }

  /** Notes that a promise was resolved, so that its continuations run before the next event. */
  stir(): void {
    this.#isStirred = true;
  }

  /** Runs pending promise continuations if there are any, otherwise the next event. */
  step(): Promise<void> | undefined {
    if (!this.#isStirred) this.timeline.step();
    if (!this.#isStirred) return undefined;
    this.#isStirred = false;
    return new Promise((resolve) => {
      setImmediate(resolve);
    });
  }
}
