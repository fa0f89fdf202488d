/**
 * An ordered set of numbers. It is kept in chunks, so a change stays cheap with millions of ids.
 */

const maxChunkLength = 1024;

export class SortedIds<Id extends number> {
  /** Ascending within and across chunks. No chunk is empty. */
  #chunks: Id[][] = [];
  #size = 0;

  get size(): number {
    return this.#size;
  }

  add(id: Id): void {
    if (this.#size === 0) {
      // Most sets only ever hold one id. An array literal saves memory here, because `push` would
      // allocate spare capacity.
      this.#chunks = [[id]];
    } else {
      const { chunk, chunkIndex, index } = this.#find(id);
      if (chunk[index] === id) return;
      chunk.splice(index, 0, id);
      if (chunk.length > maxChunkLength) {
        this.#chunks.splice(chunkIndex + 1, 0, chunk.splice(maxChunkLength / 2));
      }
    }
    this.#size++;
  }

  delete(id: Id): void {
    const { chunk, chunkIndex, index } = this.#find(id);
    if (chunk[index] !== id) return;
    chunk.splice(index, 1);
    if (chunk.length === 0) this.#chunks.splice(chunkIndex, 1);
    this.#size--;
  }

  /** Returns the greatest id below `limit`. */
  before(limit: number): Id | undefined {
    const { chunk, chunkIndex, index } = this.#find(limit);
    if (index > 0) return chunk[index - 1];
    return chunkIndex > 0 ? this.#chunks[chunkIndex - 1]!.at(-1) : undefined;
  }

  /** Returns the least id above `limit`. */
  after(limit: number): Id | undefined {
    const { chunk, index } = this.#find(limit + 1);
    return chunk[index];
  }

  /** Yields the ids in ascending order. The set may change meanwhile. */
  *[Symbol.iterator](): Iterator<Id> {
    for (let id = this.#chunks[0]?.[0]; id !== undefined;) {
      yield id;
      const { chunk, index } = this.#find(id + 1);
      id = chunk[index];
    }
  }

  /** Finds where `id` is or would be inserted. */
  #find(id: number): { chunk: Id[]; chunkIndex: number; index: number } {
    const chunks = this.#chunks;
    const chunkIndex = bisect(chunks.length - 1, (at) => chunks[at]!.at(-1)! < id);
    const chunk = chunks[chunkIndex] ?? [];
    return { chunk, chunkIndex, index: bisect(chunk.length, (at) => chunk[at]! < id) };
  }
}

/** Returns the first index in [0, length] at which `isBefore` no longer holds. */
export function bisect(length: number, isBefore: (index: number) => boolean): number {
  let from = 0;
  for (let to = length; from < to;) {
    const middle = (from + to) >>> 1;
    if (isBefore(middle)) from = middle + 1;
    else to = middle;
  }
  return from;
}
