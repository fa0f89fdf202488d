/**
 * The row cache: all dirty rows, plus recently used clean or absent rows up to a byte limit. Two
 * maps approximate LRU. A hit in the old map promotes the row to the young map, which becomes the
 * old map when full. Pure.
 *
 * Invariant: every dirty cell is in the young map or the old map.
 */
import type { Cell } from "./cell.ts";

export class RowTable {
  readonly #maxBytes: number;
  #young = new Map<string, Cell>();
  #old = new Map<string, Cell>();
  #youngBytes = 0;

  /** `maxBytes` is a soft limit, because dirty rows cannot be evicted until they are flushed. */
  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  /** Returns the cached row, or undefined on a cache miss. */
  get(key: string): Cell | undefined {
    const cell = this.#young.get(key);
    if (cell !== undefined) return cell;
    const aged = this.#old.get(key);
    if (aged !== undefined) this.set(aged);
    return aged;
  }

  set(cell: Cell): void {
    this.#young.set(cell.key, cell);
    // The size of a replaced row is not subtracted. This overestimate is harmless: it only causes
    // eviction to start earlier.
    this.#youngBytes += cell.weight;
    if (this.#youngBytes * 2 >= this.#maxBytes) this.#rotate();
  }

  /** Evicts the clean rows that have not been used since the previous rotation. */
  #rotate(): void {
    for (const cell of this.#old.values()) {
      if (cell.generation !== 0 && !this.#young.has(cell.key)) this.#young.set(cell.key, cell);
    }
    this.#old = this.#young;
    this.#young = new Map();
    this.#youngBytes = 0;
  }

  /** Adds the growth of a cached row to the byte count that triggers eviction. */
  grew(bytes: number): void {
    this.#youngBytes += bytes;
  }

  delete(key: string): void {
    this.#young.delete(key);
    this.#old.delete(key);
  }

  clear(): void {
    this.#young.clear();
    this.#old.clear();
    this.#youngBytes = 0;
  }
}
