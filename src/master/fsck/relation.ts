/**
 * Compares two large multisets of strings ("facts"), such as a table and its index, without storing
 * either. Each string's hash is added to a bucket if it comes from the left set, and subtracted if
 * from the right, so matching strings cancel. A second pass over the same data collects the strings
 * whose buckets are not zero.
 *
 * Invariant: a single mismatch is always detected. Several in one bucket can hide each other with a
 * probability of about 2^-64, or 2^(n-64) if all their counts differ by multiples of 2^n.
 */
import { hashRow, type RowHash } from "../metastore/state-hash.ts";

const defaultBuckets = 65_536;
/** Approximate limit on the strings that the second pass keeps in memory to identify mismatches. */
const maxCollected = 200_000;
const noBytes = new Uint8Array();

/** A string that occurs more often in one of the two multisets than in the other. */
export interface Difference {
  readonly fact: string;
  /** Occurrences on the left minus occurrences on the right. */
  readonly excess: number;
}

export class Relation {
  readonly #low: Int32Array;
  readonly #high: Int32Array;
  readonly #hash: RowHash = { low: 0, high: 0 };
  #facts = 0;
  /**
   * The hash buckets with a mismatch, whose strings the second pass collects. Undefined during the
   * first pass.
   */
  #wanted: Set<number> | undefined;
  readonly #collected = new Map<string, number>();

  constructor(buckets = defaultBuckets) {
    this.#low = new Int32Array(buckets);
    this.#high = new Int32Array(buckets);
  }

  /**
   * Adds `times` occurrences of a string to the comparison: positive for the left multiset,
   * negative for the right one. The string must be latin1.
   */
  add(fact: string, times: number): void {
    const hash = this.#hash;
    hashRow(fact, noBytes, hash);
    const bucket = (hash.high >>> 0) % this.#low.length;
    if (this.#wanted !== undefined) {
      if (!this.#wanted.has(bucket)) return;
      this.#collected.set(fact, (this.#collected.get(fact) ?? 0) + times);
      return;
    }
    this.#facts++;
    this.#sum(bucket, times);
  }

  /**
   * Adds the current hash multiplied by `times` to a bucket, modulo 2^64. `times` can be a byte
   * count, so 32-bit sums would miss a difference of 4 GiB. The hash is made odd so that the
   * product is never zero.
   */
  #sum(bucket: number, times: number): void {
    const low = (this.#hash.low | 1) >>> 0;
    const [timesLow, timesHigh] = [times >>> 0, Math.floor(times / 2 ** 32)];
    // Multiply the low words in 16-bit halves, so that each partial product fits in 48 bits.
    const lower = (low & 0xffff) * timesLow;
    const upper = (low >>> 16) * timesLow + Math.floor(lower / 2 ** 16);
    const high =
      Math.floor(upper / 2 ** 16) +
      Math.imul(low, timesHigh) +
      Math.imul(this.#hash.high, timesLow);
    const sum = (this.#low[bucket]! >>> 0) + (Math.imul(low, timesLow) >>> 0);
    this.#low[bucket] = sum;
    this.#high[bucket] = this.#high[bucket]! + high + (sum >= 2 ** 32 ? 1 : 0);
  }

  /**
   * Ends the first pass. `differing` is the number of buckets with a mismatch; if it is 0, no
   * second pass is needed. `left` is how many of those the second pass will skip to limit memory
   * use.
   */
  collect(): { readonly differing: number; readonly left: number } {
    const differing: number[] = [];
    for (let bucket = 0; bucket < this.#low.length; bucket++) {
      if (this.#low[bucket] !== 0 || this.#high[bucket] !== 0) differing.push(bucket);
    }
    const perBucket = Math.max(1, this.#facts / this.#low.length);
    const fitting = Math.max(1, Math.floor(maxCollected / perBucket));
    this.#wanted = new Set(differing.slice(0, fitting));
    return { differing: differing.length, left: differing.length - this.#wanted.size };
  }

  /** Returns the sorted differences. Call after the second pass. */
  differences(): Difference[] {
    return [...this.#collected]
      .filter(([, excess]) => excess !== 0)
      .map(([fact, excess]) => ({ fact, excess }))
      .sort((a, b) => (a.fact < b.fact ? -1 : 1));
  }
}
