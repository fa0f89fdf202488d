/**
 * An indexed binary min-heap of row numbers. Adding or deleting a row takes O(log n), and iterating
 * over the k lowest takes O(k log k).
 */
import { Column } from "./column.ts";

export class RowHeap {
  readonly #rankOf: (row: number) => number;
  readonly #positions: Column;
  readonly #rows = new Column(Int32Array);
  #size = 0;

  /**
   * @param rankOf Must not change for a row while that is in the heap.
   * @param positions Heaps that never hold the same row can share this column.
   */
  constructor(rankOf: (row: number) => number, positions = new Column(Int32Array)) {
    this.#rankOf = rankOf;
    this.#positions = positions;
  }

  get size(): number {
    return this.#size;
  }

  /** Adds a row that is not in the heap. */
  add(row: number): void {
    this.#sift(row, this.#size++);
  }

  /** Deletes a row that is in the heap. */
  delete(row: number): void {
    const last = this.#rows.get(--this.#size);
    if (last !== row) this.#sift(last, this.#positions.get(row));
  }

  /** Yields the rows of several heaps in ascending order. They must not change meanwhile. */
  static *ascending(heaps: readonly RowHeap[]): Generator<number, undefined> {
    // The nodes whose parents have been yielded, as a heap in a plain array.
    const frontier: { heap: RowHeap; position: number; rank: number }[] = [];
    const push = (heap: RowHeap, position: number): void => {
      if (position >= heap.#size) return;
      const node = { heap, position, rank: heap.#rankOf(heap.#rows.get(position)) };
      let at = frontier.length;
      for (; at > 0 && node.rank < frontier[(at - 1) >> 1]!.rank; at = (at - 1) >> 1) {
        frontier[at] = frontier[(at - 1) >> 1]!;
      }
      frontier[at] = node;
    };
    for (const heap of heaps) push(heap, 0);
    while (frontier.length > 0) {
      const { heap, position } = frontier[0]!;
      yield heap.#rows.get(position);
      const last = frontier.pop()!;
      let at = 0;
      for (let down = 1; down < frontier.length; at = down, down = 2 * at + 1) {
        if (frontier[down]!.rank > (frontier[down + 1]?.rank ?? Infinity)) down += 1;
        if (frontier[down]!.rank >= last.rank) break;
        frontier[at] = frontier[down]!;
      }
      if (frontier.length > 0) frontier[at] = last;
      push(heap, 2 * position + 1);
      push(heap, 2 * position + 2);
    }
  }

  /** Puts a row at the vacant position `at`, and moves it up or down to restore heap order. */
  #sift(row: number, at: number): void {
    const rank = this.#rankOf(row);
    for (; at > 0 && rank < this.#rankAt((at - 1) >> 1); at = (at - 1) >> 1) {
      this.#put(this.#rows.get((at - 1) >> 1), at);
    }
    for (let down = 2 * at + 1; down < this.#size; at = down, down = 2 * at + 1) {
      if (down + 1 < this.#size && this.#rankAt(down + 1) < this.#rankAt(down)) down += 1;
      if (this.#rankAt(down) >= rank) break;
      this.#put(this.#rows.get(down), at);
    }
    this.#put(row, at);
  }

  #rankAt(position: number): number {
    return this.#rankOf(this.#rows.get(position));
  }

  #put(row: number, position: number): void {
    this.#rows.set(position, row);
    this.#positions.set(row, position);
  }
}
