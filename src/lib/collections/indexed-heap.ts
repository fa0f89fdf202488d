/**
 * An indexed binary min-heap. Setting or deleting an item takes O(log n), and iterating over the k
 * lowest items takes O(k log k).
 */
interface Node {
  rank: number;
  /** Breaks ties between equal ranks: the earlier item comes first. */
  sequence: number;
  /** Position in the heap array. */
  index: number;
}

interface Entry<T> extends Node {
  readonly item: T;
}

/** A node of the temporary heap that iteration uses to visit the items in sorted order. */
interface Next<T> extends Node {
  readonly place: Entry<T>;
}

export class IndexedHeap<T> {
  readonly #heap: Entry<T>[] = [];
  readonly #places = new Map<T, Entry<T>>();
  #sequence = 0;

  get size(): number {
    return this.#heap.length;
  }

  rankOf(item: T): number | undefined {
    return this.#places.get(item)?.rank;
  }

  /** Adds or updates an item. It sorts after existing items of the same rank. */
  set(item: T, rank: number): void {
    const sequence = ++this.#sequence;
    let place = this.#places.get(item);
    if (place === undefined) {
      place = { item, rank, sequence, index: this.#heap.length };
      this.#places.set(item, place);
      this.#heap.push(place);
    }
    place.rank = rank;
    place.sequence = sequence;
    sift(this.#heap, place);
  }

  delete(item: T): void {
    const place = this.#places.get(item);
    if (place === undefined) return;
    this.#places.delete(item);
    const last = this.#heap.pop()!;
    if (last === place) return;
    last.index = place.index;
    sift(this.#heap, last);
  }

  /** Yields items in ascending order. The heap must not change during iteration. */
  *[Symbol.iterator](): IterableIterator<T> {
    const nexts: Next<T>[] = [];
    const add = (place: Entry<T> | undefined): void => {
      if (place === undefined) return;
      const next = { place, rank: place.rank, sequence: place.sequence, index: nexts.length };
      nexts.push(next);
      sift(nexts, next);
    };
    add(this.#heap[0]);
    while (nexts.length > 0) {
      const { place } = nexts[0]!;
      const last = nexts.pop()!;
      if (nexts.length > 0) {
        last.index = 0;
        sift(nexts, last);
      }
      yield place.item;
      add(this.#heap[2 * place.index + 1]);
      add(this.#heap[2 * place.index + 2]);
    }
  }
}

/** Sifts a node up or down from `node.index` to restore heap order. */
function sift<N extends Node>(heap: N[], node: N): void {
  let { index } = node;
  const put = (moved: N, to: number): void => {
    heap[to] = moved;
    moved.index = to;
  };
  while (index > 0) {
    const up = (index - 1) >> 1;
    if (!isBefore(node, heap[up]!)) break;
    put(heap[up]!, index);
    index = up;
  }
  for (;;) {
    let down = 2 * index + 1;
    if (down >= heap.length) break;
    if (down + 1 < heap.length && isBefore(heap[down + 1]!, heap[down]!)) down += 1;
    if (!isBefore(heap[down]!, node)) break;
    put(heap[down]!, index);
    index = down;
  }
  put(node, index);
}

function isBefore(one: Node, other: Node): boolean {
  return one.rank < other.rank || (one.rank === other.rank && one.sequence < other.sequence);
}
