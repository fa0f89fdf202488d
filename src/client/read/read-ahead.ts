/**
 * The read-ahead window of one version of a file. Reads that follow each other form a stream. A
 * stream fetches about as far ahead as it has read, so its window doubles with each round trip,
 * up to the size that window-size.ts finds useful. The window is divided into parts, which are fetched
 * concurrently. Those that do not fit in memory wait in the workers' caches. A far seek starts a new stream.
 *
 * Processes that read through one page cache each miss only some of the pages, so their handles can
 * share streams. Each would otherwise see a part of a scan, and fetch a window of its own.
 *
 * Invariants
 * 1. A stream never reads further ahead than it has read, or than the first 8 MiB of an expected range.
 * 2. Nothing is fetched beyond the range given to `expect`.
 * 3. Parts never overlap. Only the pages that a read has asked for may exceed the memory budget.
 * 4. A stream belongs to one table, and all users of a table read the same version.
 */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { maxProbeBytes } from "../../blocks/types.ts";
import type { ReadRange } from "../file-system.ts";
import type { ReadBudget } from "./read-budget.ts";
import {
  type Chunks,
  type ChunkTaker,
  jitterBytes,
  Part,
  Stream,
  StreamTable,
  switched,
} from "./streams.ts";
import { baseWindowBytes } from "./window-size.ts";

const MiB = 1024 * 1024;
/** A small read is extended to a multiple of this. */
const alignmentBytes = 16 * 1024;
/** The first window of a range that the caller is known to want. */
const minWindowBytes = 8 * MiB;
/** Parts are small enough that a window has at least this many. */
const minParts = 8;
const maxPartBytes = 4 * MiB;
/** A table has room for this many streams per handle, and for one per concurrent read. */
const maxStreamsPerHandle = 32;
/** A read continues a stream if it misses the expected offset by at most this many times its length. */
const jitterReads = 16;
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
  fetch(range: ReadRange, signal: AbortSignal): Chunks;
  /**
   * Resolves when a worker has the range, with true, or when it is clear that none will. Never rejects.
   * See `BlockRange` for `requestPages`.
   */
  load(range: ReadRange, requestPages?: number): Promise<boolean>;
}

/** A read in progress. */
export interface Read {
  stream: Stream;
  readonly offset: number;
  /** The end of the bytes that the caller is known to want. */
  readonly wantedEnd: number;
  /** The end of the bytes that may be fetched. */
  readonly limit: number;
  /** The bytes that the stream has read before, or 0 if it has skipped too much to read ahead. */
  readonly runBytes: number;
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
    const runBytes = stream.note(offset, length);
    const wantedEnd = offset + length;
    const expectedEnd = this.#expected.offset + this.#expected.length;
    if (offset >= this.#expected.offset && wantedEnd <= expectedEnd) {
      return {
        stream,
        offset,
        wantedEnd: expectedEnd,
        limit: expectedEnd,
        runBytes,
        isExpected: true,
      };
    }
    // The kernel's own read-ahead arrives as reads that no program has made, and it is further
    // ahead when they are large. Without this discount, the two windows would multiply.
    const aheadBytes = runBytes - clamp(16 * length - MiB, MiB, 8 * MiB);
    if (aheadBytes > 0) {
      const wanted = wantedEnd + clamp(aheadBytes, MiB, stream.window.bytes);
      const limit = Math.min(wanted, this.#table.nextRunAfter(wantedEnd) + maxPartBytes - 1);
      return { stream, offset, wantedEnd, limit, runBytes };
    }
    // The rest of a page costs no UFS traffic, because workers fetch whole pages.
    const padded = roundUp(wantedEnd + 4 * runBytes, alignmentBytes);
    return {
      stream,
      offset,
      wantedEnd,
      limit: Math.min(padded, roundUp(wantedEnd, pageBytes)),
      runBytes,
    };
  }

  /**
   * Waits for the part at the start of `range`, and returns how many bytes of the range it covers. If
   * `take` did not get them, they can now be read on this machine.
   */
  async read(read: Read, range: ReadRange, take: ChunkTaker): Promise<number> {
    const { offset } = range;
    if (this.#table.partAt(offset) === undefined) this.advance(read, offset, range.length);
    const part = this.#table.partAt(offset);
    if (part === undefined) throw switched();
    const length = Math.min(range.length, part.end - offset);
    // Start the read first. That marks the part as awaited, so that making space cannot cancel it.
    const reading = part.read({ offset, length }, take);
    this.advance(read, offset);
    await reading;
    if (part.takenBytes >= part.end - part.start) part.stream.drop(part, false);
    return length;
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
    const windowBytes = clamp(position - stream.start, minWindowBytes, stream.window.bytes);
    const horizon = Math.min(limit, position + windowBytes);
    if (horizon - position === stream.window.bytes) stream.window.onFull(position);
    const behind = position - behindShare * windowBytes - this.#table.concurrent.bytes;
    for (const part of stream.parts) {
      if (part.end >= behind) break;
      stream.drop(part);
    }
    const partBytes = Math.min(2 ** Math.floor(Math.log2(windowBytes / minParts)), maxPartBytes);
    let at = missBytes > 0 ? position : Math.max(position, stream.next);
    while (at < horizon) {
      // A read that arrived late must not refetch what later reads have consumed.
      if (at >= wantedEnd) at = Math.max(at, stream.end);
      if (at >= position + baseWindowBytes && at < stream.next) {
        at = stream.next;
        continue;
      }
      const next = this.#table.parts[this.#table.indexAt(at)];
      if (next !== undefined && next.start <= at) {
        at = next.end;
        continue;
      }
      const end = this.#source.partEnd(at, partBytes);
      // Wait until a whole part fits in the window, or each small read would start a small part.
      if (end === undefined || (end > limit && at >= wantedEnd)) break;
      let length = Math.min(end, limit, next?.start ?? Infinity) - at;
      if (!this.#budget.allows(stream, length)) {
        if (missBytes === 0 || at !== position) {
          this.#load(stream, { from: at, to: horizon });
          break;
        }
        length = Math.min(length, roundUp(at + missBytes, pageBytes) - at);
      }
      void this.#fetch(stream.add(new Part(stream, at, (at += length))));
    }
    stream.next = at;
  }

  async #fetch(part: Part): Promise<void> {
    const range = { offset: part.start, length: part.end - part.start };
    this.#budget.fetches++;
    const isFull = await part.fill(this.#source.fetch(range, part.abort.signal));
    this.#budget.fetches--;
    if (!isFull) part.stream.drop(part, false);
  }

  /** Has the workers load the whole stripes of a window that does not fit in this client's memory. */
  #load(stream: Stream, { from, to }: { from: number; to: number }): void {
    const [budget, source] = [this.#budget, this.#source];
    for (let at = Math.max(from, stream.nextLoad); at < to && budget.mayFetch;) {
      const end = source.partEnd(at, stripeBytes);
      if (end === undefined || end > Math.min(to, from + budget.cacheShareBytes)) return;
      // Loads are larger than parts, so they take longer. That hides a gain until they dominate.
      if (stream.window.bytes < 4 * stream.heldBytes) stream.window.forgetSpeed();
      budget.fetches++;
      void source.load({ offset: at, length: end - at }).then((isLoaded) => {
        budget.fetches--;
        if (!isLoaded) stream.nextLoad = Number.POSITIVE_INFINITY;
      });
      at = stream.nextLoad = end;
    }
  }

  /** Returns the stream that a read continues: the nearest that ends or has its window there. */
  #streamAt(offset: number, length: number): Stream | undefined {
    const { streams, waiting, concurrent } = this.#table;
    concurrent.reads = Math.max(concurrent.reads, waiting.reads);
    concurrent.bytes = Math.max(concurrent.bytes, waiting.bytes);
    const jitter = Math.min(jitterReads * length, jitterBytes);
    const holder = this.#table.partAt(offset)?.stream;
    let found: Stream | undefined;
    for (const stream of streams) {
      if (offset > Math.max(stream.end + jitter, stream.next)) continue;
      const lag = offset < stream.start ? jitter : Math.max(jitter, 2 * concurrent.bytes);
      // Many handles that read small pieces at random would often come near each other's streams.
      const isNear = offset >= stream.end - lag && (length > maxProbeBytes || stream.user === this);
      if (!isNear && stream !== holder) continue;
      if (!found || Math.abs(offset - stream.end) <= Math.abs(offset - found.end)) found = stream;
    }
    return found;
  }

  #use(stream: Stream): void {
    const { streams, handles, concurrent } = this.#table;
    stream.user = this;
    streams.delete(stream);
    streams.add(stream);
    for (const oldest of streams) {
      if (streams.size <= handles * maxStreamsPerHandle + concurrent.reads) return;
      oldest.restart(0);
      streams.delete(oldest);
    }
  }
}

function clamp(value: number, min: number, max: number): number {
  return Math.max(min, Math.min(value, max));
}

function roundUp(value: number, unit: number): number {
  return Math.ceil(value / unit) * unit;
}
