/**
 * Orders page reads after overlapping writes.
 *
 * The kernel copies written data into a cached page, unlocks it, and then sends WRITE. If an open
 * drops the page at that moment, the kernel rereads it and caches the result. Returning the old
 * data would make an appended line read as zeros (`fuse_fill_write_pages` in fs/fuse/file.c).
 *
 * Invariant: a read reflects all overlapping writes that arrived before its reply, unless more than
 * `maxRepeats` overtook it. At most one cached write can, as the next waits for the page.
 */
import type { InodeId } from "../lib/ids.ts";

const maxRepeats = 3;

/** Bytes [from, to) of a file. */
export interface FileRange {
  /** Identifies the file in the page cache: its inode, or its path under libfuse 2. */
  readonly file: InodeId | string;
  readonly from: number;
  readonly to: number;
}

interface Read {
  readonly range: FileRange;
  isOvertaken: boolean;
}

export class ReadOrder {
  /** Writes in flight on all files. Bounded by the number of blocked callers. */
  readonly #writes = new Map<Promise<unknown>, FileRange>();
  readonly #reads = new Set<Read>();

  /** Runs a write. Must be called as soon as the request arrives. */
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

  /** Runs a read, and repeats `work` if an overlapping write arrives in the meantime. */
  async read<T>(range: FileRange, work: () => Promise<T>): Promise<T> {
    const read: Read = { range, isOvertaken: false };
    this.#reads.add(read);
    try {
      for (let repeats = 0; ; repeats++) {
        read.isOvertaken = false;
        const earlier = this.#writesTo(range);
        // Wait for earlier overlapping writes. Ignore their errors, which their own callers
        // receive.
        if (earlier.length > 0) await Promise.allSettled(earlier);
        const result = await work();
        if (!(read.isOvertaken as boolean) || repeats === maxRepeats) return result;
      }
    } finally {
      this.#reads.delete(read);
    }
  }

  /** Returns whether an overlapping write is in flight. If not, a synchronous read is safe. */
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
