/**
 * Which names a directory certainly never had: asked before the state is, it spares most creates a search for what is not
 * there, in the rows of the heap and in those on disk, on every master. Pure.
 *
 * It knows directories from their making on, and for each name that they were given since, a hash of 32 bits. What it does
 * not know it has no opinion on, so it may forget at any time; it decides nothing that the state would decide otherwise.
 * When the names are too many it forgets the directories that have some: who makes a tree first, and fills it then, keeps
 * his pace, up to `maxDirectories` of them.
 *
 * Invariants
 * 1. Every name that a known directory has, or ever had, was entered.
 * 2. It belongs to one state, of which it saw each change since the first directory that it knows; it is begun anew when
 *    the state is replaced. What is taken back stays entered.
 */
import type { InodeId } from "../../../lib/ids.ts";

/** 6 MiB of them lie in 8 MiB. */
const maxNames = 1.5 * 2 ** 20;
const tableBits = 6;
const fewestSlots = 2 ** 6;
const maxDirectories = 2 ** 16;

export class NewNames {
  readonly #seed: number;
  #directories = new Set<InodeId>();
  /** Those of them that were never given a name. */
  readonly #untouched = new Set<InodeId>();
  /** The directory of the last question, most often that of the next: whether it is known. */
  #last = 0;
  #lastIsKnown = false;
  /** By the first bits of the hash: each grows by itself, so that nobody waits while a million hashes are moved. */
  #tables = emptyTables();
  #count = 0;

  /** `seed`: any 32 bits, random ones where strangers choose names: nobody can prepare some that fall on one another. */
  constructor(seed = 0) {
    this.#seed = seed;
  }

  /** A directory was made: nothing was ever in it. */
  begin(directory: InodeId): void {
    if (this.#directories.size >= maxDirectories) {
      this.#untouched.clear();
      this.#forgetNames();
    }
    this.#directories.add(directory);
    this.#untouched.add(directory);
    this.#last = 0;
  }

  /** Whether the directory certainly never had the name. */
  isNew(directory: InodeId, name: string): boolean {
    if (!this.#knows(directory)) return false;
    const hash = hashOf(directory, name, this.#seed);
    return !this.#tableOf(hash).has(hash);
  }

  /** The directory gets the name now; returns what `isNew` said before. */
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

/** Hashes, each at the first free place from its own on; 0 is free. */
class HashTable {
  #slots = new Uint32Array(fewestSlots);
  #count = 0;

  has(hash: number): boolean {
    return this.#slots[this.#placeOf(hash)] === hash;
  }

  /** False: it was there. */
  add(hash: number): boolean {
    const at = this.#placeOf(hash);
    if (this.#slots[at] === hash) return false;
    this.#slots[at] = hash;
    if (++this.#count * 4 > this.#slots.length * 3) this.#grow();
    return true;
  }

  /** Where it is, or would be. */
  #placeOf(hash: number): number {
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
    for (const hash of before) if (hash !== 0) this.#slots[this.#placeOf(hash)] = hash;
  }
}

/** 1 to 2^32 - 1. */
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
