/**
 * Reads of the kernel's pages come behind the writes to them.
 *
 * The kernel copies what a program writes into a page that it has, unlocks the page, and then sends the write. Where the page is
 * dropped just then, by somebody's open, the kernel reads it anew, and keeps what it is answered for good: were that the bytes from
 * before the write, an appended line would be zeros to all who read it here. (fs/fuse/file.c, `fuse_fill_write_pages`)
 *
 * Invariant: a read is answered with the bytes of all writes to its range that came before that answer, unless more than
 * `maxRepeats` overtook it. By the kernel's pages one at most can: the next one waits for the page that is being read.
 */
import type { InodeId } from "../lib/ids.ts";

const maxRepeats = 3;

/** Bytes [from, to) of a file. */
export interface FileRange {
  /** By which the kernel knows it, and keeps its pages: through libfuse 2 by its path. */
  readonly file: InodeId | string;
  readonly from: number;
  readonly to: number;
}

interface Read {
  readonly range: FileRange;
  isOvertaken: boolean;
}

export class ReadOrder {
  /** Under way, of all files: as many as programs wait for. */
  readonly #writes = new Map<Promise<unknown>, FileRange>();
  readonly #reads = new Set<Read>();

  /** To be called as soon as the write has come. */
  async write<T>(range: FileRange, work: () => Promise<T>): Promise<T> {
    for (const read of this.#reads) read.isOvertaken ||= overlap(read.range, range);
    const writing = work();
    this.#writes.set(writing, range);
    try {
      return await writing;
    } finally {
      this.#writes.delete(writing);
    }
  }

  /** `work` may be done again; the last time counts. */
  async read<T>(range: FileRange, work: () => Promise<T>): Promise<T> {
    const read: Read = { range, isOvertaken: false };
    this.#reads.add(read);
    try {
      for (let repeats = 0; ; repeats++) {
        read.isOvertaken = false;
        const earlier = this.#writesTo(range);
        // What comes of them is their writers' to hear.
        if (earlier.length > 0) await Promise.allSettled(earlier);
        const result = await work();
        if (!(read.isOvertaken as boolean) || repeats === maxRepeats) return result;
      }
    } finally {
      this.#reads.delete(read);
    }
  }

  /** Whether a read has to wait. One that does not, and is answered in the same turn, need not come by `read`. */
  isWritten(range: FileRange): boolean {
    return this.#writesTo(range).length > 0;
  }

  #writesTo(range: FileRange): Promise<unknown>[] {
    const found: Promise<unknown>[] = [];
    for (const [writing, written] of this.#writes) if (overlap(written, range)) found.push(writing);
    return found;
  }
}

function overlap(a: FileRange, b: FileRange): boolean {
  return a.file === b.file && a.from < b.to && b.from < a.to;
}
