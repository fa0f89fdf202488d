/**
 * The state of read-ahead: streams of reads, and the parts that were fetched for them. No operation
 * visits all parts, because a window can have hundreds.
 */
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { recycle } from "../../lib/memory/buffer-pool.ts";
import type { ReadRange } from "../file-system.ts";
import type { ReadBudget } from "./read-budget.ts";
import { WindowSize } from "./window-size.ts";

/** The kernel may deliver sequential reads out of order, by up to this distance. */
export const jitterBytes = 2 * 1024 * 1024;
/** Each read searches all streams of its table. */
const maxHandlesPerTable = 16;

const cancelled = new WeirError("Cancelled", "The data that was read ahead is no longer wanted");

/** Receives a view that is valid until it returns, unless it calls `retain`. */
export type ChunkTaker = (chunk: Uint8Array) => void;

export type Chunks = AsyncIterable<Uint8Array> | readonly Uint8Array[];

export class Part {
  readonly stream: Stream;
  readonly start: number;
  readonly end: number;
  readonly abort = new AbortController();
  /** Number of reads that are waiting for this part. */
  readers = 0;
  takenBytes = 0;
  readonly #chunks: Uint8Array[] = [];
  #filled = 0;
  #isReleased = false;
  #outcome: "done" | WeirError | undefined;
  readonly #waiters: (() => void)[] = [];

  constructor(stream: Stream, start: number, end: number) {
    this.stream = stream;
    this.start = start;
    this.end = end;
  }

  /** Receives the part, and returns whether it now holds its bytes. Never rejects. */
  async fill(chunks: Chunks): Promise<boolean> {
    try {
      for await (const chunk of chunks) {
        this.#chunks.push(chunk);
        this.#filled += chunk.length;
        if (this.#isReleased) this.release();
        this.#wake();
      }
      this.#outcome = "done";
    } catch (cause) {
      const { aborted } = this.abort.signal;
      this.#outcome = aborted ? switched(cause) : toWeirError(cause, "Cannot read ahead");
    }
    this.#wake();
    return this.#filled === this.end - this.start;
  }

  /** Passes a range of the file to `take`, in order, unless the source yielded no bytes. */
  async read({ offset, length }: ReadRange, take: ChunkTaker): Promise<void> {
    const from = offset - this.start;
    const to = from + length;
    this.readers++;
    while (this.#filled < to && this.#outcome === undefined) {
      this.stream.onWait(length, 1);
      await new Promise<void>((resolve) => this.#waiters.push(resolve));
      this.stream.onWait(length, -1);
    }
    this.readers--;
    const isFilled = this.#filled >= to;
    let at = 0;
    for (const chunk of isFilled ? this.#chunks : []) {
      if (at < to && at + chunk.length > from)
        take(chunk.subarray(Math.max(0, from - at), to - at));
      at += chunk.length;
    }
    if (isFilled) this.takenBytes += length;
    if (this.#isReleased) this.release();
    if (!isFilled && this.#outcome instanceof WeirError) throw this.#outcome;
  }

  /** Gives up the bytes, as soon as no read is waiting for them. */
  release(): void {
    this.#isReleased = true;
    if (this.readers > 0) return;
    for (const chunk of this.#chunks.splice(0)) recycle(chunk);
    this.#filled = Number.NEGATIVE_INFINITY;
  }

  #wake(): void {
    for (const wake of this.#waiters.splice(0)) wake();
  }
}

/** The streams of the handles that read one version of a file together. */
export class StreamTable {
  /** Least recently read first. */
  readonly streams = new Set<Stream>();
  /** The parts of all streams, sorted by offset. */
  readonly parts: Part[] = [];
  handles = 0;
  /** The reads that are waiting for parts. */
  readonly waiting = { reads: 0, bytes: 0 };
  /** The most that have been waiting when another read began. Threads reorder reads by that much. */
  readonly concurrent = { reads: 0, bytes: 0 };

  get isFull(): boolean {
    return this.handles >= maxHandlesPerTable;
  }

  /** Returns the start of the next long stream, as where the slice of another thread begins. */
  nextRunAfter(position: number): number {
    let next = Number.POSITIVE_INFINITY;
    for (const { start, bytes } of this.streams)
      if (start >= position && start < next && bytes > 2 * jitterBytes) next = start;
    return next;
  }

  /** Returns the index of the part that contains `position`, or else of the next one. */
  indexAt(position: number): number {
    return bisect(this.parts.length, (index) => this.parts[index]!.end <= position);
  }

  partAt(position: number): Part | undefined {
    const part = this.parts[this.indexAt(position)];
    return part !== undefined && part.start <= position ? part : undefined;
  }
}

/** A series of reads that follow each other, and the parts that were fetched for it. */
export class Stream {
  /** The reads lie in [start, end), and total `bytes`. */
  start: number;
  end: number;
  bytes = 0;
  /** Where the next part starts. */
  next = 0;
  /** Where the next load starts, if that is beyond `next`. Infinity once a load has failed. */
  nextLoad = 0;
  heldBytes = 0;
  /** Whether the mount's statistics have counted this stream as a request. */
  isCounted = false;
  /** The value of `ReadBudget.readBytes` after the last read. */
  readAt = 0;
  /** Oldest first. */
  readonly parts = new Set<Part>();
  readonly table: StreamTable;
  readonly window: WindowSize;
  /** The handle that made the last read. */
  user: object | undefined;
  readonly #budget: ReadBudget;

  constructor(offset: number, table: StreamTable, budget: ReadBudget) {
    this.table = table;
    this.start = this.end = offset;
    this.window = new WindowSize(budget);
    this.#budget = budget;
  }

  /** Records a read. Returns the length of the run before it, or 0 if much of that was skipped. */
  note(offset: number, length: number): number {
    const skipped = this.end - this.start - this.bytes;
    // Threads that lag behind may yet read what seems skipped.
    const slack = jitterBytes + 2 * this.table.concurrent.bytes;
    if (skipped > this.bytes / 4 + slack) this.restart(offset);
    const run = skipped > this.bytes / 4 ? 0 : Math.min(this.bytes, this.end - this.start);
    this.start = Math.min(this.start, offset);
    this.end = Math.max(this.end, offset + length);
    this.bytes += length;
    this.readAt = this.#budget.readBytes += length;
    if (this.#budget.streams.delete(this)) this.#budget.streams.add(this);
    return run;
  }

  onWait(bytes: number, change: 1 | -1): void {
    this.table.waiting.reads += change;
    this.table.waiting.bytes += change * bytes;
    this.window.onWait(change);
  }

  /** Closes the window. Parts that a read is waiting for are not cancelled. */
  restart(offset: number): void {
    for (const part of this.parts) this.drop(part);
    this.start = this.end = offset;
    this.bytes = this.next = this.nextLoad = 0;
    this.window.reset();
  }

  add(part: Part): Part {
    this.parts.add(part);
    this.table.parts.splice(this.table.indexAt(part.start), 0, part);
    this.#budget.streams.add(this);
    this.heldBytes += part.end - part.start;
    this.#budget.usedBytes += part.end - part.start;
    return part;
  }

  drop(part: Part, cancels = part.readers === 0): void {
    if (!this.parts.delete(part)) return;
    this.table.parts.splice(this.table.indexAt(part.start), 1);
    if (cancels) part.abort.abort(cancelled);
    part.release();
    if (this.parts.size === 0) this.#budget.streams.delete(this);
    this.heldBytes -= part.end - part.start;
    this.#budget.usedBytes -= part.end - part.start;
  }
}

export function switched(cause?: unknown): WeirError {
  const text = "Cannot continue reading: the reader was closed or switched to another version";
  return new WeirError("Stale", text, { cause });
}
