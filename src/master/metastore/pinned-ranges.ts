/**
 * Key ranges prefetched from LevelDB and kept in memory ("pinned"), so that the state machine can
 * scan them synchronously.
 *
 * Invariants
 * 1. A pinned range keeps the rows that were read from LevelDB, and every batch of changes flushed
 *    since then, so a scan never misses a flushed change.
 * 2. A range loaded with `since` or `limit` is incomplete, and serves only that exact query.
 */
import { assert } from "../../lib/assert.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { bytesOf } from "./cache/cell.ts";
import type { Generation } from "./cache/generation.ts";
import { changesIn, lastLiveKey, Merge } from "./cache/merge.ts";
import type { KeyValue, ScanRange } from "./types.ts";

interface Pin {
  readonly range: ScanRange;
  /** Undefined while the rows are loading. */
  rows: readonly KeyValue[] | undefined;
  readonly flushedSince: Generation[];
}

interface LoadedPin {
  readonly pin: Pin;
  readonly rows: readonly KeyValue[];
}

/** Maximum number of overlapping prefetched ranges to search for one key. */
const maxOverlapping = 8;

export class PinnedRanges {
  /**
   * The prefetched ranges, keyed by their bounds. Lookups must be fast, because applying a single
   * log entry may prefetch a large number of ranges.
   */
  readonly #pins = new Map<string, Pin[]>();
  /** The ranges that were prefetched in full, and so can also serve scans of any subrange. */
  readonly #whole = new Set<Pin>();
  /** Non-empty prefetched ranges that still match the disk, sorted by their first key. */
  #asOnDisk: LoadedPin[] = [];

  /**
   * Prefetches a range and keeps it in memory until `unpin`. `read` is called immediately and
   * returns its current rows from LevelDB.
   */
  async pin(range: ScanRange, read: () => Promise<readonly KeyValue[]>): Promise<void> {
    const pin: Pin = { range, rows: undefined, flushedSince: [] };
    const name = nameOf(range);
    this.#pins.set(name, [...(this.#pins.get(name) ?? []), pin]);
    if (!isPartial(range)) this.#whole.add(pin);
    try {
      const rows = await read();
      pin.rows = rows;
      const isAsOnDisk = rows.length > 0 && pin.flushedSince.length === 0;
      if (isAsOnDisk && this.#pins.get(name)?.includes(pin) === true) {
        const at = this.#countBefore(rows[0]![0]);
        // Do not index these rows if another range already covers them. Many ranges can return the
        // same row, and indexing each would make releasing them take quadratic time.
        const next = this.#asOnDisk[at]?.rows ?? [];
        const isCovered = next.length >= rows.length && next[0]![0] === rows[0]![0];
        if (!isCovered) this.#asOnDisk.splice(at, 0, { pin, rows });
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

  /** Returns the number of ranges in `#asOnDisk` that start before the key. */
  #countBefore(key: string): number {
    return bisect(this.#asOnDisk.length, (at) => this.#asOnDisk[at]!.rows[0]![0] < key);
  }

  /**
   * Looks up a key in the prefetched rows, to avoid a disk read. If the result is undefined, the
   * key may still exist on disk.
   */
  valueOf(key: string): Uint8Array | undefined {
    if (this.#asOnDisk.length === 0) return undefined;
    const end = this.#countBefore(`${key}\0`);
    for (let i = end - 1; i >= 0 && i >= end - maxOverlapping; i--) {
      const { rows } = this.#asOnDisk[i]!;
      const row = rows[lowerBound(rows, key)];
      if (row?.[0] === key) return row[1];
    }
    return undefined;
  }

  /**
   * Adds a batch of changes that was just written to LevelDB to every prefetched range. Call it in
   * the same tick that drops the batch from the write buffer, or a scan could miss the batch.
   */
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
   * Returns a prefetched range's rows, merged with the changes made since they were read. `newest`
   * returns the current value of a changed key. The cost depends on the number of rows returned,
   * not the number prefetched.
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
    for (let i = lowerBound(rows, from); i < rows.length && !merge.isFull; i++) {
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
    assert(false, "scan of a range that was not loaded");
  }
}

/** Returns the last live key in [since, from), considering both disk rows and changes. */
function lastBefore(
  from: string,
  since: string,
  rows: readonly KeyValue[],
  generations: readonly Generation[],
  known: (key: string) => Uint8Array | null | undefined,
): string | undefined {
  const changed = lastLiveKey(generations, known, { from: since, to: from });
  for (let i = lowerBound(rows, from) - 1; i >= 0; i--) {
    const key = rows[i]![0];
    if (key < (changed ?? since)) break;
    if (known(key) === undefined) return key;
  }
  return changed;
}

/** Returns the index of the first row whose key is not less than `key`. */
function lowerBound(rows: readonly KeyValue[], key: string): number {
  return bisect(rows.length, (at) => rows[at]![0] < key);
}

function nameOf({ from, to, since = "", limit = 0 }: ScanRange): string {
  return `${from.length}/${to.length}/${limit}/${from}${to}${since}`;
}

/** Returns a key's value from the newest flushed batch that changed it. */
function lastOf(generations: readonly Generation[], key: string): Uint8Array | null | undefined {
  for (let i = generations.length - 1; i >= 0; i--) {
    const cell = generations[i]!.cellOf(key);
    if (cell !== undefined) return bytesOf(cell);
  }
  return undefined;
}

const everyRow = Number.MAX_SAFE_INTEGER;

function isPartial({ since, limit }: ScanRange): boolean {
  return since !== undefined || limit !== undefined;
}

/** Returns whether `outer` is a complete range that contains `inner`. */
function isWithin(inner: ScanRange, outer: ScanRange): boolean {
  return !isPartial(outer) && (inner.since ?? inner.from) >= outer.from && inner.to <= outer.to;
}
