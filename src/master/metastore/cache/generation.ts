/**
 * A generation is one batch of row changes that are in memory and not yet flushed to LevelDB.
 * Writes only append to a list. Keys are sorted lazily when a range is read. Pure.
 *
 * Invariant: a generation can always produce its own version of each row that it changed, either
 * from the row's cache entry (`Cell`) or from a copy saved before a later change.
 */
import type { Cell, Contents } from "./cell.ts";
import { KeysByKind } from "./sorted-keys.ts";
import type { KeyRange } from "../types.ts";

export class Generation {
  /** Sequence number, starting at 1. */
  readonly number: number;
  /** Approximate heap size in bytes. */
  weight = 0;
  /** The cache entries of the changed rows, without duplicates. */
  readonly cells: Cell[] = [];
  readonly #saved = new Map<Cell, Contents>();
  readonly #keys = new KeysByKind();
  /** How many of the changed rows (`cells`) have been added to the sorted key index (`#keys`). */
  #sortedUpTo = 0;
  #cellOf: Map<string, Cell> | undefined;

  constructor(number: number) {
    this.number = number;
  }

  /** Forgets all but the first `count` changed rows, after a rollback. */
  truncate(count: number): void {
    this.cells.length = count;
    // Rolled-back keys need not be removed from `#keys`, because callers of `range` ignore keys
    // that turn out to be unchanged.
    this.#sortedUpTo = Math.min(this.#sortedUpTo, count);
  }

  /**
   * Saves a cached row's contents before a later batch of changes overwrites them, so that this
   * batch still flushes its own version of the row.
   */
  keep(cell: Cell): void {
    const { schema, value, encoded, weight } = cell;
    this.#saved.set(cell, { schema, value, encoded, weight });
  }

  /**
   * Returns the version of a cached row that this batch wrote, or undefined if it did not change
   * the row.
   */
  contentsOf(cell: Cell): Contents | undefined {
    return cell.generation === this.number ? cell : this.#saved.get(cell);
  }

  /**
   * Looks up a changed row by key. The lookup table is built only once, so call this only after the
   * generation has stopped accepting writes.
   */
  cellOf(key: string): Cell | undefined {
    this.#cellOf ??= new Map(this.cells.map((cell) => [cell.key, cell]));
    return this.#cellOf.get(key);
  }

  /** Yields a superset of the changed keys in a range, in order. Do not write while iterating. */
  range({ from, to }: KeyRange): Generator<string> {
    this.#indexNewKeys();
    return this.#keys.range(from, to);
  }

  /** Like `range`, in descending order. */
  backwards({ from, to }: KeyRange): Generator<string> {
    this.#indexNewKeys();
    return this.#keys.backwards(from, to);
  }

  #indexNewKeys(): void {
    for (; this.#sortedUpTo < this.cells.length; this.#sortedUpTo++) {
      this.#keys.add(this.cells[this.#sortedUpTo]!.key);
    }
  }
}
