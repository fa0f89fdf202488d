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

  /** The budget starts with the first check in each event loop iteration. */
  get isSpent(): boolean {
    const nowMs = this.#clock.monotonicMs();
    if (this.#endMs === undefined) {
      this.#endMs = nowMs + this.#maxMs;
      setImmediate(() => (this.#endMs = undefined));
    }
    return nowMs >= this.#endMs;
  }

  /** Waits for a new budget, limiting work to a third of the time. Throws if `signal` aborts. */
  async rest(signal: AbortSignal): Promise<void> {
    signal.throwIfAborted();
    while (this.isSpent) {
      await sleepOn(this.#clock, 2 * this.#maxMs, signal);
      // An aborted sleep returns immediately, so this loop would otherwise spin forever.
      signal.throwIfAborted();
    }
  }
}
