/** A time budget per event loop iteration, so that background work cannot delay Raft heartbeats. */
import { type Clock, sleepOn } from "../../lib/clock.ts";

export class TimeSlice {
  readonly #clock: Clock;
  readonly #maxMs: number;
  #endMs: number | undefined;

  /** @param maxMs The budget. No new work starts in an iteration once it is spent. */
  constructor(clock: Clock, maxMs: number) {
    this.#clock = clock;
    this.#maxMs = maxMs;
  }

  /** Whether this iteration's time budget is used up. The first check starts the clock. */
  get isSpent(): boolean {
    const nowMs = this.#clock.monotonicMs();
    if (this.#endMs === undefined) {
      this.#endMs = nowMs + this.#maxMs;
      setImmediate(() => (this.#endMs = undefined));
    }
    return nowMs >= this.#endMs;
  }

  /** Sleeps for 2 × `maxMs` if the time budget is used up. Throws if `signal` aborts. */
  async rest(signal: AbortSignal): Promise<void> {
    signal.throwIfAborted();
    while (this.isSpent) {
      await sleepOn(this.#clock, 2 * this.#maxMs, signal);
      // An aborted sleep returns immediately, so this loop would otherwise spin forever.
      signal.throwIfAborted();
    }
  }
}
