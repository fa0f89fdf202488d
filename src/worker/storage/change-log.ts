/**
 * An ordered log of block file changes, from which each master gets incremental reports. Block files
 * are identified by their row in the block file index.
 *
 * Invariant: a block file that exists has at most one entry besides removals, for its latest change.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import { Column } from "../../lib/collections/column.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";

export interface Change {
  readonly sequence: number;
  readonly blockFile: BlockFileId;
}

/**
 * Maximum number of block file removals to remember. A master that falls further behind than this
 * gets a full block report instead of an incremental one.
 */
const maxRemovals = 100_000;
const chunkSequences = 1024;

/** The rows whose latest change is among the `chunkSequences` numbers that end at `sequence`. */
interface Chunk {
  readonly sequence: number;
  /** May contain duplicates, and rows that have changed again or were removed. */
  rows: number[] | Int32Array;
  liveCount: number;
}

export class ChangeLog {
  readonly #idAt: (row: number) => BlockFileId;
  /** Each row's latest change, or 0. */
  readonly #sequences = new Column(Float64Array);
  #rowCount = 0;
  /** Both are in ascending order. */
  readonly #chunks: Chunk[] = [];
  /** Each write-back adds a removal, so they are stored as plain numbers. */
  readonly #removals = {
    sequences: [] as number[],
    inodes: [] as BlockFileId["inode"][],
    writeIds: [] as BlockFileId["writeId"][],
  };
  #sequence = 0;
  /** Sequence number of the newest removal that was discarded to limit the log's size, or 0. */
  #trimmedUpTo = 0;

  constructor(idAt: (row: number) => BlockFileId) {
    this.#idAt = idAt;
  }

  /** Sequence number of the latest change, or 0. */
  get sequence(): number {
    return this.#sequence;
  }

  note(row: number): void {
    this.#forget(row);
    const sequence = ++this.#sequence;
    let chunk = this.#chunks.at(-1);
    if (chunk === undefined || chunk.sequence < sequence) {
      if (chunk !== undefined) this.#compact(this.#chunks.length - 1);
      const last = Math.ceil(sequence / chunkSequences) * chunkSequences;
      chunk = { sequence: last, rows: [], liveCount: 0 };
      this.#chunks.push(chunk);
    }
    // Only the last chunk takes new rows, and it is never compacted.
    (chunk.rows as number[]).push(row);
    chunk.liveCount += 1;
    this.#sequences.set(row, sequence);
    this.#rowCount = Math.max(this.#rowCount, row + 1);
  }

  /** Call this when a block file stops being reported, before its row is freed. */
  noteRemoval(row: number): void {
    this.#forget(row);
    const { sequences, inodes, writeIds } = this.#removals;
    const { inode, writeId } = this.#idAt(row);
    inodes.push(inode);
    writeIds.push(writeId);
    if (sequences.push(++this.#sequence) <= maxRemovals) return;
    this.#trimmedUpTo = sequences[maxRemovals / 10 - 1]!;
    for (const column of [sequences, inodes, writeIds]) column.splice(0, maxRemovals / 10);
  }

  /**
   * Returns up to `limit` changes after `sequence`, or undefined if the log no longer has them all.
   * `begunAt` is the sequence number at which the master's last full report began. Removals from
   * before `begunAt` are skipped, because that report never listed those block files.
   */
  since(sequence: number, limit: number, begunAt = 0): readonly Change[] | undefined {
    const removedAfter = Math.max(sequence, begunAt);
    if (removedAfter < this.#trimmedUpTo) return undefined;
    if (sequence === this.#sequence) return [];
    const found: Change[] = [];
    const chunks = this.#chunks;
    for (
      let i = firstAfter(chunks, endOf, sequence);
      i < chunks.length && found.length < limit;
      i++
    ) {
      for (const row of this.#rowsOf(chunks[i]!, sequence)) {
        found.push({ sequence: this.#sequences.get(row), blockFile: this.#idAt(row) });
      }
    }
    const { sequences, inodes, writeIds } = this.#removals;
    const from = firstAfter(sequences, (each) => each, removedAfter);
    for (let i = from; i < Math.min(sequences.length, from + limit); i++) {
      const blockFile = { inode: inodes[i]!, writeId: writeIds[i]! };
      found.push({ sequence: sequences[i]!, blockFile });
    }
    return found.sort((a, b) => a.sequence - b.sequence).slice(0, limit);
  }

  /** Returns the first page of a full report, which omits removals. */
  first(limit: number): readonly Change[] {
    return this.since(0, limit, this.#sequence)!;
  }

  #forget(row: number): void {
    const sequence = row < this.#rowCount ? this.#sequences.get(row) : 0;
    if (sequence === 0) return;
    this.#sequences.set(row, 0);
    const position = firstAfter(this.#chunks, endOf, sequence - 1);
    const chunk = this.#chunks[position]!;
    chunk.liveCount -= 1;
    const isSparse = 2 * chunk.liveCount <= chunk.rows.length;
    if (isSparse && position < this.#chunks.length - 1) this.#compact(position);
  }

  #compact(position: number): void {
    const chunk = this.#chunks[position]!;
    if (chunk.liveCount === 0) this.#chunks.splice(position, 1);
    else chunk.rows = Int32Array.from(this.#rowsOf(chunk, 0));
  }

  /** Returns the rows whose latest change is in `chunk` and comes after `sequence`. */
  #rowsOf(chunk: Chunk, sequence: number): ReadonlySet<number> {
    const rows = new Set<number>();
    for (const row of chunk.rows) {
      const latest = this.#sequences.get(row);
      if (latest > sequence && latest <= chunk.sequence) rows.add(row);
    }
    return rows;
  }
}

function endOf({ sequence }: Chunk): number {
  return sequence;
}

/** Returns the position of the first entry that comes after `sequence`. */
function firstAfter<T>(
  sorted: readonly T[],
  sequenceOf: (entry: T) => number,
  sequence: number,
): number {
  return bisect(sorted.length, (at) => sequenceOf(sorted[at]!) <= sequence);
}
