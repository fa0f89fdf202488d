/**
 * A bounded map that evicts the least recently set entries. Repeatedly deleting and setting one key
 * in a `Map` lengthens its hash chain until the next rehash. Here a key keeps its slot until half
 * the capacity has been inserted after it. Pure.
 */
import { dropOldest } from "./drop-oldest.ts";

interface Slot<V> {
  /** Undefined after a delete. */
  value: V | undefined;
  /** Insertion sequence number. */
  readonly number: number;
}

export class RecentMap<K, V> {
  readonly #capacity: number;
  readonly #onDrop: (key: K, slot: Slot<V>) => void;
  readonly #slots = new Map<K, Slot<V>>();
  #taken = 0;

  /** `onDrop` is called for each evicted value. */
  constructor(capacity: number, onDrop?: (value: V) => void) {
    this.#capacity = capacity;
    this.#onDrop = (_, { value }) => {
      if (value !== undefined) onDrop?.(value);
    };
  }

  get(key: K): V | undefined {
    return this.#slots.get(key)?.value;
  }

  set(key: K, value: V): void {
    const slot = this.#slots.get(key);
    if (slot !== undefined && this.#taken - slot.number < this.#capacity / 2) {
      slot.value = value;
      return;
    }
    this.#slots.delete(key);
    this.#slots.set(key, { value, number: this.#taken++ });
    dropOldest(this.#slots, this.#capacity, this.#onDrop);
  }

  delete(key: K): void {
    const slot = this.#slots.get(key);
    if (slot !== undefined) slot.value = undefined;
  }

  clear(): void {
    this.#slots.clear();
  }
}
