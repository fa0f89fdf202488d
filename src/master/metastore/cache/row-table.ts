/**
 * The row cache: all dirty rows, plus recently used clean or absent rows up to a byte limit. Two
 * maps approximate LRU. A hit in the old map promotes the row to the young map, which becomes the
 * old map when full. A small direct-mapped cache serves the hottest rows. Dirty rows are moved out
 * of a retired map incrementally, to avoid pauses. Pure.
 *
 * Invariants
 * 1. Every cell in `#recent` is also the young map's cell for its key.
 * 2. Every dirty cell is in the young map, the old map, or an unswept shard of `#leaving`.
 */
import type { Cell } from "./cell.ts";
import { CellMap, hashOfKey, partCount } from "./cell-map.ts";

const recentSlots = 512;

/** Hashes only the key's length and last bytes, where keys of the same kind differ. */
function slotOf(key: string): number {
  const { length } = key;
  if (length < 3) return 0;
  const mixed = key.charCodeAt(length - 1) * 5 + key.charCodeAt(length - 2) * 37;
  return (mixed + key.charCodeAt(length - 3) * 3 + length * 11) % recentSlots;
}

export class RowTable {
  readonly #maxBytes: number;
  readonly #seed: number;
  #young = new CellMap();
  #old = new CellMap();
  #youngBytes = 0;
  /** The retired old map, retained while it may contain dirty rows. */
  #leaving: CellMap | undefined;
  /** Number of shards of `#leaving` swept so far. */
  #swept = 0;
  readonly #recent = new Array<Cell | undefined>(recentSlots).fill(undefined);

  /** Dirty cells may exceed `maxBytes`. Use a random 32-bit `seed` if keys are untrusted. */
  constructor(maxBytes: number, seed = 0) {
    this.#maxBytes = maxBytes;
    this.#seed = seed;
  }

  /** Returns the cached row, or undefined on a cache miss. */
  get(key: string): Cell | undefined {
    const slot = slotOf(key);
    const recent = this.#recent[slot];
    if (recent !== undefined && recent.key === key) return recent;
    const hash = hashOfKey(key, this.#seed);
    const cell = this.#young.get(key, hash);
    if (cell !== undefined) {
      this.#recent[slot] = cell;
      return cell;
    }
    const aged = this.#old.get(key, hash) ?? this.#leaving?.get(key, hash);
    if (aged !== undefined) this.#enter(aged, hash);
    return aged;
  }

  set(cell: Cell): void {
    this.#enter(cell, hashOfKey(cell.key, this.#seed));
  }

  #enter(cell: Cell, hash: number): void {
    this.#young.set(cell, hash);
    this.#recent[slotOf(cell.key)] = cell;
    // A replaced row counts twice until the next rotation, which only makes the limit stricter.
    this.#youngBytes += cell.weight;
    // Sweep fast enough to finish by the time the young map is half full.
    const share = (this.#youngBytes * 2) / this.#maxBytes;
    if (this.#leaving !== undefined) this.#sweep(share * 2 * partCount);
    if (share >= 1) this.#rotate();
  }

  #rotate(): void {
    this.#sweep(partCount);
    this.#leaving = this.#old;
    this.#swept = 0;
    this.#old = this.#young;
    this.#young = new CellMap();
    this.#youngBytes = 0;
    this.#recent.fill(undefined);
  }

  /** Moves dirty cells from the first `upTo` shards of the retired map to the young map. */
  #sweep(upTo: number): void {
    const leaving = this.#leaving;
    if (leaving === undefined) return;
    for (; this.#swept < Math.min(upTo, partCount); this.#swept++) {
      leaving.visit(this.#swept, (cell, hash) => {
        if (cell.generation !== 0) this.#young.set(cell, hash);
      });
    }
    if (this.#swept === partCount) this.#leaving = undefined;
  }

  /** Accounts for the growth of a cached row. Always charged to the young map. */
  grew(bytes: number): void {
    this.#youngBytes += bytes;
  }

  delete(key: string): void {
    const slot = slotOf(key);
    if (this.#recent[slot]?.key === key) this.#recent[slot] = undefined;
    const hash = hashOfKey(key, this.#seed);
    this.#young.delete(key, hash);
    this.#old.delete(key, hash);
    this.#leaving?.delete(key, hash);
  }

  clear(): void {
    this.#young = new CellMap();
    this.#old = new CellMap();
    this.#leaving = undefined;
    this.#youngBytes = 0;
    this.#recent.fill(undefined);
  }
}
