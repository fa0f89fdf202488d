/**
 * Gives each block file id a row number, which is reused after the id is deleted.
 *
 * This is a chained hash table with linear hashing (Litwin, 1980). It grows by splitting one bucket
 * at a time, so it never pauses to rehash. Unlike a Map, it can exceed 2^24 entries.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import { Column } from "../../lib/collections/column.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";

const none = -1;

/** Returns a 32-bit hash. Different seeds give independent hashes. */
export function hashOf({ inode, writeId, stripe = none }: BlockFileId, seed = 0): number {
  return mix(mix(mix(Math.imul(seed + 1, 0x9e3779b1), inode), writeId), stripe) >>> 0;
}

function mix(hash: number, value: number): number {
  let mixed = Math.imul(hash ^ value, 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 15) ^ (value / 2 ** 32), 0xc2b2ae35);
  return mixed ^ (mixed >>> 16);
}

export class IdRows {
  readonly #inodes = new Column(Float64Array);
  readonly #writeIds = new Column(Float64Array);
  readonly #stripes = new Column(Float64Array);
  /** The next row in the same bucket, or in the list of free rows. */
  readonly #next = new Column(Int32Array);
  /** The first row of each bucket. There are as many buckets as rows, and at least one. */
  readonly #buckets = new Column(Int32Array);
  #free = none;
  #rowCount = 0;
  #size = 0;

  constructor() {
    this.#buckets.set(0, none);
  }

  get size(): number {
    return this.#size;
  }

  /** One more than the highest row that was ever used. */
  get rowCount(): number {
    return this.#rowCount;
  }

  find(id: BlockFileId): number | undefined {
    const { inode, writeId, stripe = none } = id;
    for (let row = this.#buckets.get(this.#bucketOf(id)); row !== none; row = this.#next.get(row)) {
      const isSame = this.#inodes.get(row) === inode && this.#writeIds.get(row) === writeId;
      if (isSame && this.#stripes.get(row) === stripe) return row;
    }
    return undefined;
  }

  inodeAt(row: number): InodeId {
    return this.#inodes.get(row) as InodeId;
  }

  idAt(row: number): BlockFileId {
    // `Math.floor` lets V8 store these as small integers instead of heap-allocated doubles.
    const inode = Math.floor(this.#inodes.get(row)) as InodeId;
    const writeId = Math.floor(this.#writeIds.get(row)) as WriteId;
    const stripe = this.#stripes.get(row);
    return stripe === none ? { inode, writeId } : { inode, writeId, stripe };
  }

  /** Adds an id that is not in the table, and returns its row. */
  add(id: BlockFileId): number {
    const row = this.#free === none ? this.#grow() : this.#free;
    if (row === this.#free) this.#free = this.#next.get(row);
    this.#inodes.set(row, id.inode);
    this.#writeIds.set(row, id.writeId);
    this.#stripes.set(row, id.stripe ?? none);
    this.#link(row);
    this.#size += 1;
    return row;
  }

  delete(row: number): void {
    const bucket = this.#bucketOf(this.idAt(row));
    let before = this.#buckets.get(bucket);
    if (before === row) this.#buckets.set(bucket, this.#next.get(row));
    else {
      while (this.#next.get(before) !== row) before = this.#next.get(before);
      this.#next.set(before, this.#next.get(row));
    }
    this.#next.set(row, this.#free);
    this.#free = row;
    this.#size -= 1;
  }

  /** Adds a row and a bucket, which takes over its share of the rows of an older bucket. */
  #grow(): number {
    const added = this.#rowCount++;
    if (added === 0) return added;
    const split = added - 2 ** (31 - Math.clz32(added));
    let row = this.#buckets.get(split);
    this.#buckets.set(split, none);
    this.#buckets.set(added, none);
    while (row !== none) {
      const next = this.#next.get(row);
      this.#link(row);
      row = next;
    }
    return added;
  }

  #link(row: number): void {
    const bucket = this.#bucketOf(this.idAt(row));
    this.#next.set(row, this.#buckets.get(bucket));
    this.#buckets.set(bucket, row);
  }

  #bucketOf(id: BlockFileId): number {
    if (this.#rowCount <= 1) return 0;
    const mask = -1 >>> Math.clz32(this.#rowCount - 1);
    const bucket = hashOf(id) & mask;
    return bucket < this.#rowCount ? bucket : bucket & (mask >>> 1);
  }
}
