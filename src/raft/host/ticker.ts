/**
 * Generates Raft ticks. Node runs timers before socket reads, so after a process pause an election
 * could start while heartbeats wait unread. A late tick therefore waits for socket reads, and a
 * pause of any length counts as one tick.
 *
 * Most ticks of an idle node only advance counters. Those are deferred: they get no timer, and are
 * collected when the process wakes for another reason.
 */
import type { Clock } from "../../lib/clock.ts";

export interface TickerOptions {
  readonly clock: Clock;
  readonly tickMs: number;
  /** Runs a callback after pending socket reads, like `setImmediate`. */
  readonly afterPoll: (callback: () => void) => void;
  /** Called for a tick that is not deferred. No other follows until `schedule` is called. */
  readonly onTick: () => void;
}

export class Ticker {
  readonly #options: TickerOptions;
  #cancel: (() => void) | undefined;
  /** When the next tick is due, deferred or not. */
  #dueMs: number;
  /** The number of ticks, from `#dueMs` on, that precede the timer's tick. */
  #deferredTicks = 0;
  /** Deferred ticks before `#dueMs` that have not been collected. */
  #elapsedTicks = 0;
  #state: "unscheduled" | "scheduled" | "polling" | "stopped" = "unscheduled";

  constructor(options: TickerOptions) {
    this.#options = options;
    this.#dueMs = options.clock.monotonicMs() + options.tickMs;
    this.schedule(0);
  }

  stop(): void {
    this.#state = "stopped";
    this.#cancel?.();
  }

  /** Returns the number of deferred ticks that have become due since the last call. */
  takeDeferred(): number {
    const { clock, tickMs } = this.#options;
    while (this.#deferredTicks > 0 && this.#dueMs <= clock.monotonicMs()) {
      this.#dueMs += tickMs;
      this.#deferredTicks--;
      this.#elapsedTicks++;
    }
    const ticks = this.#elapsedTicks;
    this.#elapsedTicks = 0;
    return ticks;
  }

  /** Defers the next `deferredTicks` ticks, and sets the timer for the one after them. */
  schedule(deferredTicks: number): void {
    const { clock, tickMs } = this.#options;
    if (this.#state === "scheduled") {
      if (deferredTicks === this.#deferredTicks) return;
      // Deferring overdue ticks would hide a pause, and catch up on it.
      if (deferredTicks > this.#deferredTicks && this.#dueMs <= clock.monotonicMs()) return;
      this.#cancel?.();
    } else if (this.#state !== "unscheduled") return;
    this.#state = "scheduled";
    this.#deferredTicks = deferredTicks;
    const atMs = this.#dueMs + deferredTicks * tickMs;
    this.#cancel = clock.after(Math.max(1, atMs - clock.monotonicMs()), () => this.#onTimer(atMs));
  }

  #onTimer(atMs: number): void {
    const { clock, tickMs, afterPoll } = this.#options;
    const lateMs = clock.monotonicMs() - atMs;
    this.#state = "polling";
    this.#elapsedTicks += this.#deferredTicks;
    this.#deferredTicks = 0;
    // Compensate for small timer drift, but do not catch up after a pause.
    this.#dueMs = atMs + (lateMs < tickMs ? tickMs : lateMs + tickMs);
    if (lateMs < tickMs) this.#tick();
    else afterPoll(() => this.#tick());
  }

  #tick(): void {
    if (this.#state === "stopped") return;
    this.#state = "unscheduled";
    this.#options.onTick();
  }
}
