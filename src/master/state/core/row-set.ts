/**
 * A set of any size that the state machine can change and list with point reads alone. It is a hash
 * trie: a row with too many items passes them on to child rows, whose keys are one letter longer.
 *
 * Invariants
 * 1. A row has either items or children, and an empty set has no row.
 * 2. A change accesses one row per level, or `fanOut` more if it splits a row.
 */
import { list, type Schema, struct, unsigned } from "../../../lib/codec/schema.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";

const maxItems = 32;
/** A prime, because many ids are multiples of 1,024. */
const fanOut = 13;

export interface SetRow<T> {
  readonly items: readonly T[];
  /** A bit for each child row that exists. */
  readonly children: number;
}

export function setRowOf<T>(item: Schema<T>): Schema<SetRow<T>> {
  return struct({ items: list(item), children: unsigned() });
}

export class RowSet<T> {
  readonly #row: Schema<SetRow<T>>;
  readonly #idOf: (item: T) => number;

  constructor(row: Schema<SetRow<T>>, idOf: (item: T) => number) {
    this.#row = row;
    this.#idOf = idOf;
  }

  get(reader: PointReader, key: string, id: number, level = 0): T | undefined {
    const row = reader.read(this.#row, key);
    const digit = digitOf(id, level);
    return row !== undefined && (row.children & (1 << digit)) !== 0
      ? this.get(reader, childKey(key, digit), id, level + 1)
      : row?.items.find((item) => this.#idOf(item) === id);
  }

  *values(reader: PointReader, key: string): Generator<T, void, undefined> {
    const row = reader.read(this.#row, key);
    if (row === undefined) return;
    yield* row.items;
    for (let digit = 0; row.children >> digit !== 0; digit++)
      if ((row.children & (1 << digit)) !== 0) yield* this.values(reader, childKey(key, digit));
  }

  /** Adds, replaces or (with undefined) removes an item. Returns whether the set has any items. */
  put(state: StateWriter, key: string, id: number, item: T | undefined, level = 0): boolean {
    const row = state.read(this.#row, key);
    let items: T[] = [];
    let children = row?.children ?? 0;
    if (children !== 0) {
      const digit = digitOf(id, level);
      const hasItems = this.put(state, childKey(key, digit), id, item, level + 1);
      children = hasItems ? children | (1 << digit) : children & ~(1 << digit);
      if (children === row!.children) return true;
    } else {
      items = row?.items.filter((each) => this.#idOf(each) !== id) ?? [];
      if (item !== undefined) items.push(item);
      for (const each of items.length > maxItems ? items.splice(0) : []) {
        const digit = digitOf(this.#idOf(each), level);
        this.put(state, childKey(key, digit), this.#idOf(each), each, level + 1);
        children |= 1 << digit;
      }
    }
    const hasItems = items.length > 0 || children !== 0;
    if (hasItems) state.write(this.#row, key, { items, children });
    else if (row !== undefined) state.delete(key);
    return hasItems;
  }
}

function digitOf(id: number, level: number): number {
  let rest = id;
  for (let i = 0; i < level; i++) rest = Math.floor(rest / fanOut);
  return rest % fanOut;
}

function childKey(key: string, digit: number): string {
  return key + String.fromCharCode(65 + digit);
}
