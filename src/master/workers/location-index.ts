/**
 * A hash index from inode id to a row of the location table, for millions of inodes. It uses linear
 * probing in many small shards that grow independently, so rehashing never causes a long pause. The
 * index stores only row numbers, and reads the inode ids from the location table.
 *
 * Invariant: there is no empty slot between the slot that an inode hashes to and the slot where it
 * is stored.
 */
import type { InodeId } from "../../lib/ids.ts";

const shardCount = 1024;
const initialSlots = 16;

interface Shard {
  /** The hash table. Each entry is a row number of the location table plus 1, or 0 if empty. */
  slots: Int32Array;
  count: number;
}

export class LocationIndex {
  readonly #inodeAt: (row: number) => InodeId;
  readonly #shards: Shard[] = Array.from({ length: shardCount }, () => ({
    slots: new Int32Array(initialSlots),
    count: 0,
  }));

  /** @param inodeAt Returns the inode stored in a row. */
  constructor(inodeAt: (row: number) => InodeId) {
    this.#inodeAt = inodeAt;
  }

  /** Returns the inode's row, or -1 if it has none. */
  get(inode: InodeId): number {
    const { slots } = this.#shardOf(inode);
    return slots[this.#find(slots, inode)]! - 1;
  }

  set(inode: InodeId, row: number): void {
    const shard = this.#shardOf(inode);
    const at = this.#find(shard.slots, inode);
    const isNew = shard.slots[at] === 0;
    shard.slots[at] = row + 1;
    if (isNew && ++shard.count * 3 > shard.slots.length * 2) this.#grow(shard);
  }

  delete(inode: InodeId): void {
    const shard = this.#shardOf(inode);
    const { slots } = shard;
    const mask = slots.length - 1;
    let hole = this.#find(slots, inode);
    if (slots[hole] === 0) return;
    shard.count--;
    // Backward-shift deletion: move displaced entries into the hole.
    for (let at = (hole + 1) & mask; slots[at] !== 0; at = (at + 1) & mask) {
      const home = hashOf(this.#inodeAt(slots[at]! - 1)) & mask;
      if (((at - home) & mask) < ((at - hole) & mask)) continue;
      slots[hole] = slots[at]!;
      hole = at;
    }
    slots[hole] = 0;
  }

  #shardOf(inode: InodeId): Shard {
    return this.#shards[hashOf(inode) >>> 22]!;
  }

  /** Returns the inode's slot, or the empty slot where it would be inserted. */
  #find(slots: Int32Array, inode: InodeId): number {
    const mask = slots.length - 1;
    let at = hashOf(inode) & mask;
    while (slots[at] !== 0 && this.#inodeAt(slots[at]! - 1) !== inode) at = (at + 1) & mask;
    return at;
  }

  #grow(shard: Shard): void {
    const before = shard.slots;
    shard.slots = new Int32Array(before.length * 2);
    for (const slot of before) {
      if (slot !== 0) shard.slots[this.#find(shard.slots, this.#inodeAt(slot - 1))] = slot;
    }
  }
}

/** Returns an unsigned 32-bit hash. */
function hashOf(inode: InodeId): number {
  let hash = Math.imul(inode ^ Math.floor(inode / 2 ** 32), 0x9e3779b1);
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  return (hash ^ (hash >>> 13)) >>> 0;
}
