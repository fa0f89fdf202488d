/**
 * A key set that is sorted lazily, by incremental quicksort. The key space is divided into
 * consecutive ranges ("pieces"), and a piece is sorted only when a read visits it. The first read
 * of a set of n keys takes about 2n comparisons; later reads sort only their own range.
 *
 * Invariants
 * 1. A piece holds the keys from its `low` up to the next piece's `low`. The first `low` is "".
 * 2. Keys are returned only from pieces that are sorted and free of duplicates.
 */
import { bisect } from "../../../lib/collections/sorted-ids.ts";

const maxInLeaf = 512;
/** Number of keys sampled to choose a pivot. */
const sampleLength = 31;
/**
 * Smallest fraction of the keys that each side of a quicksort partition must get. A more uneven
 * split falls back to a full sort, which avoids quadratic time on adversarial or repeated keys.
 */
const minPart = 1 / 16;

/**
 * Keeps a separate sorted set for each kind of row, identified by the key's first character.
 * Listing sessions, for example, then does not have to sort the keys of all files.
 */
export class KeysByKind {
  /** Indexed by the code of the key's first character (at most 0xff). */
  readonly #kinds: (SortedKeys | undefined)[] = [];

  /** A key may be added more than once. */
  add(key: string): void {
    (this.#kinds[key.charCodeAt(0)] ??= new SortedKeys()).add(key);
  }

  /** Yields the keys in [from, to) in order. No other call is allowed during iteration. */
  *range(from: string, to: string): Generator<string> {
    for (const kind of this.#kindsIn(from, to)) yield* kind.range(from, to);
  }

  /** Like `range`, in descending order. */
  *backwards(from: string, to: string): Generator<string> {
    for (const kind of this.#kindsIn(from, to).reverse()) yield* kind.backwards(from, to);
  }

  #kindsIn(from: string, to: string): SortedKeys[] {
    const kinds = this.#kinds.slice(from.charCodeAt(0) || 0, to.charCodeAt(0) + 1);
    return kinds.filter((kind) => kind !== undefined);
  }
}

interface Piece {
  readonly low: string;
  keys: string[];
  isSorted: boolean;
}

export class SortedKeys {
  readonly #pieces: Piece[] = [{ low: "", keys: [], isSorted: true }];
  #added: string[] = [];

  /** A key may be added more than once. */
  add(key: string): void {
    this.#added.push(key);
  }

  /** Yields the keys in [from, to) in order. No other call is allowed during iteration. */
  *range(from: string, to: string): Generator<string> {
    this.#takeAdded();
    let c = this.#leafFrom(from);
    for (;;) {
      const { keys } = this.#pieces[c]!;
      for (let i = lowerBound(keys, from); i < keys.length; i++) {
        const key = keys[i]!;
        if (key >= to) return;
        yield key;
      }
      const next = this.#pieces[c + 1];
      if (next === undefined || next.low >= to) return;
      c = this.#leafFrom(next.low);
    }
  }

  /** Like `range`, in descending order. */
  *backwards(from: string, to: string): Generator<string> {
    this.#takeAdded();
    for (let before = to; before > from;) {
      const { low, keys } = this.#pieces[this.#leafBefore(before)]!;
      for (let i = lowerBound(keys, before) - 1; i >= 0; i--) {
        const key = keys[i]!;
        if (key < from) return;
        yield key;
      }
      before = low;
    }
  }

  /** Appends each newly added key to the key range (`Piece`) that it falls in, without sorting. */
  #takeAdded(): void {
    const added = this.#added;
    if (added.length === 0) return;
    this.#added = [];
    const pieces = this.#pieces;
    if (pieces.length === 1 && pieces[0]!.keys.length === 0) {
      pieces[0] = { low: "", keys: added, isSorted: false };
      return;
    }
    let c = 0;
    for (const key of added) {
      // Try the key range that received the previous key before searching, because the keys of one
      // directory usually arrive together.
      const next = pieces[c + 1];
      if (key < pieces[c]!.low || (next !== undefined && key >= next.low)) c = this.#pieceOf(key);
      const piece = pieces[c]!;
      piece.keys.push(key);
      piece.isSorted = false;
    }
  }

  /** Returns the index of the last key range in `#pieces` that starts at or before `key`. */
  #pieceOf(key: string): number {
    return bisect(this.#pieces.length, (at) => this.#pieces[at]!.low <= key) - 1;
  }

  /** Sorts the key range that would contain `key`, and returns its index in `#pieces`. */
  #leafFrom(key: string): number {
    let c = this.#pieceOf(key);
    while (this.#divide(c)) if (this.#pieces[c + 1]!.low <= key) c++;
    return c;
  }

  /**
   * Sorts the key range just below `key`, and returns its index in `#pieces`. `key` must not be
   * empty.
   */
  #leafBefore(key: string): number {
    let c = this.#pieceOf(key);
    if (this.#pieces[c]!.low === key) c--;
    while (this.#divide(c)) if (this.#pieces[c + 1]!.low < key) c++;
    return c;
  }

  /**
   * Splits the key range `#pieces[c]` in two if it is large, and returns true. Otherwise sorts it
   * and returns false.
   */
  #divide(c: number): boolean {
    const piece = this.#pieces[c]!;
    if (piece.keys.length > maxInLeaf) {
      const halves = piece.isSorted ? cut(piece) : partition(piece);
      if (halves !== undefined) {
        this.#pieces.splice(c, 1, ...halves);
        return true;
      }
    }
    if (piece.isSorted) return false;
    piece.keys = distinct(piece.keys.sort());
    piece.isSorted = true;
    return piece.keys.length > maxInLeaf && this.#divide(c);
  }
}

/** Splits a sorted piece in half. */
function cut({ low, keys }: Piece): [Piece, Piece] {
  const middle = keys.length >>> 1;
  return [
    { low, keys: keys.slice(0, middle), isSorted: true },
    { low: keys[middle]!, keys: keys.slice(middle), isSorted: true },
  ];
}

/** Partitions an unsorted piece near its median. Returns undefined if the split is too uneven. */
function partition({ low, keys }: Piece): [Piece, Piece] | undefined {
  const sample: string[] = [];
  for (let i = 0; i < sampleLength; i++) {
    sample.push(keys[Math.floor((i * keys.length) / sampleLength)]!);
  }
  const pivot = sample.sort()[sampleLength >>> 1]!;
  const below: string[] = [];
  const others: string[] = [];
  for (const key of keys) (key < pivot ? below : others).push(key);
  if (Math.min(below.length, others.length) < keys.length * minPart) return undefined;
  return [
    { low, keys: below, isSorted: false },
    { low: pivot, keys: others, isSorted: false },
  ];
}

/** Removes duplicates from a sorted array in place. */
function distinct(sorted: string[]): string[] {
  let count = 0;
  for (const key of sorted) {
    if (count === 0 || key !== sorted[count - 1]) sorted[count++] = key;
  }
  sorted.length = count;
  return sorted;
}

/** Returns the index of the first key that is not less than `key`. */
function lowerBound(keys: readonly string[], key: string): number {
  return bisect(keys.length, (at) => keys[at]! < key);
}
