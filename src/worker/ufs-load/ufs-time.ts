/** Measures how long a fetch waits for the UFS, as opposed to its queue and to other workers. */
import { noteUfsWait } from "../../lib/waits.ts";

export class UfsTime {
  #pastMs = 0;
  /** Set while the UFS is being read. */
  #sinceMs: number | undefined;

  start(): void {
    this.#sinceMs = performance.now();
  }

  stop(): void {
    this.#pastMs = this.#totalMs;
    this.#sinceMs = undefined;
  }

  /** Adds the time for which another worker has waited for the UFS. */
  add(ms: number): void {
    this.#pastMs += ms;
  }

  /** Starts a wait of `request` for the fetch. The result ends it, and records the UFS's share. */
  observe(request: AbortSignal): () => void {
    const [startMs, beforeMs] = [performance.now(), this.#totalMs];
    return () => {
      const ms = this.#totalMs - beforeMs;
      if (ms > 0) noteUfsWait(request, Math.max(startMs, performance.now() - ms));
    };
  }

  get #totalMs(): number {
    return this.#pastMs + (this.#sinceMs === undefined ? 0 : performance.now() - this.#sinceMs);
  }
}
