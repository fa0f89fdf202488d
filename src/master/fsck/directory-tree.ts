/**
 * Finds directories that are unreachable from a root, or that understate their height (the length
 * in bytes of the longest path below them). Uses 25 bytes per directory and does no I/O.
 *
 * Invariant: directories are added in id order.
 */
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { InodeId } from "../../lib/ids.ts";

const initialCapacity = 1024;
const unknown = 0;
const pending = 1;
const reached = 2;
const unreached = 3;
/** Number of directories examined between yields. */
const sliceLength = 20_000;

export class DirectoryTree {
  #ids = new Float64Array(initialCapacity);
  #parents = new Float64Array(initialCapacity);
  #heights = new Uint32Array(initialCapacity);
  /**
   * For each directory, its subtree height (the longest path below it, in bytes) plus its own name.
   * The height recorded in its parent must be at least this large.
   */
  #reaches = new Uint32Array(initialCapacity);
  #count = 0;

  /** Adds a directory. `parent` is 0 for a root. */
  add(
    id: InodeId,
    parent: InodeId | 0,
    { height, reach }: { readonly height: number; readonly reach: number },
  ): void {
    if (this.#count === this.#ids.length) {
      this.#ids = grown(this.#ids);
      this.#parents = grown(this.#parents);
      this.#heights = grown(this.#heights);
      this.#reaches = grown(this.#reaches);
    }
    this.#heights[this.#count] = height;
    this.#reaches[this.#count] = reach;
    this.#ids[this.#count] = id;
    this.#parents[this.#count++] = parent;
  }

  has(id: InodeId): boolean {
    return this.#indexOf(id) >= 0;
  }

  /** Returns the parent, or undefined for a root or a non-directory. */
  parentOf(id: InodeId): InodeId | undefined {
    const index = this.#indexOf(id);
    const parent = index < 0 ? 0 : this.#parents[index]!;
    return parent === 0 ? undefined : (parent as InodeId);
  }

  /**
   * Yields directories that are unreachable because their ancestors include a cycle or a
   * non-directory. Periodically yields undefined so that the caller can pause.
   */
  *unreached(): Generator<InodeId | undefined, void> {
    const states = new Uint8Array(this.#count);
    const path: number[] = [];
    for (let start = 0; start < this.#count; start++) {
      if (start % sliceLength === sliceLength - 1) yield undefined;
      let at = start;
      let end = unknown;
      while (end === unknown) {
        if (at < 0 || states[at] === pending) end = unreached;
        else if (states[at] !== unknown) end = states[at]!;
        else {
          path.push(at);
          states[at] = pending;
          const parent = this.#parents[at]!;
          if (parent === 0) end = reached;
          else at = this.#indexOf(parent as InodeId);
        }
      }
      for (const index of path) states[index] = end;
      path.length = 0;
      if (states[start] === unreached) yield this.#ids[start] as InodeId;
    }
  }

  /**
   * Yields directories whose recorded height (the length of the longest path below them) is too
   * small to cover a subdirectory. Periodically yields undefined so that the caller can pause.
   */
  *tooLow(): Generator<{ id: InodeId; height: number; wanted: number } | undefined, void> {
    for (let index = 0; index < this.#count; index++) {
      if (index % sliceLength === sliceLength - 1) yield undefined;
      const above = this.#indexOf(this.#parents[index] as InodeId);
      if (above < 0 || this.#heights[above]! >= this.#reaches[index]!) continue;
      const [height, wanted] = [this.#heights[above]!, this.#reaches[index]!];
      yield { id: this.#ids[above] as InodeId, height, wanted };
    }
  }

  /** Returns the array index of a directory, or -1. */
  #indexOf(id: InodeId): number {
    const low = bisect(this.#count, (at) => this.#ids[at]! < id);
    return low < this.#count && this.#ids[low] === id ? low : -1;
  }
}

function grown<T extends Float64Array<ArrayBuffer> | Uint32Array<ArrayBuffer>>(array: T): T {
  const larger = new (array.constructor as new (length: number) => T)(2 * array.length);
  larger.set(array);
  return larger;
}
