/** Tracks when keys last changed: exactly for recent changes, as an upper bound for the rest. */
import { type Lru, lru } from "../../lib/collections/lru.ts";

export interface ChangeTime {
  /** Log index of the change. */
  readonly index: number;
  /** The client's change counter when the change was seen. */
  readonly heard: number;
}

export class LastChanges<K extends string | number> {
  readonly #known: Lru<K, ChangeTime>;
  /** Changes up to this time may have been evicted. */
  #floor: ChangeTime = { index: 0, heard: 0 };

  constructor(capacity: number) {
    this.#known = lru(capacity, (at) => this.#forgot(at));
  }

  of(key: K): ChangeTime {
    return this.#known.peek(key) ?? this.#floor;
  }

  note(key: K, { index, heard }: ChangeTime): void {
    const known = this.#known.peek(key)?.index ?? 0;
    this.#known.set(key, { index: Math.max(known, index), heard });
  }

  /** Treats every key as changed at `at`. */
  noteAll(at: ChangeTime): void {
    this.#known.clear();
    this.#forgot(at);
  }

  #forgot({ index, heard }: ChangeTime): void {
    this.#floor = {
      index: Math.max(this.#floor.index, index),
      heard: Math.max(this.#floor.heard, heard),
    };
  }
}
