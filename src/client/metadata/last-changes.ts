/** Lets the metadata cache reject a response that a change has overtaken. */
import { type Lru, lru } from "../../lib/collections/lru.ts";

export interface ChangeTime {
  /** Log index of the change. */
  readonly index: number;
  /** The client's change counter when the change was seen. */
  readonly changeCount: number;
}

/**
 * Remembers when each key last changed, in bounded memory. For a key that was evicted, it returns a
 * time that may be too late but is never too early.
 */
export class LastChanges<K extends string | number> {
  readonly #known: Lru<K, ChangeTime>;
  /** The latest change time among evicted entries. It is assumed for every key not in `#known`. */
  #floor: ChangeTime = { index: 0, changeCount: 0 };

  constructor(capacity: number) {
    this.#known = lru(capacity, (at) => this.#raiseFloor(at));
  }

  get(key: K): ChangeTime {
    return this.#known.peek(key) ?? this.#floor;
  }

  note(key: K, { index, changeCount }: ChangeTime): void {
    const known = this.#known.peek(key)?.index ?? 0;
    this.#known.set(key, { index: Math.max(known, index), changeCount });
  }

  /** Treats every key as changed at `at`. */
  noteAll(at: ChangeTime): void {
    this.#known.clear();
    this.#raiseFloor(at);
  }

  #raiseFloor({ index, changeCount }: ChangeTime): void {
    this.#floor = {
      index: Math.max(this.#floor.index, index),
      changeCount: Math.max(this.#floor.changeCount, changeCount),
    };
  }
}
