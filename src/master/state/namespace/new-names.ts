/**
 * A negative lookup filter that spares most creates a metastore read for a missing name. Pure.
 *
 * It tracks directories from their creation and stores a 32-bit hash of every name added to them.
 * Untracked directories fall back to the metastore, so the filter may be reset at any time without
 * affecting results. When full, it keeps only the directories that are still empty, which helps
 * workloads that create a tree first and fill it later.
 *
 * Invariants
 * 1. Every name that a tracked directory has ever had is in the filter.
 * 2. The filter sees every change of one state and is reset when that state is replaced. Names that
 *    were rolled back stay in it.
 */
import type { InodeId } from "../../../lib/ids.ts";

/** 6 MiB of hashes, in 8 MiB of tables. */
const maxNames = 1.5 * 2 ** 20;
const tableBits = 6;
const initialSlots = 2 ** 6;
const maxDirectories = 2 ** 16;

export class NewNames {
  readonly #seed: number;
  #directories = new Set<InodeId>();
  /** Tracked directories that have never had an entry. */
  readonly #untouched = new Set<InodeId>();
  /** Caches whether the most recently queried directory is tracked. */
  #last = 0;
  #lastIsKnown = false;
  /** Sharded by the top hash bits, to keep each rehash short. */
  #tables = emptyTables();
  #count = 0;

  /** `seed` should be 32 random bits, so that untrusted clients cannot craft collisions. */
  constructor(seed = 0) {
    this.#seed = seed;
  }

  /** Starts tracking a newly created directory. */
  begin(directory: InodeId): void {
    if (this.#directories.size >= maxDirectories) {
      this.#untouched.clear();
      this.#forgetNames();
    }
    this.#directories.add(directory);
    this.#untouched.add(directory);
    this.#last = 0;
  }

  /** Returns true only if the directory has definitely never had the name. */
  isNew(directory: InodeId, name: string): boolean {
    if (!this.#knows(directory)) return false;
    const hash = hashOf(directory, name, this.#seed);
    return !this.#tableOf(hash).has(hash);
  }

  /** Adds a name and returns the previous result of `isNew`. */
  enter(directory: InodeId, name: string): boolean {
    if (!this.#knows(directory)) return false;
    this.#untouched.delete(directory);
    const hash = hashOf(directory, name, this.#seed);
    if (!this.#tableOf(hash).add(hash)) return false;
    if (++this.#count > maxNames) this.#forgetNames();
    return true;
  }

  #knows(directory: InodeId): boolean {
    if (directory !== this.#last) {
      this.#last = directory;
      this.#lastIsKnown = this.#directories.has(directory);
    }
    return this.#lastIsKnown;
  }

  #tableOf(hash: number): HashTable {
    return this.#tables[hash >>> (32 - tableBits)]!;
  }

  #forgetNames(): void {
    this.#directories = new Set(this.#untouched);
    this.#last = 0;
    this.#tables = emptyTables();
    this.#count = 0;
  }
}

function emptyTables(): readonly HashTable[] {
  return Array.from({ length: 2 ** tableBits }, () => new HashTable());
}

/** A linear-probing set of hashes. Zero marks a free slot. */
class HashTable {
  #slots = new Uint32Array(initialSlots);
  #count = 0;

  has(hash: number): boolean {
    return this.#slots[this.#slotOf(hash)] === hash;
  }

  /** Returns false if the hash was already present. */
  add(hash: number): boolean {
    const at = this.#slotOf(hash);
    if (this.#slots[at] === hash) return false;
    this.#slots[at] = hash;
    if (++this.#count * 4 > this.#slots.length * 3) this.#grow();
    return true;
  }

  /** Returns the hash's slot, or the free slot where it belongs. */
  #slotOf(hash: number): number {
    const slots = this.#slots;
    const mask = slots.length - 1;
    let at = hash & mask;
    for (let found = slots[at]!; found !== 0 && found !== hash; found = slots[at]!) {
      at = (at + 1) & mask;
    }
    return at;
  }

  #grow(): void {
    const before = this.#slots;
    this.#slots = new Uint32Array(before.length * 2);
    for (const hash of before) if (hash !== 0) this.#slots[this.#slotOf(hash)] = hash;
  }
}

/** Returns a nonzero 32-bit hash. */
function hashOf(directory: InodeId, name: string, seed: number): number {
  let hash =
    Math.imul(directory ^ Math.floor(directory / 2 ** 32), 0x9e3779b1) ^ name.length ^ seed;
  for (let i = 0; i < name.length; i++) {
    hash = Math.imul(hash ^ name.charCodeAt(i), 0x5bd1e995);
    hash ^= hash >>> 15;
  }
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
  return (hash ^ (hash >>> 16)) >>> 0 || 1;
}
