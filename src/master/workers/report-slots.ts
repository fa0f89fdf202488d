/**
 * Admission control for full block reports. Block locations are kept only in memory, so a restarted
 * master needs a report of possibly millions of block files from every worker.
 *
 * Invariants
 * 1. At most `maxConcurrent` workers have permission to report (a slot). A slot expires after
 *    `silentMs` of silence, but the rest of that worker's report is still accepted.
 * 2. Slots are granted in the order of the first request.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";

/**
 * Maximum concurrent full reports. Each report page blocks the event loop for a few milliseconds.
 */
const maxConcurrent = 3;
/**
 * A worker that is silent for this long loses its permission to report, or its place in the queue.
 * Must exceed the duration of a heartbeat's long poll.
 */
const silentMs = 7000;

export class ReportSlots {
  readonly #clock: Clock;
  /** Workers that may send a full report now, with the monotonic time they were last heard from. */
  readonly #held = new Map<WorkerId, number>();
  /** Waiting workers in request order, with the monotonic time of their last request. */
  readonly #waiting = new Map<WorkerId, number>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * Returns whether the worker may send its full report now, and queues it otherwise. Idempotent.
   */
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

  /** Extends the worker's permission to report if more pages follow, and ends it otherwise. */
  heard(worker: WorkerId, { continues }: { readonly continues: boolean }): void {
    if (!continues) this.#held.delete(worker);
    else if (this.#held.has(worker)) this.#held.set(worker, this.#clock.monotonicMs());
    this.#waiting.delete(worker);
  }
}
