/** A clock for deadlines that counts only the time this process was running. */
import type { Clock } from "./clock.ts";

const tickMs = 500;

/**
 * A clock that does not advance while the process is suspended (SIGSTOP or system sleep). Retry
 * deadlines therefore leave a resumed process time to reconnect. It never runs backwards or faster
 * than the underlying clock.
 */
export class AwakeClock implements Clock {
  readonly #clock: Clock;
  #tickedMs: number;
  #pausedMs = 0;
  #latestMs = Number.NEGATIVE_INFINITY;
  #stopTicking: () => void = () => undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#tickedMs = clock.monotonicMs();
    this.#tick();
  }

  monotonicMs(): number {
    const nowMs = this.#clock.monotonicMs();
    // Also subtract a suspension that has just ended and that `#tick` has not yet recorded.
    this.#latestMs = Math.max(this.#latestMs, nowMs - this.#pausedMs - this.#lateMs(nowMs));
    return this.#latestMs;
  }

  wallMs(): number {
    return this.#clock.wallMs();
  }

  after(delayMs: number, callback: () => void, unref?: "unref"): () => void {
    return this.#clock.after(delayMs, callback, unref);
  }

  close(): void {
    this.#stopTicking();
  }

  #lateMs(nowMs: number): number {
    const lateMs = nowMs - this.#tickedMs - tickMs;
    // Ignore the small delays of a busy event loop.
    return lateMs > tickMs ? lateMs : 0;
  }

  #tick(): void {
    const nowMs = this.#clock.monotonicMs();
    this.#pausedMs += this.#lateMs(nowMs);
    this.#tickedMs = nowMs;
    this.#stopTicking = this.#clock.after(tickMs, () => this.#tick());
  }
}
