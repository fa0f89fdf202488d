/**
 * The rows that are in the heap: all that are not on disk yet, and of the others those that were used last, absent ones
 * included, bounded in bytes. Two halves stand in for a list of uses: what is found in the old one moves to the young one,
 * and when the young one has its share of the bytes it becomes the old one. Most commands ask for the same few rows
 * (counters, the session, the directory): those are found without a hash table. What is not on disk and in neither half is
 * carried over little by little, as others come: nobody waits for all of it. Pure.
 *
 * Invariants
 * 1. A cell among the recent ones is the young half's cell of its key.
 * 2. A cell of a generation that is not on disk is in one of the halves, or in a part of `#leaving` that was not swept.
 */
import type { Cell } from "./cell.ts";
import { CellMap, hashOfKey, partCount } from "./cell-map.ts";

const recentSlots = 512;

/** Keys of one kind differ at their ends. */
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
  /** The half before the old one, while it may have what is not on disk. */
  #leaving: CellMap | undefined;
  /** So many of its parts were looked at. */
  #swept = 0;
  readonly #recent = new Array<Cell | undefined>(recentSlots).fill(undefined);

  /**
   * Cells that are not on disk count beyond `maxBytes`, once it is passed. `seed`: any 32 bits, random ones where strangers
   * name rows.
   */
  constructor(maxBytes: number, seed = 0) {
    this.#maxBytes = maxBytes;
    this.#seed = seed;
  }

  /** The row, or undefined when nothing is known of the key. */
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
    // A row that is set again counts twice until the half is full: the bound holds all the more.
    this.#youngBytes += cell.weight;
    // All parts of the half that leaves are swept when the young one is half full.
    const share = (this.#youngBytes * 2) / this.#maxBytes;
    if (this.#leaving !== undefined) this.#sweep(share * 2 * partCount);
    if (share >= 1) this.#turnOver();
  }

  #turnOver(): void {
    this.#sweep(partCount);
    this.#leaving = this.#old;
    this.#swept = 0;
    this.#old = this.#young;
    this.#young = new CellMap();
    this.#youngBytes = 0;
    this.#recent.fill(undefined);
  }

  /** Carries over what is not on disk from the first parts of the half that leaves. */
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

  /** A row in the table takes so much more than it did when it was set. It counts for the young half, wherever it is. */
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
