/** An in-memory metastore. It flushes only on request, and `crash` simulates a restart. */
import assert from "node:assert/strict";
import { WeirError } from "../../../src/lib/errors.ts";
import { decode, encode, type Schema } from "../../../src/lib/codec/schema.ts";
import { StateHash } from "../../../src/master/metastore/state-hash.ts";
import { encodeChunk } from "../../../src/master/metastore/snapshot/chunk-codec.ts";
import {
  everything,
  type KeyValue,
  type ReachingRange,
  type ScanRange,
  type Metastore,
  type MetastoreSnapshot,
} from "../../../src/master/metastore/types.ts";
import { KeyOrder } from "../key-order.ts";

interface Loaded {
  readonly range: ScanRange;
  /** Rows of this range that were deleted after it was loaded. */
  deleted: number;
}

interface Flushed {
  readonly values: ReadonlyMap<string, Uint8Array>;
  readonly index: number;
  readonly term: number;
}

/** Rows per chunk. Small, so that even small states span several chunks. */
const chunkLength = 10;

export class MemoryMetastore implements Metastore {
  /** Set by a test to have proposals refused. */
  full = false;
  /** In-memory reads never block. */
  readonly blockingReadCount = 0;
  #values: Map<string, Uint8Array>;
  /** The sorted keys of `#values`. */
  #order: KeyOrder;
  /** The hash of `#values`. */
  #sum: StateHash;
  #flushed: Flushed;
  #appliedIndex: number;
  #appliedTerm: number;
  #undo: (readonly [key: string, before: Uint8Array | undefined])[] = [];
  #savepoints = 0;
  #loaded: Loaded[] = [];

  constructor(flushed: Flushed = { values: new Map(), index: 0, term: 0 }) {
    this.#flushed = flushed;
    this.#values = new Map(flushed.values);
    this.#order = this.#ordered();
    this.#sum = sumOf(flushed.values);
    this.#appliedIndex = flushed.index;
    this.#appliedTerm = flushed.term;
  }

  /** Returns the state as of the last flush, as a restart would. */
  crash(): MemoryMetastore {
    return new MemoryMetastore(this.#flushed);
  }

  get flushedIndex(): number {
    return this.#flushed.index;
  }

  get flushedTerm(): number {
    return this.#flushed.term;
  }

  get flushedHash(): string {
    return sumOf(this.#flushed.values).digest();
  }

  get appliedIndex(): number {
    return this.#appliedIndex;
  }

  get(key: string): Uint8Array | undefined {
    return this.#values.get(key);
  }

  read<T>(schema: Schema<T>, key: string): T | undefined {
    const value = this.#values.get(key);
    return value === undefined ? undefined : decode(schema, value, key);
  }

  write<T>(schema: Schema<T>, key: string, value: T): void {
    this.put(key, encode(schema, value));
  }

  add<T>(schema: Schema<T>, key: string, value: T): void {
    assert(!this.#values.has(key), `"${key}" is there already`);
    this.write(schema, key, value);
  }

  put(key: string, value: Uint8Array): void {
    this.#remember(key);
    this.#set(key, value);
  }

  delete(key: string): void {
    this.#remember(key);
    if (this.#values.has(key)) {
      for (const each of this.#loaded) if (isReached(key, each.range)) each.deleted++;
    }
    this.#set(key, undefined);
  }

  #set(key: string, value: Uint8Array | undefined): void {
    const before = this.#values.get(key);
    if (before !== undefined) this.#sum.remove(key, before);
    if (value === undefined) {
      if (this.#values.delete(key)) this.#order.delete();
    } else {
      if (before === undefined) this.#order.add(key);
      this.#sum.add(key, value);
      this.#values.set(key, value);
    }
  }

  #remember(key: string): void {
    if (this.#savepoints > 0) this.#undo.push([key, this.#values.get(key)]);
  }

  async load(ranges: readonly ScanRange[]): Promise<void> {
    this.#loaded.push(...ranges.map((range) => ({ range, deleted: 0 })));
    for (const range of ranges) {
      if (range.soleKey === undefined || !this.#values.has(range.soleKey)) continue;
      assert.equal(this.scan(range).length, 1, "the range has more rows than its sole key");
    }
  }

  release(ranges: readonly ScanRange[]): void {
    for (const range of ranges) {
      const at = this.#loaded.findIndex((each) => isSame(each.range, range));
      if (at >= 0) this.#loaded.splice(at, 1);
    }
  }

  readAhead(): undefined {
    return undefined;
  }

  evictReadAhead(): void {}

  scan(range: ScanRange): readonly KeyValue[] {
    const { since = range.from, to } = range;
    const rows = this.#rows(range);
    const isWhole = this.#loaded.some(
      ({ range: of }) => !isPart(of) && since >= of.from && to <= of.to,
    );
    if (isWhole) return rows;
    const part = this.#loaded.find((each) => isSame(each.range, range));
    assert(part !== undefined, "scan of a range that was not loaded");
    // An on-disk metastore would not know the rows beyond the loaded ones.
    const isEnough = part.deleted === 0 || rows.length + part.deleted < (range.limit ?? 0);
    assert(isEnough, "scan of a part that was loaded before rows of it were deleted");
    return rows;
  }

  async iterate(range: ReachingRange, limit: number): Promise<readonly KeyValue[]> {
    return this.#rows({ ...range, limit: Math.max(0, limit) });
  }

  #rows(range: ScanRange): KeyValue[] {
    const keys = this.#order.range(range.since ?? range.from, range.to);
    return partOf(keys, range).map((key) => [key, this.#values.get(key)!]);
  }

  #ordered(): KeyOrder {
    return new KeyOrder(this.#values.keys(), (key) => this.#values.has(key));
  }

  savepoint(): { rollback(): void; commit(): void } {
    const mark = this.#undo.length;
    this.#savepoints++;
    const end = () => {
      this.#savepoints--;
      if (this.#savepoints === 0) this.#undo = [];
    };
    return {
      commit: end,
      rollback: () => {
        for (const [key, before] of this.#undo.splice(mark).reverse()) {
          this.#set(key, before);
        }
        end();
      },
    };
  }

  applied(index: number, term: number): void {
    assert(index > this.#appliedIndex, `entry ${index} applied after ${this.#appliedIndex}`);
    this.#appliedIndex = index;
    this.#appliedTerm = term;
  }

  hash(): string {
    return this.#sum.digest();
  }

  async flush(): Promise<{ index: number; term: number }> {
    const [index, term] = [this.#appliedIndex, this.#appliedTerm];
    this.#flushed = { values: new Map(this.#values), index, term };
    return { index, term };
  }

  async snapshot(): Promise<MetastoreSnapshot> {
    const flushing = this.flush();
    // These rows match the flushed index, because nothing is applied in between.
    const rows = this.#rows({ from: "", to: "\xff" });
    const hash = this.hash();
    const { index, term } = await flushing;
    return {
      index,
      term,
      hash,
      async *chunks() {
        for (let i = 0; i < rows.length; i += chunkLength)
          yield encodeChunk(rows.slice(i, i + chunkLength));
      },
      async *rows({ from, to } = everything) {
        const within = rows.filter(([key]) => key >= from && key < to);
        for (let i = 0; i < within.length; i += chunkLength) yield within.slice(i, i + chunkLength);
      },
      close: async () => undefined,
    };
  }

  async install(
    index: number,
    term: number,
    chunks: AsyncIterable<readonly KeyValue[]>,
    hash?: string,
  ): Promise<void> {
    const values = new Map<string, Uint8Array>();
    for await (const chunk of chunks) for (const [key, value] of chunk) values.set(key, value);
    const sum = sumOf(values);
    if (hash !== undefined && sum.digest() !== hash) {
      throw new WeirError(
        "Corrupt",
        `Cannot install a snapshot: it sums to ${sum.digest()}, wanted ${hash}`,
      );
    }
    this.#values = values;
    this.#order = this.#ordered();
    this.#sum = sum;
    this.#flushed = { values: new Map(values), index, term };
    this.#appliedIndex = index;
    this.#appliedTerm = term;
    this.#loaded = [];
  }

  installFiles(): Promise<void> {
    return Promise.reject(new WeirError("NotSupported", "Cannot install files: it has none"));
  }

  async close(): Promise<void> {
    await this.flush();
  }
}

function isPart({ since, limit }: ScanRange): boolean {
  return since !== undefined || limit !== undefined;
}

function isReached(key: string, { from, to, since = from }: ScanRange): boolean {
  return key >= since && key < to;
}

function isSame(a: ScanRange, b: ScanRange): boolean {
  return a.from === b.from && a.to === b.to && a.since === b.since && a.limit === b.limit;
}

function sumOf(values: ReadonlyMap<string, Uint8Array>): StateHash {
  const sum = new StateHash();
  for (const [key, value] of values) sum.add(key, value);
  return sum;
}

/** Selects the keys that a scan requests from the sorted keys of its range. */
function partOf(keys: string[], { from, since, limit }: ScanRange): string[] {
  if (since === undefined && limit === undefined) return keys;
  const begin = keys.findIndex((key) => key >= from);
  const before = begin < 0 ? keys.length : begin;
  const end = limit === undefined ? keys.length : Math.min(keys.length, before + limit);
  return keys.slice(Math.max(0, before - (since === undefined ? 0 : 1)), end);
}
