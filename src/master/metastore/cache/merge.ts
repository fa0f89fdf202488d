/** Merges sorted rows from disk with unflushed changes. Pure. */
import type { Generation } from "./generation.ts";
import type { KeyRange, KeyValue } from "../types.ts";

/** A key and its new value, or null if the key was deleted. */
export type Change = readonly [key: string, value: Uint8Array | null];

/**
 * Returns the unflushed changes in a key range, in key order, stopping after `limit` changes that
 * are not deletions. `newest` returns a key's latest value, or undefined if the key is unchanged.
 */
export function changesIn(
  generations: readonly Generation[],
  newest: (key: string) => Uint8Array | null | undefined,
  range: KeyRange,
  limit: number,
): Change[] {
  const cursors = generations.map((generation) => generation.range(range));
  const heads = cursors.map((cursor) => cursor.next());
  const changes: Change[] = [];
  let living = 0;
  while (living < limit) {
    let min: string | undefined;
    for (const head of heads) {
      if (head.done !== true && (min === undefined || head.value < min)) min = head.value;
    }
    if (min === undefined) break;
    for (const [i, head] of heads.entries()) {
      if (head.done !== true && head.value === min) heads[i] = cursors[i]!.next();
    }
    const value = newest(min);
    if (value === undefined) continue;
    changes.push([min, value]);
    if (value !== null) living++;
  }
  return changes;
}

/** Returns the greatest changed, non-deleted key in a range. `newest` is as in `changesIn`. */
export function lastLiveKey(
  generations: readonly Generation[],
  newest: (key: string) => Uint8Array | null | undefined,
  range: KeyRange,
): string | undefined {
  let last: string | undefined;
  for (const generation of generations) {
    for (const key of generation.backwards(range)) {
      if (last !== undefined && key <= last) break;
      if (newest(key) instanceof Uint8Array) last = key;
    }
  }
  return last;
}

/** Applies changes to a sorted stream of rows, collecting up to `limit` rows. */
export class Merge {
  readonly rows: KeyValue[] = [];
  readonly #changes: readonly Change[];
  readonly #limit: number;
  #next = 0;

  constructor(changes: readonly Change[], limit: number) {
    this.#changes = changes;
    this.#limit = limit;
  }

  get isFull(): boolean {
    return this.rows.length >= this.#limit;
  }

  /** Adds the next row from disk. */
  add(row: KeyValue): void {
    this.#takeChanges(row[0]);
    const change = this.#changes[this.#next];
    if (change?.[0] !== row[0]) this.#push(row);
  }

  /** Applies the remaining changes and returns the merged rows. */
  finish(): KeyValue[] {
    this.#takeChanges(undefined);
    return this.rows;
  }

  /**
   * Outputs the changes with keys before `key`. A change to `key` itself stays queued, so that
   * `add` sees it and skips the outdated row from disk.
   */
  #takeChanges(key: string | undefined): void {
    while (this.#next < this.#changes.length && !this.isFull) {
      const [changed, value] = this.#changes[this.#next]!;
      if (key !== undefined && changed >= key) return;
      this.#next++;
      if (value !== null) this.#push([changed, value]);
    }
  }

  #push(row: KeyValue): void {
    if (!this.isFull) this.rows.push(row);
  }
}
