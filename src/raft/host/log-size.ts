/**
 * How many bytes of payload lie behind a place of the log, known at marks that are a step apart: enough to keep about so
 * many bytes, without a number for every entry.
 */
import type { Index } from "../types.ts";

/** Marks for what is to be kept: its weight is known to one part in so many. */
const marksKept = 16;

interface Mark {
  readonly index: Index;
  /** Of all entries up to this one. */
  readonly bytes: number;
}

export class LogWeight {
  readonly #dirtyBytes: number;
  /** In ascending order. */
  #marks: Mark[] = [];
  #bytes = 0;
  #markedBytes = 0;

  /** `dirtyBytes`: what is to stay behind `forgettable`. */
  constructor(dirtyBytes: number) {
    this.#dirtyBytes = dirtyBytes;
  }

  /** Takes the next entry of the log and its weight; those that may still be cut off are not to be told. */
  add(index: Index, bytes: number): void {
    this.#bytes += bytes;
    if (this.#bytes - this.#markedBytes < this.#dirtyBytes / marksKept) return;
    this.#markedBytes = this.#bytes;
    this.#marks.push({ index, bytes: this.#bytes });
  }

  /**
   * The highest marked index that is at most `limit` and has what is to be kept behind it; 0 when there is none. Marks below
   * are dropped.
   */
  forgettable(limit: number): number {
    let place = -1;
    for (const { index, bytes } of this.#marks) {
      if (index > limit || this.#bytes - bytes < this.#dirtyBytes) break;
      place++;
    }
    if (place < 0) return 0;
    if (place > 0) this.#marks = this.#marks.slice(place);
    return this.#marks[0]!.index;
  }
}
