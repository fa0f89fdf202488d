/**
 * The read-ahead window of one version of a file. Reads that follow each other form a stream. A
 * stream fetches about as far ahead as it has read, so its window doubles with each round trip.
 * The window is divided into parts, which are fetched concurrently. A far seek starts a new stream.
 *
 * Processes that read through one page cache each miss only some of the pages, so their handles can
 * share streams. Each would otherwise see a part of a scan, and fetch a window of its own.
 *
 * Invariants
 * 1. How far a stream reads ahead depends on the reads alone, never on what is cached.
 * 2. Nothing is fetched beyond the range given to `expect`.
 * 3. Parts never overlap. Only the pages that a read has asked for may exceed the memory budget.
 * 4. A stream belongs to one table, and all users of a table read the same version.
 */
import { copyBytes, recycle } from "../../lib/memory/buffer-pool.ts";
import { pageBytes } from "../../blocks/pages.ts";
import { maxGetBytes } from "../../blocks/read/get.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { ReadRange } from "../file-system.ts";
import type { Gather } from "./gather.ts";

const MiB = 1024 * 1024;
/** A small read is extended to a multiple of this. */
const alignmentBytes = 16 * 1024;
/** The first window of a range that the caller is known to want. */
const minWindowBytes = 8 * MiB;
const maxWindowBytes = 64 * MiB;
/** Parts are small enough that a window has at least this many. */
const minParts = 8;
const maxPartBytes = 4 * MiB;
/** Limits the parts of one stream if the file is fragmented. */
const maxParts = 64;
/** Smaller pieces are copied, because a vectored write takes a limited number. */
const minGatheredBytes = 16 * 1024;
const maxStreamsPerHandle = 32;
/** Each read searches all streams of its table. */
const maxHandlesPerTable = 16;
/**
 * The kernel may deliver sequential reads out of order. A read still continues a stream if its
 * distance from the expected offset is at most `jitterReads` times its length, up to `jitterBytes`.
 */
const jitterReads = 16;
const jitterBytes = 2 * MiB;
/**
 * Unread parts are kept this share of the window behind a read. memcpy(3) touches the end of a
 * mapped tensor first, and then goes back to its start.
 */
const behindShare = 1 / 4;

export interface PartSource {
  /**
   * Returns the end of a part that starts at `offset` and has at most `maxBytes`. Returns undefined
   * at the end of the file, or if the location of the data is not known yet.
   */
  partEnd(offset: number, maxBytes: number): number | undefined;
  /** Yields the bytes in order, or nothing if they can now be read on this machine. */
  fetch(range: ReadRange, signal: AbortSignal): AsyncIterable<Uint8Array>;
}

/** Limits the total memory that a client uses for read-ahead, across all open files. */
export class ReadBudget {
  usedBytes = 0;
  /** The bytes that all streams have read. Serves as the clock by which streams become idle. */
  readBytes = 0;
  /** The streams that have parts, least recently read first. */
  readonly streams = new Set<Stream>();
  readonly #limitBytes: number;

  constructor(limitBytes = 128 * MiB) {
    this.#limitBytes = limitBytes;
  }

  /**
   * Returns whether a stream may have `bytes` more. It gets at most as much as stays free, which
   * divides the memory evenly among busy streams. Idle streams give theirs up.
   */
  allows(stream: Stream, bytes: number): boolean {
    const fits = () => stream.heldBytes + bytes <= this.#limitBytes - this.usedBytes;
    for (const other of this.streams) {
      if (fits() || other === stream || this.readBytes - other.readAt < this.#limitBytes) break;
      other.restart(other.end);
    }
    return fits() && stream.parts.size < maxParts;
  }
}

class Part {
  readonly stream: Stream;
  readonly start: number;
  readonly end: number;
  readonly abort = new AbortController();
  /** Number of reads that are waiting for this part. */
  readers = 0;
  copiedBytes = 0;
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

  /** Fetches the part, and returns whether it now holds its bytes. Never rejects. */
  async fill(source: PartSource): Promise<boolean> {
    const { signal } = this.abort;
    const length = this.end - this.start;
    try {
      for await (const chunk of source.fetch({ offset: this.start, length }, signal)) {
        this.#chunks.push(chunk);
        this.#filled += chunk.length;
        if (this.#isReleased) this.release();
        this.#wake();
      }
      this.#outcome = "done";
    } catch (cause) {
      this.#outcome = signal.aborted ? switched(cause) : toWeirError(cause, "Cannot read ahead");
    }
    this.#wake();
    return this.#filled === length;
  }

  /** Fills `target` from file offset `position`. Returns false if the source yielded no bytes. */
  async copy(target: Uint8Array, position: number, gather?: Gather): Promise<boolean> {
    const from = position - this.start;
    const to = from + target.length;
    this.readers++;
    while (this.#filled < to && this.#outcome === undefined) {
      await new Promise<void>((resolve) => this.#waiters.push(resolve));
    }
    this.readers--;
    const isFilled = this.#filled >= to;
    let at = 0;
    for (const chunk of isFilled ? this.#chunks : []) {
      if (at < to && at + chunk.length > from) {
        const source = chunk.subarray(Math.max(0, from - at), to - at);
        const place = target.subarray(Math.max(0, at - from));
        if (gather !== undefined && source.length >= minGatheredBytes) gather.add(source, place);
        else copyBytes(source, place);
        this.copiedBytes += source.length;
      }
      at += chunk.length;
    }
    if (this.#isReleased) this.release();
    if (!isFilled && this.#outcome instanceof WeirError) throw this.#outcome;
    return isFilled;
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
  handles = 0;

  get isFull(): boolean {
    return this.handles >= maxHandlesPerTable;
  }
}

/** A series of reads that follow each other, and the parts that were fetched for it. */
class Stream {
  /** The reads lie in [start, end), and total `bytes`. */
  start: number;
  end: number;
  bytes = 0;
  /** Where the next part starts. */
  next = 0;
  heldBytes = 0;
  /** Whether the mount's statistics have counted this stream as a request. */
  isCounted = false;
  /** The value of `ReadBudget.readBytes` after the last read. */
  readAt = 0;
  readonly parts = new Set<Part>();
  readonly table: StreamTable;
  /** The handle that made the last read. */
  user: object | undefined;
  readonly #budget: ReadBudget;

  constructor(offset: number, table: StreamTable, budget: ReadBudget) {
    this.table = table;
    this.start = this.end = offset;
    this.#budget = budget;
  }

  /** Records a read. Returns the length of the run before it, or 0 if much of that was skipped. */
  note(offset: number, length: number): number {
    const skipped = this.end - this.start - this.bytes;
    if (skipped > this.bytes / 4 + jitterBytes) this.restart(offset);
    const run = skipped > this.bytes / 4 ? 0 : Math.min(this.bytes, this.end - this.start);
    this.start = Math.min(this.start, offset);
    this.end = Math.max(this.end, offset + length);
    this.bytes += length;
    this.readAt = this.#budget.readBytes += length;
    if (this.#budget.streams.delete(this)) this.#budget.streams.add(this);
    return run;
  }

  holds(offset: number): boolean {
    if (this.parts.size === 0) return false;
    for (const { start, end } of this.parts) if (start <= offset && offset < end) return true;
    return false;
  }

  /** Closes the window. Parts that a read is waiting for are not cancelled. */
  restart(offset: number): void {
    for (const part of this.parts) this.drop(part);
    this.start = this.end = offset;
    this.bytes = this.next = 0;
  }

  add(part: Part): Part {
    this.parts.add(part);
    this.#budget.streams.add(this);
    this.heldBytes += part.end - part.start;
    this.#budget.usedBytes += part.end - part.start;
    return part;
  }

  drop(part: Part, cancels = part.readers === 0): void {
    if (!this.parts.delete(part)) return;
    if (cancels) part.abort.abort(cancelled);
    part.release();
    if (this.parts.size === 0) this.#budget.streams.delete(this);
    this.heldBytes -= part.end - part.start;
    this.#budget.usedBytes -= part.end - part.start;
  }
}

const cancelled = new WeirError("Cancelled", "The data that was read ahead is no longer wanted");

/** A read in progress. */
export interface Read {
  stream: Stream;
  /** The end of the bytes that the caller is known to want. */
  readonly wantedEnd: number;
  /** The end of the bytes that may be fetched. */
  readonly limit: number;
  /** Whether the read is within the range given to `expect`. */
  readonly isExpected?: true;
}

export class ReadAhead {
  readonly #source: PartSource;
  readonly #budget: ReadBudget;
  #table: StreamTable;
  #expected: ReadRange = { offset: 0, length: 0 };
  #isClosed = false;

  constructor(source: PartSource, budget: ReadBudget, table = new StreamTable()) {
    this.#source = source;
    this.#budget = budget;
    this.#table = table;
    table.handles++;
  }

  /** Implements `FileHandle.expect`. */
  expect(range: ReadRange): void {
    this.#expected = range;
  }

  /** Records a read and decides how far to fetch for it. Fetches nothing yet. */
  begin(offset: number, length: number): Read {
    const stream = this.#streamAt(offset, length) ?? new Stream(offset, this.#table, this.#budget);
    this.#use(stream);
    const run = stream.note(offset, length);
    const wantedEnd = offset + length;
    const expectedEnd = this.#expected.offset + this.#expected.length;
    if (offset >= this.#expected.offset && wantedEnd <= expectedEnd) {
      return { stream, wantedEnd: expectedEnd, limit: expectedEnd, isExpected: true };
    }
    // The kernel's own read-ahead arrives as reads that no program has made, and it is further
    // ahead when they are large. Without this discount, the two windows would multiply.
    const aheadBytes = run - clamp(16 * length - MiB, MiB, 8 * MiB);
    if (aheadBytes > 0) {
      return { stream, wantedEnd, limit: wantedEnd + clamp(aheadBytes, MiB, maxWindowBytes) };
    }
    // The rest of a page costs no UFS traffic, because workers fetch whole pages.
    const padded = roundUp(wantedEnd + 4 * run, alignmentBytes);
    return { stream, wantedEnd, limit: Math.min(padded, roundUp(wantedEnd, pageBytes)) };
  }

  /**
   * Waits for the part at `position`, and returns how many bytes of `target` it covers. If they
   * were not copied, they can now be read on this machine.
   */
  async read(
    read: Read,
    target: Uint8Array,
    position: number,
    gather?: Gather,
  ): Promise<{ length: number; isCopied: boolean }> {
    const isMiss = (this.#partFrom(position)?.start ?? Infinity) > position;
    if (isMiss) this.advance(read, position, target.length);
    const part = this.#partFrom(position);
    if (part === undefined || part.start > position) throw switched();
    const length = Math.min(target.length, part.end - position);
    // Start the copy first. That marks the part as awaited, so that making space cannot cancel it.
    const copying = part.copy(target.subarray(0, length), position, gather);
    this.advance(read, position);
    const isCopied = await copying;
    if (part.copiedBytes >= part.end - part.start) part.stream.drop(part, false);
    return { length, isCopied };
  }

  /**
   * Continues with the streams of another version. The last handle to leave a table discards its
   * parts, and reads that are waiting for them fail with `Stale`.
   */
  switchTo(table = new StreamTable()): void {
    if (this.#isClosed) return;
    const left = this.#table;
    this.#table = table;
    table.handles++;
    if (--left.handles > 0) return;
    for (const stream of left.streams) for (const part of stream.parts) stream.drop(part, true);
    left.streams.clear();
  }

  close(): void {
    this.switchTo();
    this.#isClosed = true;
  }

  /** Starts the parts of the window at `position`. After a miss, looks for gaps in the window. */
  advance(read: Read, position: number, missBytes = 0): void {
    if (this.#isClosed) return;
    if (read.stream.table !== this.#table)
      read.stream = new Stream(position, this.#table, this.#budget);
    const { stream, wantedEnd, limit } = read;
    if (!this.#table.streams.has(stream)) this.#use(stream);
    const windowBytes = clamp(position - stream.start, minWindowBytes, maxWindowBytes);
    const behind = position - behindShare * windowBytes;
    for (const part of stream.parts) if (part.end < behind) stream.drop(part);
    const partBytes = Math.min(2 ** Math.floor(Math.log2(windowBytes / minParts)), maxPartBytes);
    let at = missBytes > 0 ? position : Math.max(position, stream.next);
    while (at < Math.min(limit, position + windowBytes)) {
      // A read that arrived late must not refetch what later reads have consumed.
      if (at >= wantedEnd) at = Math.max(at, stream.end);
      const next = this.#partFrom(at);
      if (next !== undefined && next.start <= at) {
        at = next.end;
        continue;
      }
      const end = this.#source.partEnd(at, partBytes);
      // Wait until a whole part fits in the window, or each small read would start a small part.
      if (end === undefined || (end > limit && at >= wantedEnd)) break;
      let length = Math.min(end, limit, next?.start ?? Infinity) - at;
      if (!this.#budget.allows(stream, length)) {
        if (missBytes === 0 || at !== position) break;
        length = Math.min(length, roundUp(at + missBytes, pageBytes) - at);
      }
      const part = stream.add(new Part(stream, at, (at += length)));
      void part.fill(this.#source).then((isFull) => isFull || stream.drop(part, false));
    }
    stream.next = at;
  }

  /** Returns the stream that a read continues: the nearest that ends or has its window there. */
  #streamAt(offset: number, length: number): Stream | undefined {
    const jitter = Math.min(jitterReads * length, jitterBytes);
    let found: Stream | undefined;
    for (const stream of this.#table.streams) {
      if (offset > Math.max(stream.end + jitter, stream.next)) continue;
      // Many handles that read small pieces at random would often come near each other's streams.
      const isNear =
        offset >= stream.end - jitter && (length > maxGetBytes || stream.user === this);
      if (!isNear && !stream.holds(offset)) continue;
      if (!found || Math.abs(offset - stream.end) <= Math.abs(offset - found.end)) found = stream;
    }
    return found;
  }

  #use(stream: Stream): void {
    const { streams, handles } = this.#table;
    stream.user = this;
    streams.delete(stream);
    streams.add(stream);
    for (const oldest of streams) {
      if (streams.size <= handles * maxStreamsPerHandle) return;
      oldest.restart(0);
      streams.delete(oldest);
    }
  }

  /** Returns the part that contains `position`, or else the next one. */
  #partFrom(position: number): Part | undefined {
    let found: Part | undefined;
    for (const { parts } of this.#table.streams) {
      if (parts.size === 0) continue;
      for (const part of parts)
        if (part.end > position && !(found && found.end < part.end)) found = part;
    }
    return found;
  }
}

function switched(cause?: unknown): WeirError {
  const text = "Cannot continue reading: the reader was closed or switched to another version";
  return new WeirError("Stale", text, { cause });
}

function clamp(value: number, min: number, max: number): number {
  return Math.max(min, Math.min(value, max));
}

function roundUp(value: number, unit: number): number {
  return Math.ceil(value / unit) * unit;
}
