/**
 * Remembers in which pack file and slot the small objects of data sets are cached on this machine. An epoch
 * reads each file once, so remembering its own place would save nothing. But the index of its pack
 * names 511 others, and then they need no call to the worker.
 *
 * It is a hash table of 8 bytes per object, with only 32 bits of each id. The reader checks the slot, so
 * an entry may be wrong or stale. Entries are never deleted: a full table starts again.
 */
import { indexBytes, slotBytes, slotCount, slotField } from "../../blocks/pack-slots.ts";
import { isDataSetId, type WriteId } from "../../lib/ids.ts";

/** The largest table takes 128 MiB, and holds 12 million objects. */
const capacity = { first: 2 ** 12, max: 2 ** 24 };
const maxLoad = 3 / 4;
/** So many packs hold 1 TiB. */
const maxPacks = 2 ** 17;

export class PackTable<Pack extends { readonly key: string }> {
  /** Pairs of a hash and a value, which is 0 if the pair is free. */
  #pairs = new Uint32Array(0);
  #count = 0;
  #packs: Pack[] = [];
  /** The positions in `#packs`, by key. */
  readonly #numbers = new Map<string, number>();

  /** Returns where the object with this write id may be. */
  find(writeId: WriteId): { pack: Pack; slot: number } | undefined {
    const value = this.#count === 0 ? 0 : this.#pairs[this.#placeOf(writeId >>> 0) + 1]!;
    if (value === 0) return undefined;
    return {
      pack: this.#packs[Math.floor((value - 1) / slotCount)]!,
      slot: (value - 1) % slotCount,
    };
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
    const old = this.#pairs;
    const hasRoom = this.#count + slotCount <= (maxLoad * old.length) / 2;
    if (hasRoom && this.#packs.length < maxPacks) return;
    this.#count = 0;
    if (hasRoom || old.length === 2 * capacity.max) {
      old.fill(0);
      this.#packs = [];
      this.#numbers.clear();
      return;
    }
    this.#pairs = new Uint32Array(Math.max(2 * capacity.first, 2 * old.length));
    for (let at = 0; at < old.length; at += 2)
      if (old[at + 1] !== 0) this.#set(old[at]!, old[at + 1]!);
  }

  #set(hash: number, value: number): void {
    const at = this.#placeOf(hash);
    if (this.#pairs[at + 1] === 0) this.#count++;
    this.#pairs[at] = hash;
    this.#pairs[at + 1] = value;
  }

  /** Returns the start of the pair with this hash, or of the free one that would get it. */
  #placeOf(hash: number): number {
    const pairs = this.#pairs;
    let at = (2 * hash) % pairs.length;
    while (pairs[at + 1] !== 0 && pairs[at] !== hash) at = (at + 2) % pairs.length;
    return at;
  }
}
