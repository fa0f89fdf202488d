/** Measures how long a fetch waits for the UFS, as opposed to other workers and the tiers. */
import { noteServerWait } from "../../lib/waits.ts";

export class UfsTime {
  #pastMs = 0;
  /** Set while the UFS is being read. */
  #sinceMs: number | undefined;

  get totalMs(): number {
    return this.#pastMs + (this.#sinceMs === undefined ? 0 : performance.now() - this.#sinceMs);
  }

  start(): void {
    this.#sinceMs ??= performance.now();
  }

  stop(): void {
    this.#pastMs = this.totalMs;
    this.#sinceMs = undefined;
  }

  /** Adds the UFS's part of a wait for another worker or another fetch. */
  add(ms: number): void {
    this.#pastMs += ms;
  }

  /** Starts a wait of `request` for the fetch. The result ends it, and records the UFS's share. */
  observe(request: AbortSignal): () => void {
    const [startMs, beforeMs] = [performance.now(), this.totalMs];
    return () =>
      noteServerWait(
        request,
        "ufs",
        Math.min(this.totalMs - beforeMs, performance.now() - startMs),
      );
  }
}
