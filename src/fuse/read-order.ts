/**
 * Makes reads wait for overlapping writes, so that the kernel never caches stale data.
 *
 * The kernel copies written data into a cached page, unlocks it, and only then sends WRITE
 * (`fuse_fill_write_pages` in fs/fuse/file.c). If an open(2) invalidates the page in between, the
 * kernel reads it again. Answering with the old data would make appended bytes read as zeros.
 *
 * Invariant: a read is repeated, up to `maxRepeats` times, if an overlapping write arrives before
 * its reply. One repeat is enough for buffered writes, because further ones wait for the page lock.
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
    return this.#writes.size > 0 && this.#writesTo(range).length > 0;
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
