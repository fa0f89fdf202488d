/**
 * Enforces many deadlines with one timer, which is cheaper than a timer per call. Pending calls are
 * scanned only when the earliest deadline passes.
 */

/** Minimum interval between sweeps, so that nearby deadlines share one sweep. */
const sweepPauseMs = 5;

interface SweepOptions<T> {
  /** Lists the pending items. */
  readonly open: () => Iterable<T>;
  /** Returns an item's deadline on the `performance.now` clock. */
  readonly deadlineMs: (item: T) => number;
  /** Called within `sweepPauseMs` of an item's deadline. Must remove the item from `open`. */
  readonly onLate: (item: T) => void;
}

export class DeadlineSweep<T> {
  readonly #options: SweepOptions<T>;
  #timer: NodeJS.Timeout | undefined;
  #armedForMs = Number.POSITIVE_INFINITY;

  constructor(options: SweepOptions<T>) {
    this.#options = options;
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
    // The timer need not keep the process alive, because any pending call already does.
    this.#timer.unref();
  }

  #sweep(): void {
    const nowMs = performance.now();
    this.#armedForMs = Number.POSITIVE_INFINITY;
    let nextMs = Number.POSITIVE_INFINITY;
    const late: T[] = [];
    for (const item of this.#options.open()) {
      const deadlineMs = this.#options.deadlineMs(item);
      if (deadlineMs <= nowMs) late.push(item);
      else if (deadlineMs < nextMs) nextMs = deadlineMs;
    }
    if (nextMs < Number.POSITIVE_INFINITY) {
      this.#arm(Math.max(nextMs, nowMs + sweepPauseMs), nowMs);
    }
    for (const item of late) this.#options.onLate(item);
  }
}
