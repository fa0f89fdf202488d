/**
 * Read-ahead buffers (windows) for one version of a file. Sequential readers get growing,
 * prefetched windows; random reads are only rounded to whole pages.
 *
 * Invariants
 * 1. Windows of one reader never overlap, and at most `windowsPerReader` exist.
 * 2. All readers share a memory budget. When it is exhausted, windows have the minimum size.
 * 3. A window is at most `growth` times the sequential run so far, or the page-aligned request.
 */
import { toWeirError, WeirError } from "../../lib/errors.ts";

/** Alignment of random reads. */
const pageBytes = 16 * 1024;
/** Size of a sequential read-ahead buffer once the client's read-ahead memory is used up. */
const smallestWindowBytes = 128 * 1024;
const largestWindowBytes = 4 * 1024 * 1024;
const growth = 4;
const windowsPerReader = 4;

/** Fetches [offset, offset + length) in order; ends after exactly `length` bytes or rejects. */
export type Fetch = (
  offset: number,
  length: number,
  signal: AbortSignal,
) => AsyncIterable<Uint8Array>;

/** Limits the total memory that a client uses for read-ahead, across all open files. */
export class ReadBudget {
  readonly #limitBytes: number;
  #usedBytes = 0;

  constructor(limitBytes = 128 * 1024 * 1024) {
    this.#limitBytes = limitBytes;
  }

  get usedBytes(): number {
    return this.#usedBytes;
  }

  /**
   * Returns the size to allocate for a read-ahead buffer: `requested`, or less if memory is low.
   */
  affordable(requested: number): number {
    const left = this.#limitBytes - this.#usedBytes;
    return Math.min(requested, Math.max(smallestWindowBytes, Math.floor(left / 8)));
  }

  take(bytes: number): void {
    this.#usedBytes += bytes;
  }

  giveBack(bytes: number): void {
    this.#usedBytes -= bytes;
  }
}

class Window {
  readonly start: number;
  readonly end: number;
  readonly #bytes: Buffer;
  readonly #abort = new AbortController();
  #filled = 0;
  #failure: WeirError | undefined;
  #settled = false;
  #waiters: (() => void)[] = [];
  /**
   * Number of reads waiting for this buffer's data. The buffer is not evicted while there are any.
   */
  readers = 0;

  constructor(start: number, end: number, fetch: Fetch, spare: Buffer | undefined) {
    this.start = start;
    this.end = end;
    this.#bytes = spare?.length === end - start ? spare : Buffer.allocUnsafeSlow(end - start);
    void this.#fill(fetch);
  }

  get failed(): boolean {
    return this.#failure !== undefined;
  }

  /** Fills `target` from file offset `position`, waiting until those bytes have been fetched. */
  async copy(target: Uint8Array, position: number): Promise<void> {
    const from = position - this.start;
    const to = from + target.length;
    this.readers++;
    try {
      while (this.#filled < to) {
        if (this.#failure !== undefined) throw this.#failure;
        await new Promise<void>((resolve) => this.#waiters.push(resolve));
      }
    } finally {
      this.readers--;
    }
    target.set(this.#bytes.subarray(from, to));
  }

  /** The buffer if it can be reused; undefined while a fetch or a read still uses it. */
  get idleBuffer(): Buffer | undefined {
    return this.#settled && this.readers === 0 ? this.#bytes : undefined;
  }

  drop(): void {
    if (!this.#settled) this.#abort.abort();
  }

  async #fill(fetch: Fetch): Promise<void> {
    const length = this.end - this.start;
    try {
      for await (const chunk of fetch(this.start, length, this.#abort.signal)) {
        this.#bytes.set(chunk, this.#filled);
        this.#filled += chunk.length;
        this.#wake();
      }
      if (this.#filled < length) {
        throw new WeirError(
          "Corrupt",
          `Cannot read ${length} bytes: the source ended after ${this.#filled}`,
        );
      }
    } catch (error) {
      this.#failure = this.#abort.signal.aborted
        ? new WeirError(
            "Stale",
            "Cannot continue reading: the reader switched to another version",
            {
              cause: error,
            },
          )
        : toWeirError(error, "Cannot read ahead");
    }
    this.#settled = true;
    this.#wake();
  }

  #wake(): void {
    for (const wake of this.#waiters.splice(0)) wake();
  }
}

export class ReadAhead {
  readonly #fetch: Fetch;
  readonly #budget: ReadBudget;
  /** The read-ahead buffers, least recently used first. */
  #windows: Window[] = [];
  readonly #run = new ReadRun();

  constructor(fetch: Fetch, budget: ReadBudget) {
    this.#fetch = fetch;
    this.#budget = budget;
  }

  /** Fills `target` from `offset`. Neither the read nor the prefetch may extend past `limit`. */
  async read(target: Uint8Array, offset: number, limit: number): Promise<void> {
    this.#run.note(offset, target.length);
    let done = 0;
    while (done < target.length) {
      const position = offset + done;
      const window = this.#windowAt(position, target.length - done, limit);
      const length = Math.min(target.length - done, window.end - position);
      // Start the copy before prefetching. That marks this buffer as in use, so the prefetch cannot
      // evict it.
      const copied = window.copy(target.subarray(done, done + length), position);
      if (this.#run.streak > 1 && position + length > (window.start + window.end) / 2) {
        if (window.end < limit && !this.#holds(window.end)) this.#windowAt(window.end, 1, limit);
      }
      await copied;
      done += length;
    }
  }

  /** Discards all read-ahead buffers. Reads that are waiting for them fail with `Stale`. */
  clear(): void {
    for (const window of this.#windows) this.#release(window);
    this.#windows = [];
    this.#run.break();
  }

  #holds(position: number): boolean {
    return this.#windows.some((window) => window.start <= position && position < window.end);
  }

  #windowAt(position: number, requested: number, limit: number): Window {
    const index = this.#windows.findIndex(
      (window) => window.start <= position && position < window.end,
    );
    const found = this.#windows[index];
    if (found !== undefined) {
      this.#windows.splice(index, 1);
      if (!found.failed) {
        this.#windows.push(found);
        return found;
      }
      this.#release(found);
    }
    const { start, end } = this.#rangeAt(position, requested, limit);
    // Reuse the memory of an evicted buffer. Such buffers are usually in V8's old generation, so
    // they would otherwise pile up until the next full garbage collection.
    let spare: Buffer | undefined;
    while (this.#windows.length >= windowsPerReader) {
      const idle = this.#windows.findIndex((each) => each.readers === 0);
      if (idle < 0) break;
      spare = this.#windows[idle]!.idleBuffer;
      this.#release(this.#windows[idle]!);
      this.#windows.splice(idle, 1);
    }
    this.#budget.take(end - start);
    const window = new Window(start, end, this.#fetch, spare);
    this.#windows.push(window);
    return window;
  }

  #rangeAt(position: number, requested: number, limit: number) {
    let start = position;
    let size: number;
    if (this.#run.streak === 0) {
      start = position - (position % pageBytes);
      size = Math.ceil((position + requested) / pageBytes) * pageBytes - start;
    } else {
      const grown = Math.min(growth * this.#run.bytes, largestWindowBytes);
      size = Math.max(requested, this.#budget.affordable(grown));
    }
    let end = Math.min(start + size, limit);
    for (const other of this.#windows) {
      if (other.start > position) end = Math.min(end, other.start);
      else if (other.end <= position) start = Math.max(start, other.end);
    }
    return { start, end };
  }

  #release(window: Window): void {
    window.drop();
    this.#budget.giveBack(window.end - window.start);
  }
}

/**
 * The kernel may deliver sequential reads out of order. A read still counts as sequential if its
 * distance from the expected offset is at most `jitterReads` times its length, up to `jitterBytes`.
 */
const jitterReads = 16;
const jitterBytes = 2 * 1024 * 1024;

/** Detects sequential access from read offsets. */
export class ReadRun {
  /** Consecutive sequential reads. A first read at the start of the file counts as one. */
  streak = 0;
  /** Total bytes in the current series of sequential reads, including its first read. */
  bytes = 0;
  /** Where the next read of a sequential reader starts. */
  #expected = 0;

  note(offset: number, length: number): void {
    const jitter = Math.min(jitterReads * length, jitterBytes);
    const sequential = Math.abs(offset - this.#expected) <= jitter;
    this.streak = sequential ? this.streak + 1 : 0;
    this.bytes = length + (sequential ? this.bytes : 0);
    const end = offset + length;
    this.#expected = sequential ? Math.max(this.#expected, end) : end;
  }

  break(): void {
    this.streak = 0;
    this.bytes = 0;
  }
}
