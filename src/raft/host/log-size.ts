/** Samples the log's cumulative size, so that compaction can retain roughly a given byte count. */
import type { Index } from "../types.ts";

/**
 * The log size is sampled this many times per `retainedBytes` of log. More samples are more
 * precise.
 */
const markCount = 16;

interface Mark {
  readonly index: Index;
  /** Total size of all entries up to `index`. */
  readonly bytes: number;
}

export class LogSize {
  readonly #retainedBytes: number;
  /** Samples of the log's cumulative size, in ascending index order. */
  #marks: Mark[] = [];
  #bytes = 0;
  #markedBytes = 0;

  /** `retainedBytes` is the amount of log that compaction must leave. */
  constructor(retainedBytes: number) {
    this.#retainedBytes = retainedBytes;
  }

  /** Records the size of the next entry, which must be committed. */
  add(index: Index, bytes: number): void {
    this.#bytes += bytes;
    if (this.#bytes - this.#markedBytes < this.#retainedBytes / markCount) return;
    this.#markedBytes = this.#bytes;
    this.#marks.push({ index, bytes: this.#bytes });
  }

  /**
   * Returns the highest sampled index up to `limit` that can be compacted, or 0. Drops older
   * samples.
   */
  compactableIndex(limit: number): number {
    let position = -1;
    for (const { index, bytes } of this.#marks) {
      if (index > limit || this.#bytes - bytes < this.#retainedBytes) break;
      position++;
    }
    if (position < 0) return 0;
    if (position > 0) this.#marks = this.#marks.slice(position);
    return this.#marks[0]!.index;
  }
}
