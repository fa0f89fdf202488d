/**
 * A map of bounded size that forgets what was set longest ago, for keys of which some are set and deleted all the time. In a `Map` each
 * `delete` leaves a link in the chain of its key until the table is made anew: among 100,000 others, the directory that a program was
 * filling took 50 µs to be found. Here a key keeps its place until half of the capacity has come behind it. Pure.
 */
import { dropOldest } from "./drop-oldest.ts";

interface Place<V> {
  /** Undefined: it was deleted. */
  value: V | undefined;
  /** So many places were taken before it. */
  readonly number: number;
}

export class RecentMap<K, V> {
  readonly #capacity: number;
  readonly #onDrop: (key: K, place: Place<V>) => void;
  readonly #places = new Map<K, Place<V>>();
  #taken = 0;

  /** `onDrop` is told of each value that has to go for the sake of others. */
  constructor(capacity: number, onDrop?: (value: V) => void) {
    this.#capacity = capacity;
    this.#onDrop = (_, { value }) => {
      if (value !== undefined) onDrop?.(value);
    };
  }

  get(key: K): V | undefined {
    return this.#places.get(key)?.value;
  }

  set(key: K, value: V): void {
    const place = this.#places.get(key);
    if (place !== undefined && this.#taken - place.number < this.#capacity / 2) {
      place.value = value;
      return;
    }
    this.#places.delete(key);
    this.#places.set(key, { value, number: this.#taken++ });
    dropOldest(this.#places, this.#capacity, this.#onDrop);
  }

  delete(key: K): void {
    const place = this.#places.get(key);
    if (place !== undefined) place.value = undefined;
  }

  clear(): void {
    this.#places.clear();
  }
}
