/**
 * Ranges that were read ahead from LevelDB so that apply can scan them without waiting.
 *
 * Invariants
 * 1. The rows of a pin are those of LevelDB at the moment of `load`; what is flushed since is kept beside them, in order,
 *    until the pin is released. So a scan is right whatever was flushed between.
 * 2. A pin of a part of a range (`since`, `limit`) has the rows that the part was made of at the moment of `load`: it
 *    answers that very question alone.
 */
import assert from "node:assert/strict";
import { bytesOf } from "./cache/cell.ts";
import type { Generation } from "./cache/generation.ts";
import { changesIn, lastLiving, Merge } from "./cache/merge.ts";
import type { KeyValue, ScanRange } from "./types.ts";

interface Pin {
  readonly range: ScanRange;
  /** Undefined while they are being read. */
  rows: readonly KeyValue[] | undefined;
  readonly flushedSince: Generation[];
}

interface LoadedPin {
  readonly pin: Pin;
  readonly rows: readonly KeyValue[];
}

/** Pins that are looked at for one key: a whole range and parts of it may lie over each other. */
const maxOverlapping = 8;

export class PinnedRanges {
  /** Those of each range, by its name: an entry may have very many. */
  readonly #pins = new Map<string, Pin[]>();
  /** That are no parts. */
  readonly #whole = new Set<Pin>();
  /** That have rows, all still as they are on disk, in the order of their first keys. */
  #asOnDisk: LoadedPin[] = [];

  /** Pins a range; `read` is called at once and gives its rows as they are in LevelDB now. */
  async pin(range: ScanRange, read: () => Promise<readonly KeyValue[]>): Promise<void> {
    const pin: Pin = { range, rows: undefined, flushedSince: [] };
    const name = nameOf(range);
    this.#pins.set(name, [...(this.#pins.get(name) ?? []), pin]);
    if (!isPart(range)) this.#whole.add(pin);
    try {
      const rows = await read();
      pin.rows = rows;
      const isAsOnDisk = rows.length > 0 && pin.flushedSince.length === 0;
      if (isAsOnDisk && this.#pins.get(name)?.includes(pin) === true) {
        this.#asOnDisk.splice(this.#countBefore(rows[0]![0]), 0, { pin, rows });
      }
    } catch (thrown) {
      this.#drop(pin);
      throw thrown;
    }
  }

  unpin(range: ScanRange): void {
    const pin = this.#pins.get(nameOf(range))?.[0];
    if (pin !== undefined) this.#drop(pin);
  }

  #drop(pin: Pin): void {
    const name = nameOf(pin.range);
    const left = (this.#pins.get(name) ?? []).filter((each) => each !== pin);
    if (left.length === 0) this.#pins.delete(name);
    else this.#pins.set(name, left);
    this.#whole.delete(pin);
    const first = pin.rows?.[0]?.[0];
    if (first === undefined) return;
    for (let i = this.#countBefore(first); i < this.#asOnDisk.length; i++) {
      const { pin: found, rows } = this.#asOnDisk[i]!;
      if (found === pin) this.#asOnDisk.splice(i, 1);
      if (found === pin || rows[0]![0] !== first) return;
    }
  }

  /** How many of those in `#asOnDisk` begin before the key. */
  #countBefore(key: string): number {
    let [low, high] = [0, this.#asOnDisk.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.#asOnDisk[middle]!.rows[0]![0] < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /**
   * The value of a row that was read ahead, for who looks at it or takes it away by its key, and does not find it in the heap: so
   * nothing but what was flushed can have changed it. Undefined says nothing.
   */
  valueOf(key: string): Uint8Array | undefined {
    if (this.#asOnDisk.length === 0) return undefined;
    const end = this.#countBefore(`${key}\0`);
    for (let i = end - 1; i >= 0 && i >= end - maxOverlapping; i--) {
      const { rows } = this.#asOnDisk[i]!;
      const row = rows[placeOf(rows, key)];
      if (row?.[0] === key) return row[1];
    }
    return undefined;
  }

  /** Told of each generation in the turn in which it leaves the overlay. */
  flushed(generation: Generation): void {
    for (const same of this.#pins.values()) {
      for (const pin of same) pin.flushedSince.push(generation);
    }
    this.#asOnDisk = [];
  }

  clear(): void {
    this.#pins.clear();
    this.#whole.clear();
    this.#asOnDisk = [];
  }

  /**
   * The rows of a range within a pinned one, under what `generations` changed since. `newest` knows the values of all keys
   * that they changed. What it costs depends on the rows that it gives, not on those that are pinned.
   */
  scan(
    range: ScanRange,
    generations: readonly Generation[],
    newest: (key: string) => Uint8Array | null | undefined,
  ): KeyValue[] {
    const { rows, flushedSince } = this.#pinFor(range);
    const known = (key: string) => {
      const value = newest(key);
      return value === undefined ? lastOf(flushedSince, key) : value;
    };
    const all = [...flushedSince, ...generations];
    const { since, to, limit = everyRow } = range;
    const before =
      since === undefined ? undefined : lastBefore(range.from, since, rows, all, known);
    const from = before ?? range.from;
    const max = limit + (before === undefined ? 0 : 1);
    const merge = new Merge(changesIn(all, known, { from, to }, max), max);
    for (let i = placeOf(rows, from); i < rows.length && !merge.isFull; i++) {
      const row = rows[i]!;
      if (row[0] >= to) break;
      merge.add(row);
    }
    return merge.finish();
  }

  #pinFor(range: ScanRange): { rows: readonly KeyValue[]; flushedSince: readonly Generation[] } {
    for (const { range: pinned, rows, flushedSince } of this.#whole) {
      if (rows !== undefined && isWithin(range, pinned)) return { rows, flushedSince };
    }
    for (const { rows, flushedSince } of this.#pins.get(nameOf(range)) ?? []) {
      if (rows !== undefined) return { rows, flushedSince };
    }
    assert.fail("scan of a range that was not loaded");
  }
}

/** The key of the last row in [since, from) that lives: of those on disk, and of those that were changed. */
function lastBefore(
  from: string,
  since: string,
  rows: readonly KeyValue[],
  generations: readonly Generation[],
  known: (key: string) => Uint8Array | null | undefined,
): string | undefined {
  const changed = lastLiving(generations, known, { from: since, to: from });
  for (let i = placeOf(rows, from) - 1; i >= 0; i--) {
    const key = rows[i]![0];
    if (key < (changed ?? since)) break;
    if (known(key) === undefined) return key;
  }
  return changed;
}

/** The place of the first row that is not before `key`. */
function placeOf(rows: readonly KeyValue[], key: string): number {
  let low = 0;
  let high = rows.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (rows[middle]![0] < key) low = middle + 1;
    else high = middle;
  }
  return low;
}

function nameOf({ from, to, since = "", limit = 0 }: ScanRange): string {
  return `${from.length}/${to.length}/${limit}/${from}${to}${since}`;
}

/** The value of a key that is not in the overlay any more: its last cell has not changed since. */
function lastOf(generations: readonly Generation[], key: string): Uint8Array | null | undefined {
  for (let i = generations.length - 1; i >= 0; i--) {
    const cell = generations[i]!.cellOf(key);
    if (cell !== undefined) return bytesOf(cell);
  }
  return undefined;
}

const everyRow = Number.MAX_SAFE_INTEGER;

function isPart({ since, limit }: ScanRange): boolean {
  return since !== undefined || limit !== undefined;
}

/** Whether all rows of `inner` are among those of `outer`, as far as it is no part. */
function isWithin(inner: ScanRange, outer: ScanRange): boolean {
  return !isPart(outer) && (inner.since ?? inner.from) >= outer.from && inner.to <= outer.to;
}
