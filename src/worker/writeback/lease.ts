/**
 * The lease that permits write-back. The leader reassigns an unresponsive worker's operations, so
 * the worker must stop changing the UFS before then.
 *
 * Invariant: the lease expires on the worker first, because the worker counts from when it sent a
 * heartbeat and the leader from when it received it.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";

export class WritebackLease {
  readonly #clock: Clock;
  readonly #onEnd: (error: WeirError) => void;
  #untilMs = 0;
  #cancelTimer: () => void = () => undefined;

  /** Calls `onEnd` each time the lease expires. */
  constructor(clock: Clock, onEnd: (error: WeirError) => void) {
    this.#clock = clock;
    this.#onEnd = onEnd;
  }

  /** Extends the lease to `sentMs + leaseMs`, or indefinitely if `leaseMs` is undefined. */
  extend(sentMs: number, leaseMs: number | undefined): void {
    this.#untilMs = leaseMs === undefined ? Infinity : Math.max(this.#untilMs, sentMs + leaseMs);
    this.#cancelTimer();
    if (this.#untilMs === Infinity) return;
    const leftMs = Math.max(0, this.#untilMs - this.#clock.monotonicMs());
    this.#cancelTimer = this.#clock.after(leftMs, () => this.#onEnd(ended()));
  }

  /** Invalidates the lease when the leader changes. */
  restart(): void {
    this.#untilMs = 0;
  }

  /**
   * Checks the lease against the clock, because the expiry timer can fire late after a pause.
   * @throws WeirError `Cancelled` if the lease has expired
   */
  check(): void {
    if (this.#clock.monotonicMs() >= this.#untilMs) throw ended();
  }

  close(): void {
    this.#cancelTimer();
  }
}

function ended(): WeirError {
  return new WeirError(
    "Cancelled",
    "This worker's permission to write to the UFS expired because no leader responded",
  );
}
