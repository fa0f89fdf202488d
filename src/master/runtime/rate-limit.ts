/** A limit of bandwidth that holds over all that asks here: what comes next begins when all before it had its time. */
import type { Clock } from "../../lib/clock.ts";

export class RateLimiter {
  readonly #clock: Clock;
  #dueMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Takes the time that so many bytes have; answers how long to wait before they may begin to move. */
  take(bytes: number, bytesPerSecond: number): number {
    const nowMs = this.#clock.monotonicMs();
    const beginMs = Math.max(nowMs, this.#dueMs);
    this.#dueMs = beginMs + (bytes / bytesPerSecond) * 1000;
    return beginMs - nowMs;
  }

  /** How long what was taken has still to go. */
  get restMs(): number {
    return Math.max(0, this.#dueMs - this.#clock.monotonicMs());
  }
}
