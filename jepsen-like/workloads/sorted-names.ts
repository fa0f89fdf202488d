/** Very many names in order: adding one, and finding those behind another, costs little however many there are. */

/** A piece with more is cut in two. */
const maxInPiece = 1024;

export class SortedNames {
  readonly #all = new Set<string>();
  /** In order, and so are the names in each; only the first may be empty. */
  readonly #pieces: string[][] = [[]];

  has(name: string): boolean {
    return this.#all.has(name);
  }

  /** It must be new. */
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

  /** All that are greater, in order. */
  *after(name: string): Generator<string> {
    for (let at = this.#pieceOf(name); at < this.#pieces.length; at++) {
      const piece = this.#pieces[at]!;
      for (let i = placeOf(piece, (each) => each > name); i < piece.length; i++) yield piece[i]!;
    }
  }

  /** The last that begins at or before the name, or the first. */
  #pieceOf(name: string): number {
    return Math.max(0, placeOf(this.#pieces, ([first = ""]) => first > name) - 1);
  }
}

/** Place of the first for which it is true, or the length: it must be so for all behind that. */
function placeOf<T>(sorted: readonly T[], isBehind: (each: T) => boolean): number {
  let [from, to] = [0, sorted.length];
  while (from < to) {
    const middle = (from + to) >> 1;
    if (isBehind(sorted[middle]!)) to = middle;
    else from = middle + 1;
  }
  return from;
}
