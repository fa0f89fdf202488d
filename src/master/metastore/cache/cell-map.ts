/**
 * Cells by their keys: a hash table of our own, since a Map of strings costs several times as much where most keys are new
 * and asked for once. It keeps a hash of 32 bits beside each cell, so neither a search that fails nor growing looks at a
 * string. It lies in many small tables, by the first bits of the hash: each grows by itself, so that nobody waits while a
 * million cells are moved. Pure.
 *
 * Invariant: in its table a cell is at the first place that was free for it from that of its hash on, and nothing between
 * is free. Cells close up behind one that is deleted (Knuth, TAOCP 6.4, algorithm R), so those that come and go let no table grow.
 */
import type { Cell } from "./cell.ts";

const tableBits = 6;
/** A map is visited in so many parts. */
export const partCount = 2 ** tableBits;
const fewestSlots = 64;

/**
 * 1 to 2^32 - 1. `seed` differs from process to process: nobody can prepare names that fall on one another.
 */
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

  /** Calls with all cells of one of the `partCount` parts, in which nothing is set meanwhile. */
  visit(part: number, each: (cell: Cell, hash: number) => void): void {
    this.#tables[part]!.visit(each);
  }

  #tableOf(hash: number): Table {
    return this.#tables[hash >>> (32 - tableBits)]!;
  }
}

class Table {
  /** Of the cell at the same place; 0: free. */
  #hashes = new Uint32Array(fewestSlots);
  #cells = new Array<Cell | undefined>(fewestSlots).fill(undefined);
  /** Places that are not free. */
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
      // It stays if its hash points behind the gap: a search would not come to it there.
      if (((at - hashes[at]!) & mask) < ((at - gap) & mask)) continue;
      hashes[gap] = hashes[at]!;
      this.#cells[gap] = this.#cells[at];
      gap = at;
    }
    hashes[gap] = 0;
    this.#cells[gap] = undefined;
    this.#taken--;
  }

  /** The place of a key, or -1. */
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
