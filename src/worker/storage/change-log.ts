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
/** Outdated entries are discarded after this many changes, plus one for each current entry. */
const minCompactedChanges = 1024;

export class ChangeLog {
  readonly #idAt: (row: number) => BlockFileId;
  /** Each row's latest change, or 0. */
  readonly #latest = new Column(Float64Array);
  /** In ascending order, like `#removals`. Includes rows that have changed again or were removed. */
  #notes = { sequences: [] as number[], rows: [] as number[] };
  #compactAt = minCompactedChanges;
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
    const sequence = this.#advance();
    this.#notes.sequences.push(sequence);
    this.#notes.rows.push(row);
    this.#latest.set(row, sequence);
  }

  /** Call this when a block file stops being reported, before its row is freed. */
  noteRemoval(row: number): void {
    this.#latest.set(row, 0);
    const { sequences, inodes, writeIds } = this.#removals;
    const { inode, writeId } = this.#idAt(row);
    inodes.push(inode);
    writeIds.push(writeId);
    if (sequences.push(this.#advance()) <= maxRemovals) return;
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
    const { sequences: noted, rows } = this.#notes;
    for (let i = firstAfter(noted, sequence); i < noted.length && found.length < limit; i++) {
      if (this.#isLatest(i)) found.push({ sequence: noted[i]!, blockFile: this.#idAt(rows[i]!) });
    }
    const { sequences, inodes, writeIds } = this.#removals;
    const from = firstAfter(sequences, removedAfter);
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

  /** Returns the sequence number for a new change. */
  #advance(): number {
    if (this.#sequence >= this.#compactAt) {
      const keep = (column: number[]) => column.filter((_, i) => this.#isLatest(i));
      this.#notes = { sequences: keep(this.#notes.sequences), rows: keep(this.#notes.rows) };
      this.#compactAt = this.#sequence + this.#notes.rows.length + minCompactedChanges;
    }
    return ++this.#sequence;
  }

  #isLatest(position: number): boolean {
    return this.#latest.get(this.#notes.rows[position]!) === this.#notes.sequences[position];
  }
}

/** Returns the position of the first entry that comes after `sequence`. */
function firstAfter(sorted: readonly number[], sequence: number): number {
  return bisect(sorted.length, (at) => sorted[at]! <= sequence);
}
