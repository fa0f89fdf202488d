/**
 * When each of many things changed last, as far as was heard: exact for those that changed lately, and for all others no
 * earlier than it may have been.
 */
import { RecentMap } from "../../lib/collections/recent-map.ts";

export interface ChangeTime {
  /** Log index of the change. */
  readonly index: number;
  /** When it was heard of, counted in changes. */
  readonly heard: number;
}

export class LastChanges<K> {
  readonly #known: RecentMap<K, ChangeTime>;
  /** Changes up to this index, or heard before this count, may have been forgotten. */
  #floor: ChangeTime = { index: 0, heard: 0 };

  constructor(capacity: number) {
    this.#known = new RecentMap(capacity, (at) => this.#forgot(at));
  }

  of(key: K): ChangeTime {
    return this.#known.get(key) ?? this.#floor;
  }

  note(key: K, { index, heard }: ChangeTime): void {
    const known = this.#known.get(key)?.index ?? 0;
    this.#known.set(key, { index: Math.max(known, index), heard });
  }

  /** Anything may have changed up to that time. */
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
