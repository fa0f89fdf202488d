/**
 * Admission control for full block reports. A master that lost its soft state needs a report of
 * possibly millions of block files from every worker, so only a few workers report at a time.
 *
 * Invariants
 * 1. At most `maxConcurrent` workers hold a slot. A slot expires after `silentMs` without a report,
 *    but later pages are still accepted.
 * 2. Slots are granted in the order of the first request.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";

/**
 * Maximum concurrent full reports. Each report page blocks the event loop for a few milliseconds.
 */
const maxConcurrent = 3;
/** A worker that is silent for this long loses its place. Must exceed the heartbeat long poll. */
const silentMs = 7000;

export class ReportSlots {
  readonly #clock: Clock;
  /** Slot holders, with the monotonic time of their last report. */
  readonly #held = new Map<WorkerId, number>();
  /** Waiting workers in request order, with the monotonic time of their last request. */
  readonly #waiting = new Map<WorkerId, number>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Requests a slot and returns whether the worker now holds one. Idempotent. */
  take(worker: WorkerId): boolean {
    const now = this.#clock.monotonicMs();
    for (const each of [this.#held, this.#waiting]) {
      for (const [other, heardMs] of each) if (now - heardMs > silentMs) each.delete(other);
    }
    if (!this.#held.has(worker)) {
      this.#waiting.set(worker, now);
      const next = [...this.#waiting.keys()].slice(0, maxConcurrent - this.#held.size);
      if (!next.includes(worker)) return false;
      this.#waiting.delete(worker);
    }
    this.#held.set(worker, now);
    return true;
  }

  /** Renews the worker's slot if its full report continues, and releases it otherwise. */
  heard(worker: WorkerId, { continues }: { readonly continues: boolean }): void {
    if (!continues) this.#held.delete(worker);
    else if (this.#held.has(worker)) this.#held.set(worker, this.#clock.monotonicMs());
    this.#waiting.delete(worker);
  }
}
