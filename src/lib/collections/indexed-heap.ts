/**
 * Items in the order of a number that each of them has: a binary heap that knows where its items are. To set or to remove
 * one takes O(log n), to look at the k lowest ones O(k log k), however many there are.
 */
interface Node {
  rank: number;
  /** Of two of one rank the earlier one comes first. */
  sequence: number;
  /** Its place in the heap that it is in. */
  index: number;
}

interface Place<T> extends Node {
  readonly item: T;
}

/** A place that is next behind all that was yielded. */
interface Next<T> extends Node {
  readonly place: Place<T>;
}

export class IndexedHeap<T> {
  readonly #heap: Place<T>[] = [];
  readonly #places = new Map<T, Place<T>>();
  #sequence = 0;

  get size(): number {
    return this.#heap.length;
  }

  /** The rank of an item; `undefined` when it is not here. */
  rankOf(item: T): number | undefined {
    return this.#places.get(item)?.rank;
  }

  /** Adds an item, or moves it: behind all others of that rank. */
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
    settle(this.#heap, place);
  }

  delete(item: T): void {
    const place = this.#places.get(item);
    if (place === undefined) return;
    this.#places.delete(item);
    const last = this.#heap.pop()!;
    if (last === place) return;
    last.index = place.index;
    settle(this.#heap, last);
  }

  /** The items, the lowest first. Nothing may be set or deleted while somebody goes through them. */
  *[Symbol.iterator](): IterableIterator<T> {
    const nexts: Next<T>[] = [];
    const add = (place: Place<T> | undefined): void => {
      if (place === undefined) return;
      const next = { place, rank: place.rank, sequence: place.sequence, index: nexts.length };
      nexts.push(next);
      settle(nexts, next);
    };
    add(this.#heap[0]);
    while (nexts.length > 0) {
      const { place } = nexts[0]!;
      const last = nexts.pop()!;
      if (nexts.length > 0) {
        last.index = 0;
        settle(nexts, last);
      }
      yield place.item;
      add(this.#heap[2 * place.index + 1]);
      add(this.#heap[2 * place.index + 2]);
    }
  }
}

/** Brings a node to where it belongs from `node.index`, the only place that may be wrong. */
function settle<N extends Node>(heap: N[], node: N): void {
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
