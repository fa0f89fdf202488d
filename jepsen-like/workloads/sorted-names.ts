/** A sorted set of names, stored in pieces so that inserts and range scans stay cheap. */

/** Larger pieces are split in two. */
const maxInPiece = 1024;

export class SortedNames {
  readonly #all = new Set<string>();
  /** Sorted pieces of sorted names. Only the first may be empty. */
  readonly #pieces: string[][] = [[]];

  has(name: string): boolean {
    return this.#all.has(name);
  }

  /** Adds a name, which must not already be present. */
  add(name: string): void {
    this.#all.add(name);
    const at = this.#pieceOf(name);
    const piece = this.#pieces[at]!;
    piece.splice(
      placeOf(piece, (each) => each > name),
      0,
      name,
    );
    if (piece.length <= maxInPiece) return;
    this.#pieces.splice(at + 1, 0, piece.splice(maxInPiece / 2));
  }

  /** Yields the names greater than `name`, in order. */
  *after(name: string): Generator<string> {
    for (let at = this.#pieceOf(name); at < this.#pieces.length; at++) {
      const piece = this.#pieces[at]!;
      for (let i = placeOf(piece, (each) => each > name); i < piece.length; i++) yield piece[i]!;
    }
  }

  /** Returns the index of the last piece that starts at or before `name`, or 0. */
  #pieceOf(name: string): number {
    return Math.max(0, placeOf(this.#pieces, ([first = ""]) => first > name) - 1);
  }
}

/** Returns the first index at which the monotonic predicate holds, or the length. */
function placeOf<T>(sorted: readonly T[], isBehind: (each: T) => boolean): number {
  let [from, to] = [0, sorted.length];
  while (from < to) {
    const middle = (from + to) >> 1;
    if (isBehind(sorted[middle]!)) to = middle;
    else from = middle + 1;
  }
  return from;
}
