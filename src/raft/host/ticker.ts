/**
 * Generates Raft ticks. Node runs timers before socket reads, so after a process pause an election
 * could start while heartbeats wait unread. A late tick therefore waits for socket reads, and a
 * pause of any length counts as one tick.
 */
import type { Clock } from "../../lib/clock.ts";

export interface TickerOptions {
  readonly clock: Clock;
  readonly tickMs: number;
  /** Runs a callback after pending socket reads, like `setImmediate`. */
  readonly afterPoll: (callback: () => void) => void;
  readonly onTick: () => void;
}

export class Ticker {
  readonly #options: TickerOptions;
  #cancel: (() => void) | undefined;
  #dueMs = 0;
  #isStopped = false;

  constructor(options: TickerOptions) {
    this.#options = options;
    this.#dueMs = options.clock.monotonicMs() + options.tickMs;
    this.#arm();
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancel?.();
  }

  #arm(): void {
    const { clock, tickMs } = this.#options;
    const nowMs = clock.monotonicMs();
    this.#cancel = clock.after(Math.max(1, this.#dueMs - nowMs), () => {
      const lateMs = clock.monotonicMs() - this.#dueMs;
      // Compensate for small timer drift, but do not catch up after a pause.
      this.#dueMs += lateMs < tickMs ? tickMs : lateMs + tickMs;
      if (lateMs < tickMs) this.#tick();
      else this.#options.afterPoll(() => this.#tick());
    });
  }

  #tick(): void {
    if (this.#isStopped) return;
    this.#arm();
    this.#options.onTick();
  }
}
