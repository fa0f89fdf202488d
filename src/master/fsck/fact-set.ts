/**
 * A set of strings stored as 64-bit hashes, at 12 to 24 bytes each. It has no false negatives. With
 * millions of members the false positive rate is about 2^-40. Pure.
 */
import { hashRow, type RowHash } from "../metastore/state-hash.ts";

const initialSlots = 1024;
const noBytes = new Uint8Array();

export class FactSet {
  /** Linear-probing table with two words per slot. Two zeros mark a free slot. */
  #words = new Int32Array(2 * initialSlots);
  #count = 0;
  readonly #hash: RowHash = { low: 0, high: 0 };

  add(fact: string): void {
    const slots = this.#words.length / 2;
    if ((this.#count + 1) * 3 > slots * 2) this.#grow();
    this.#computeHash(fact);
    const at = this.#find();
    if (this.#isAt(at)) return;
    this.#put(at, this.#hash.low, this.#hash.high);
    this.#count++;
  }

  has(fact: string): boolean {
    this.#computeHash(fact);
    return this.#isAt(this.#find());
  }

  #computeHash(fact: string): void {
    hashRow(fact, noBytes, this.#hash);
    if (this.#hash.low === 0) this.#hash.low = 1;
  }

  /** Returns the slot of the current hash, or the free slot where it belongs. */
  #find(): number {
    const mask = this.#words.length / 2 - 1;
    let at = this.#hash.high & mask;
    while (this.#words[2 * at] !== 0 && !this.#isAt(at)) at = (at + 1) & mask;
    return at;
  }

  #isAt(at: number): boolean {
    return this.#words[2 * at] === this.#hash.low && this.#words[2 * at + 1] === this.#hash.high;
  }

  #put(at: number, low: number, high: number): void {
    this.#words[2 * at] = low;
    this.#words[2 * at + 1] = high;
  }

  #grow(): void {
    const before = this.#words;
    this.#words = new Int32Array(before.length * 2);
    for (let i = 0; i < before.length; i += 2) {
      if (before[i] === 0) continue;
      this.#hash.low = before[i]!;
      this.#hash.high = before[i + 1]!;
      this.#put(this.#find(), this.#hash.low, this.#hash.high);
    }
  }
}
