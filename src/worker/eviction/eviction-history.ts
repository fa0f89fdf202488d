/**
 * A ghost table: remembers 16 bits about data that is not cached, in 4 bytes per key. It stores
 * fingerprints instead of keys, so a few lookups in a thousand return another key's value.
 *
 * Fingerprints cannot be rehashed, so the table grows by adding a generation, and forgets by
 * dropping the oldest one.
 */

/** The history covers at least this many times the bytes that the cache holds. */
const coverage = 12;
const minSlots = 16_384;
/** Limits the memory to 256 MiB. */
const maxSlots = 2 ** 26;
const maxLoad = 0.75;

interface Generation {
  /** Open addressing. A slot is 0, or a fingerprint in its high half and a value in the low half. */
  readonly slots: Uint32Array;
  count: number;
  /** Total size of the data that its keys stand for. */
  bytes: number;
}

/** Keys are 48-bit hashes. */
export class GhostTable {
  readonly #cacheBytes: number;
  /** The newest comes first. */
  readonly #generations: Generation[] = [];

  constructor(cacheBytes: number) {
    this.#cacheBytes = cacheBytes;
  }

  get(key: number): number | undefined {
    for (const { slots } of this.#generations) {
      const slot = slots[positionOf(slots, key)]!;
      if (slot !== 0) return slot & 0xffff;
    }
    return undefined;
  }

  set(key: number, value: number, bytes: number): void {
    let home = this.#generations.find(({ slots }) => slots[positionOf(slots, key)] !== 0);
    if (home === undefined) {
      home = this.#withRoom();
      home.count += 1;
      home.bytes += bytes;
    }
    home.slots[positionOf(home.slots, key)] = (fingerprintOf(key) << 16) | value;
  }

  #withRoom(): Generation {
    const generations = this.#generations;
    const [newest] = generations;
    if (newest !== undefined && newest.count < maxLoad * newest.slots.length) return newest;
    let [kept, bytes, slotCount] = [0, 0, 0];
    for (const { slots, bytes: covered } of generations) {
      if (bytes >= coverage * this.#cacheBytes || 1.5 * (slotCount + slots.length) > maxSlots)
        break;
      kept += 1;
      bytes += covered;
      slotCount += slots.length;
    }
    const slots = new Uint32Array(Math.max(minSlots, Math.floor(slotCount / 2)));
    generations.length = kept;
    generations.unshift({ slots, count: 0, bytes: 0 });
    return generations[0]!;
  }
}

function fingerprintOf(key: number): number {
  return key & 0xffff || 1;
}

/** Returns the position of the key's slot, or of the free slot that it would take. */
function positionOf(slots: Uint32Array, key: number): number {
  const fingerprint = fingerprintOf(key);
  let position = Math.floor(key / 0x10000) % slots.length;
  while (slots[position] !== 0 && slots[position]! >>> 16 !== fingerprint) {
    position = (position + 1) % slots.length;
  }
  return position;
}
