/**
 * A hash table of cached rows, faster than `Map` when most string keys are used only once. Each
 * slot stores a 32-bit hash, so misses and resizing do not touch strings. The table is sharded by
 * the top hash bits, and shards grow independently to avoid long pauses. Pure.
 *
 * Invariant (linear probing): no slot between a cell's home slot and its actual slot is empty.
 * Deletion shifts cells back (Knuth, TAOCP 6.4, algorithm R), so churn does not grow the table.
 */
import type { Cell } from "./cell.ts";

const tableBits = 6;
/** Number of shards. */
export const partCount = 2 ** tableBits;
const fewestSlots = 64;

/** Returns a hash from 1 to 2^32 - 1. A per-process `seed` defends against hash flooding. */
export function hashOfKey(key: string, seed: number): number {
  let hash = seed ^ key.length;
  for (let i = 0; i < key.length; i++) {
    hash = Math.imul(hash ^ key.charCodeAt(i), 0x5bd1e995);
    hash ^= hash >>> 15;
  }
  hash = Math.imul(hash, 0x85ebca6b);
  return (hash ^ (hash >>> 13)) >>> 0 || 1;
}

export class CellMap {
  readonly #tables = Array.from({ length: partCount }, () => new Table());

  get(key: string, hash: number): Cell | undefined {
    return this.#tableOf(hash).get(key, hash);
  }

  set(cell: Cell, hash: number): void {
    this.#tableOf(hash).set(cell, hash);
  }

  delete(key: string, hash: number): void {
    this.#tableOf(hash).delete(key, hash);
  }

  /** Calls `each` for every cell in one shard. The callback must not modify that shard. */
  visit(part: number, each: (cell: Cell, hash: number) => void): void {
    this.#tables[part]!.visit(each);
  }

  #tableOf(hash: number): Table {
    return this.#tables[hash >>> (32 - tableBits)]!;
  }
}

class Table {
  /** The hash of the cell in each slot, or 0 if the slot is empty. */
  #hashes = new Uint32Array(fewestSlots);
  #cells = new Array<Cell | undefined>(fewestSlots).fill(undefined);
  /** Number of occupied slots. */
  #taken = 0;

  visit(each: (cell: Cell, hash: number) => void): void {
    this.#cells.forEach((cell, at) => {
      if (cell !== undefined) each(cell, this.#hashes[at]!);
    });
  }

  get(key: string, hash: number): Cell | undefined {
    const at = this.#find(key, hash);
    return at < 0 ? undefined : this.#cells[at];
  }

  set(cell: Cell, hash: number): void {
    const hashes = this.#hashes;
    const mask = hashes.length - 1;
    let at = hash & mask;
    for (let found = hashes[at]!; found !== 0; found = hashes[at]!) {
      if (found === hash && this.#cells[at]?.key === cell.key) {
        this.#cells[at] = cell;
        return;
      }
      at = (at + 1) & mask;
    }
    hashes[at] = hash;
    this.#cells[at] = cell;
    if (++this.#taken * 3 > hashes.length * 2) this.#grow();
  }

  delete(key: string, hash: number): void {
    let gap = this.#find(key, hash);
    if (gap < 0) return;
    const hashes = this.#hashes;
    const mask = hashes.length - 1;
    for (let at = (gap + 1) & mask; hashes[at] !== 0; at = (at + 1) & mask) {
      // Do not move a cell to before its home slot, where lookups would miss it.
      if (((at - hashes[at]!) & mask) < ((at - gap) & mask)) continue;
      hashes[gap] = hashes[at]!;
      this.#cells[gap] = this.#cells[at];
      gap = at;
    }
    hashes[gap] = 0;
    this.#cells[gap] = undefined;
    this.#taken--;
  }

  /** Returns the key's slot, or -1. */
  #find(key: string, hash: number): number {
    const hashes = this.#hashes;
    const mask = hashes.length - 1;
    let at = hash & mask;
    for (let found = hashes[at]!; found !== 0; found = hashes[at]!) {
      if (found === hash && this.#cells[at]?.key === key) return at;
      at = (at + 1) & mask;
    }
    return -1;
  }

  #grow(): void {
    const hashes = this.#hashes;
    const cells = this.#cells;
    const length = hashes.length * 2;
    const mask = length - 1;
    this.#hashes = new Uint32Array(length);
    this.#cells = new Array<Cell | undefined>(length).fill(undefined);
    this.#taken = 0;
    for (let from = 0; from < cells.length; from++) {
      const cell = cells[from];
      if (cell === undefined) continue;
      const hash = hashes[from]!;
      let at = hash & mask;
      while (this.#hashes[at] !== 0) at = (at + 1) & mask;
      this.#hashes[at] = hash;
      this.#cells[at] = cell;
      this.#taken++;
    }
  }
}
