/** Sums the time during which at least one of several concurrent waits was going on. */

/** A wait that spans more separate waits than this misses the gaps between the earlier ones. */
const maxSpans = 1024;

export class WaitedTime {
  totalMs = 0;
  /** Disjoint, and in order. */
  readonly #spans: { readonly startMs: number; readonly endMs: number }[] = [];
  /** The end of the spans that have been forgotten. */
  #floorMs = Number.NEGATIVE_INFINITY;

  /** Adds a wait. None may end before an earlier one. */
  add(fromMs: number, endMs: number): void {
    const spans = this.#spans;
    let startMs = Math.max(fromMs, this.#floorMs);
    for (
      let last = spans.at(-1);
      last !== undefined && last.endMs >= startMs;
      last = spans.at(-1)
    ) {
      spans.pop();
      this.totalMs -= last.endMs - last.startMs;
      startMs = Math.min(startMs, last.startMs);
    }
    this.totalMs += endMs - startMs;
    if (spans.push({ startMs, endMs }) > maxSpans)
      this.#floorMs = spans.splice(0, maxSpans / 2).at(-1)!.endMs;
  }

  /** Runs `work`, and adds its duration. */
  async measure<T>(work: () => Promise<T>): Promise<T> {
    const startMs = performance.now();
    try {
      return await work();
    } finally {
      this.add(startMs, performance.now());
    }
  }
}
