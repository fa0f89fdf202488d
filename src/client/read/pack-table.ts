/**
 * Remembers in which pack file and slot the small objects of data sets are cached on this machine.
 * An epoch reads each file once, so remembering its own location would save nothing. But the index
 * of its pack names 511 others, and then they need no call to the worker.
 *
 * It is a hash table of 8 bytes per object, with only 32 bits of each id. The reader checks the slot, so
 * an entry may be wrong or stale. Entries are never deleted: a full table starts again. Other threads
 * read it without a lock, even while it grows.
 */
import { indexBytes, slotBytes, slotCount, slotField } from "../../blocks/pack-slots.ts";
import { isDataSetId, type WriteId } from "../../lib/ids.ts";

/** The largest table takes 128 MiB, and holds 12 million objects. */
const capacity = { first: 2 ** 12, max: 2 ** 24 };
const maxLoad = 3 / 4;
/** So many packs hold 1 TiB. */
export const maxPacks = 2 ** 17;

/** Returns where the object with this write id may be: `slotCount` times a pack's number, plus a slot. */
export function findSlot(pairs: Uint32Array, writeId: WriteId): number | undefined {
  const value = pairs[indexOf(pairs, writeId >>> 0) + 1]!;
  return value === 0 ? undefined : value - 1;
}

export class PackTable<Pack extends { readonly key: string }> {
  #pairs: Uint32Array<SharedArrayBuffer> | undefined;
  #count = 0;
  #packs: Pack[] = [];
  /** The positions in `#packs`, by key. */
  readonly #numbers = new Map<string, number>();

  /** Pairs of a hash and a value, which is 0 if the pair is free. The array grows in place. */
  get pairs(): Uint32Array<SharedArrayBuffer> {
    const limits = { maxByteLength: 8 * capacity.max };
    return (this.#pairs ??= new Uint32Array(new SharedArrayBuffer(8 * capacity.first, limits)));
  }

  /** Returns where the object with this write id may be. */
  find(writeId: WriteId): { pack: Pack; number: number; slot: number } | undefined {
    const position = this.#pairs && findSlot(this.#pairs, writeId);
    if (position === undefined) return undefined;
    const number = Math.floor(position / slotCount);
    return { pack: this.#packs[number]!, number, slot: position % slotCount };
  }

  /** Adds the objects in the index of a pack file. */
  add(pack: Pack, index: Buffer): void {
    this.#makeRoom();
    const number = this.#numbers.get(pack.key) ?? this.#packs.push(pack) - 1;
    this.#numbers.set(pack.key, number);
    for (let start = 0; start < indexBytes; start += slotBytes) {
      const writeId = index.readDoubleLE(start + slotField.writeId) as WriteId;
      if (isDataSetId(writeId))
        this.#set(writeId >>> 0, 1 + number * slotCount + start / slotBytes);
    }
  }

  #makeRoom(): void {
    const { pairs } = this;
    const hasRoom = this.#count + slotCount <= (maxLoad * pairs.length) / 2;
    if (hasRoom && this.#packs.length < maxPacks) return;
    this.#count = 0;
    if (hasRoom || pairs.length === 2 * capacity.max) {
      pairs.fill(0);
      this.#packs = [];
      this.#numbers.clear();
      return;
    }
    const old = pairs.slice();
    pairs.fill(0).buffer.grow(2 * pairs.byteLength);
    for (let at = 0; at < old.length; at += 2)
      if (old[at + 1] !== 0) this.#set(old[at]!, old[at + 1]!);
  }

  #set(hash: number, value: number): void {
    const { pairs } = this;
    const at = indexOf(pairs, hash);
    if (pairs[at + 1] === 0) this.#count++;
    pairs[at] = hash;
    pairs[at + 1] = value;
  }
}

/** Returns the start of the pair with this hash, or of the free one that would get it. */
function indexOf(pairs: Uint32Array, hash: number): number {
  const { length } = pairs;
  let at = (2 * hash) % length;
  while (pairs[at + 1] !== 0 && pairs[at] !== hash) at = (at + 2) % length;
  return at;
}
