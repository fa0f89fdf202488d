/**
 * A bandwidth limit shared by several transfers. Each transfer reserves an interval of size / rate
 * seconds, and waits until the earlier transfers' intervals have passed.
 */
import type { Clock } from "../../lib/clock.ts";

export class RateLimiter {
  readonly #clock: Clock;
  #dueMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Reserves time for `bytes` and returns the milliseconds to wait before transferring them. */
  take(bytes: number, bytesPerSecond: number): number {
    const nowMs = this.#clock.monotonicMs();
    const beginMs = Math.max(nowMs, this.#dueMs);
    this.#dueMs = beginMs + (bytes / bytesPerSecond) * 1000;
    return beginMs - nowMs;
  }

  /** Milliseconds until the next transfer could start. */
  get restMs(): number {
    return Math.max(0, this.#dueMs - this.#clock.monotonicMs());
  }
}
