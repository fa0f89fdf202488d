/**
 * Enforces many deadlines with one timer, which is cheaper than a timer per call. Pending calls are
 * scanned only when the earliest deadline passes.
 */

/** Minimum interval between sweeps, so that nearby deadlines share one sweep. */
const sweepPauseMs = 5;

export class DeadlineSweep<T> {
  readonly #open: () => Iterable<T>;
  readonly #deadlineMs: (item: T) => number;
  readonly #onLate: (item: T) => void;
  #timer: NodeJS.Timeout | undefined;
  #armedForMs = Number.POSITIVE_INFINITY;

  /**
   * `open` lists the pending items, and `deadlineMs` uses the `performance.now` clock. `onLate` is
   * called within `sweepPauseMs` of an item's deadline and must remove it from `open`.
   */
  constructor(options: {
    open: () => Iterable<T>;
    deadlineMs: (item: T) => number;
    onLate: (item: T) => void;
  }) {
    this.#open = options.open;
    this.#deadlineMs = options.deadlineMs;
    this.#onLate = options.onLate;
  }

  /** Must be called with the deadline of each new item. */
  watch(deadlineMs: number): void {
    if (deadlineMs < this.#armedForMs) this.#arm(deadlineMs, performance.now());
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#armedForMs = Number.NEGATIVE_INFINITY;
  }

  #arm(deadlineMs: number, nowMs: number): void {
    clearTimeout(this.#timer);
    this.#armedForMs = deadlineMs;
    this.#timer = setTimeout(() => this.#sweep(), Math.max(1, Math.ceil(deadlineMs - nowMs)));
    // The pending calls already keep the process alive.
    this.#timer.unref();
  }

  #sweep(): void {
    const nowMs = performance.now();
    this.#armedForMs = Number.POSITIVE_INFINITY;
    let nextMs = Number.POSITIVE_INFINITY;
    const late: T[] = [];
    for (const item of this.#open()) {
      const deadlineMs = this.#deadlineMs(item);
      if (deadlineMs <= nowMs) late.push(item);
      else if (deadlineMs < nextMs) nextMs = deadlineMs;
    }
    if (nextMs < Number.POSITIVE_INFINITY) {
      this.#arm(Math.max(nextMs, nowMs + sweepPauseMs), nowMs);
    }
    for (const item of late) this.#onLate(item);
  }
}
