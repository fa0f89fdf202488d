/**
 * The metastore: the replicated state, stored in LevelDB behind an in-memory write buffer (the
 * overlay). Writes collect in a batch (a generation), which is flushed in the background once it is
 * old or large enough. The Raft log provides durability until then.
 *
 * Records stay decoded until flushed, so a row is encoded and hashed at most once per flush. Rows
 * from bulk operations are evicted when flushed (`Cell.isUnlikelyReused`), because they are rarely
 * read soon and would slow down full garbage collections.
 *
 * Invariant: reads try the row cache, then LevelDB. The cache has at most one entry per key, with
 * the latest contents, and includes every dirty row.
 */
import { rm } from "node:fs/promises";
import { resolve as resolvePath } from "node:path";
import pMap from "p-map";
import { assert } from "../../lib/assert.ts";
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Schema } from "../../lib/codec/schema.ts";
import { bytesOf, Cell } from "./cache/cell.ts";
import type { Database, DatabaseOptions } from "./database.ts";
import { Flusher } from "./flusher.ts";
import type { Generation } from "./cache/generation.ts";
import { changesIn, lastLiveKey, Merge } from "./cache/merge.ts";
import { Overlay } from "./cache/overlay.ts";
import { PinnedRanges } from "./pinned-ranges.ts";
import { scanNearbyRanges } from "./batched-scan.ts";
import {
  type Contents,
  type NamedDatabase,
  openCurrent,
  openNext,
  type ExpectedState,
} from "./snapshot/replacement.ts";
import { RowTable } from "./cache/row-table.ts";
import { hashRow, type StateHash } from "./state-hash.ts";
import { type Cursor, isInternalKey } from "./stored-rows.ts";
import {
  everything,
  type KeyRange,
  type KeyValue,
  type ReachingRange,
  type ScanRange,
} from "./types.ts";
import type { Metastore, MetastoreSnapshot } from "./types.ts";

/** Below this many rows, synchronous reads are faster than using the thread pool. */
const minReadAheadRows = 8;

/** Maximum concurrent range reads. Starting each one costs time on the event loop. */
const loadConcurrency = 32;

export interface MetastoreOptions {
  /** Created, with its parents, if missing. */
  readonly directory: string;
  readonly clock: Clock;
  readonly logger: Logger;
  /**
   * Enables snapshot reader threads and background scrubbing of LevelDB tables. Scrubbing detects
   * corruption early and shortens verification at the next start.
   */
  readonly scrubs?: boolean;
  /** Called once on a failed flush or detected corruption, after which the process must exit. */
  readonly onFailure?: (error: WeirError) => void;
  /** Minimum interval between timed flushes. Longer intervals coalesce more writes. Default 500. */
  readonly flushIntervalMs?: number;
  /**
   * Flush early once buffered changes use this much heap, or a quarter of it if the disk is idle.
   * Larger values slow down the first range scan over those changes. Default 4 MiB.
   */
  readonly flushBytes?: number;
  /** Size of the unflushed changes at which the metastore reports `full`. Default 64 MiB. */
  readonly maxOverlayBytes?: number;
  /**
   * Size of the cache for clean rows. LevelDB's block cache additionally uses half this amount.
   * Default 128 MiB.
   */
  readonly cacheBytes?: number;
}

/**
 * Opens the metastore in a directory.
 * @throws WeirError `Busy`: another process has it open
 * @throws WeirError `Corrupt`: it is unreadable; the message lists the recovery options
 */
export async function openMetastore(options: MetastoreOptions): Promise<Metastore> {
  const directory = resolvePath(options.directory);
  const { cacheBytes = 128 * 1024 * 1024, logger } = options;
  const databaseOptions = databaseOptionsOf({ ...options, cacheBytes });
  const { name, database } = await openCurrent(directory, databaseOptions);
  logger.info({ index: database.statePosition.index, database: name }, "state opened");
  return new LevelMetastore({ ...options, directory, cacheBytes }, name, database);
}

function databaseOptionsOf(
  options: MetastoreOptions & { readonly cacheBytes: number },
): DatabaseOptions {
  const { cacheBytes, clock, logger, scrubs = false } = options;
  return { cacheBytes: cacheBytes / 2, logger, clock: scrubs ? clock : undefined };
}

class LevelMetastore implements Metastore {
  readonly #options: MetastoreOptions & { readonly cacheBytes: number };
  readonly #maxOverlayBytes: number;
  #name: string;
  #database: Database;
  readonly #overlay: Overlay;
  readonly #flusher: Flusher;
  readonly #rows: RowTable;
  /** The rows that were added in encoded form by the current log entry, and by the last one. */
  #added: Cell[] = [];
  #addedBefore: Cell[] = [];
  readonly #pins = new PinnedRanges();
  blockingReadCount = 0;
  /** While a snapshot is being installed nothing is applied or flushed. */
  #installing: Promise<void> | undefined;
  /** Once set, new operations are rejected. */
  #closing: Promise<void> | undefined;
  /** Pending deletions of databases that a snapshot has replaced. Each waits for its readers. */
  readonly #retiring = new Set<Promise<void>>();

  constructor(
    options: MetastoreOptions & { cacheBytes: number },
    name: string,
    database: Database,
  ) {
    const { clock, logger, onFailure } = options;
    const { flushIntervalMs = 500, flushBytes = 4 * 1024 * 1024 } = options;
    this.#options = options;
    this.#maxOverlayBytes = options.maxOverlayBytes ?? 64 * 1024 * 1024;
    this.#name = name;
    this.#database = database;
    this.#overlay = new Overlay(database.statePosition);
    this.#rows = new RowTable(options.cacheBytes);
    const onFlushed = (generation: Generation, evictable: readonly string[]) => {
      for (const key of evictable) this.#rows.delete(key);
      this.#pins.flushed(generation);
    };
    this.#flusher = new Flusher(
      { clock, logger, onFailure, onFlushed, flushIntervalMs, flushBytes },
      this.#overlay,
      database,
    );
    database.onDamage = this.#fail;
  }

  readonly #fail = (error: WeirError): void => this.#flusher.fail(error);

  get flushedIndex(): number {
    return this.#flusher.index;
  }

  get flushedTerm(): number {
    return this.#flusher.term;
  }

  get flushedHash(): string {
    return this.#flusher.digest;
  }

  get appliedIndex(): number {
    return this.#overlay.appliedIndex;
  }

  get full(): boolean {
    return this.#overlay.weight >= this.#maxOverlayBytes || this.#flusher.failure !== undefined;
  }

  hash(): string {
    return this.#flusher.hash();
  }

  get(key: string): Uint8Array | undefined {
    return bytesOf(this.#cellOf(key)) ?? undefined;
  }

  read<T>(schema: Schema<T>, key: string): T | undefined {
    return this.#cellOf(key).read(schema);
  }

  #cellOf(key: string): Cell {
    return this.#rows.get(key) ?? this.#storedCell(key);
  }

  #storedCell(key: string): Cell {
    checkKey(key);
    const cell = new Cell(key);
    const pinned = this.#pins.valueOf(key);
    if (pinned !== undefined) hashRow(key, pinned, cell);
    const bytes = pinned ?? this.#database.get(key, cell);
    if (bytes !== undefined) {
      cell.setStored(bytes);
      if (pinned === undefined) this.blockingReadCount++;
    }
    this.#rows.set(cell);
    return cell;
  }

  readAhead(keys: readonly string[]): Promise<void> | undefined {
    const cells: Cell[] = [];
    for (const key of keys) {
      if (this.#rows.get(key) === undefined) cells.push(new Cell(key));
    }
    return cells.length < minReadAheadRows ? undefined : this.#readCells(cells);
  }

  async #readCells(cells: readonly Cell[]): Promise<void> {
    this.#assertOpen();
    const { appliedIndex } = this;
    const database = this.#database;
    const values = await database.getMany(cells);
    // Discard the results if newer changes were flushed or a snapshot was installed during the
    // read, because the values may then be stale.
    if (this.flushedIndex > appliedIndex || this.#database !== database) return;
    for (const [i, cell] of cells.entries()) {
      if (this.#rows.get(cell.key) !== undefined) continue;
      const value = values[i];
      if (value !== undefined) cell.setStored(value);
      cell.isReadAhead = true;
      this.#rows.set(cell);
    }
  }

  evictReadAhead(keys: readonly string[]): void {
    for (const key of keys) {
      const cell = this.#rows.get(key);
      if (cell?.isReadAhead === true && cell.generation === 0) this.#rows.delete(key);
    }
  }

  put(key: string, value: Uint8Array): void {
    this.#set(this.#cellOf(key), undefined, value);
  }

  write<T>(schema: Schema<T>, key: string, value: T): void {
    this.#set(this.#cellOf(key), schema, value);
  }

  #set(cell: Cell, schema: Schema<unknown> | undefined, value: unknown): void {
    const { weight } = cell;
    this.#overlay.begin(cell);
    cell.set(schema, value);
    const grownBytes = cell.weight - weight;
    this.#overlay.grew(grownBytes);
    if (grownBytes > 0) this.#rows.grew(grownBytes);
  }

  add<T>(schema: Schema<T>, key: string, value: T, isReadSoon?: boolean): void {
    // `add` is only for keys that have never been written, so skip reading the old row. At most,
    // this replaces a cached "not found" entry.
    checkKey(key);
    const cell = new Cell(key);
    const { weight } = cell;
    this.#overlay.begin(cell);
    if (isReadSoon === true) cell.set(schema, value);
    else {
      cell.setEncoded(schema, value);
      this.#added.push(cell);
    }
    this.#overlay.grew(cell.weight - weight);
    this.#rows.set(cell);
  }

  delete(key: string): void {
    const cell = this.#cellOf(key);
    if (!cell.isAbsent) this.#set(cell, undefined, null);
  }

  savepoint(): { rollback(): void; commit(): void } {
    return this.#overlay.savepoint();
  }

  applied(index: number, term: number): void {
    assert(this.#installing === undefined, "applied within an install");
    this.#overlay.applied(index, term);
    for (const cell of this.#addedBefore) cell.dropDecoded();
    [this.#addedBefore, this.#added] = [this.#added, []];
    this.#flusher.wake();
  }

  async load(ranges: readonly ScanRange[]): Promise<void> {
    this.#assertOpen();
    // Otherwise `#rowsOf` would block the event loop for each of these rows that is not cached.
    const reading = this.readAhead(ranges.flatMap(({ soleKey }) => soleKey ?? []));
    if (reading !== undefined) await reading;
    const known = await scanNearbyRanges(ranges, (range, limit) => this.iterate(range, limit));
    const pin = (range: ScanRange) =>
      this.#pins.pin(range, async () => known.get(range) ?? (await this.#rowsOf(range)));
    await pMap(ranges, pin, { concurrency: loadConcurrency });
  }

  async #rowsOf(range: ScanRange): Promise<readonly KeyValue[]> {
    const { since, limit, soleKey } = range;
    if (soleKey !== undefined) {
      const value = this.get(soleKey);
      if (value !== undefined) return [[soleKey, value]];
    }
    if (since !== undefined) {
      const rows = await this.#withPrecedingRow(range, since, limit);
      if (rows !== undefined) return rows;
    }
    if (limit !== undefined) return this.iterate(range, limit);
    const cursor = this.#database.open(range, Number.MAX_SAFE_INTEGER);
    return readAll(cursor, new Merge([], Number.MAX_SAFE_INTEGER));
  }

  /**
   * Returns the on-disk rows in [from, to), plus the nearest earlier row that is not deleted,
   * looking back no further than the key `since`. Gives up and returns undefined after more than
   * `max` rows.
   */
  async #withPrecedingRow(
    { from, to }: KeyRange,
    since: string,
    max = Number.MAX_SAFE_INTEGER,
  ): Promise<KeyValue[] | undefined> {
    // Read the unflushed changes and open the LevelDB cursor with no await in between, so that a
    // flush cannot make them inconsistent.
    const generations = this.#overlay.generations();
    const last = lastLiveKey(generations, this.#newest, { from: since, to: from });
    const between = { from: last ?? since, to: from };
    const changes = changesIn(generations, this.#newest, between, Number.MAX_SAFE_INTEGER);
    const hidden = new Set(changes.map(([key]) => key));
    const cursor = this.#database.openBackwards({ from: between.from, to });
    const rows: KeyValue[] = [];
    try {
      for (;;) {
        const page = await cursor.next();
        for (const row of page) {
          if (row[0] >= from) rows.push(row);
          else if (!hidden.has(row[0])) return [...rows, row].reverse();
        }
        if (page.length === 0) break;
        if (rows.length > max) return undefined;
      }
    } finally {
      await cursor.close();
    }
    if (last !== undefined) rows.push([last, this.get(last)!]);
    return rows.reverse();
  }

  release(ranges: readonly ScanRange[]): void {
    for (const range of ranges) this.#pins.unpin(range);
  }

  scan(range: ScanRange): readonly KeyValue[] {
    return this.#pins.scan(range, this.#overlay.generations(), this.#newest);
  }

  /** Returns a key's unflushed value: null if deleted, undefined if the key is clean. */
  readonly #newest = (key: string): Uint8Array | null | undefined => {
    const cell = this.#rows.get(key);
    return cell === undefined || cell.generation === 0 ? undefined : bytesOf(cell);
  };

  async iterate(range: ReachingRange, limit: number): Promise<readonly KeyValue[]> {
    this.#assertOpen();
    if (range.since !== undefined) {
      const { since, from, to } = range;
      // Start both reads before awaiting, so that they see the same state.
      const before = this.#withPrecedingRow({ from, to: from }, since);
      const after = this.iterate({ from, to }, limit);
      return [...(await before)!, ...(await after)];
    }
    if (limit <= 0 || range.from >= range.to) return [];
    // Read the unflushed changes and open the cursor without awaiting, so both see the same state.
    // Ask LevelDB for extra rows: each unflushed change may delete one, and up to two may be the
    // metastore's own bookkeeping rows, which are not returned.
    const changes = changesIn(this.#overlay.generations(), this.#newest, range, limit);
    const cursor = this.#database.open(range, limit + changes.length + 2);
    return readAll(cursor, new Merge(changes, limit));
  }

  async flush(): Promise<{ index: number; term: number }> {
    this.#assertOpen();
    await this.#flusher.flush();
    return { index: this.#flusher.index, term: this.#flusher.term };
  }

  async snapshot(): Promise<MetastoreSnapshot> {
    await this.flush();
    // The metastore may have started closing during the flush.
    this.#assertOpen();
    // The snapshot records its own log position, so a concurrent flush is harmless.
    return this.#database.snapshot();
  }

  install(
    index: number,
    term: number,
    chunks: AsyncIterable<readonly KeyValue[]>,
    hash?: string,
  ): Promise<void> {
    return this.#installOnce({ index, term, hash }, { kind: "rows", chunks });
  }

  installFiles(
    index: number,
    term: number,
    chunks: AsyncIterable<Uint8Array>,
    hash?: string,
  ): Promise<void> {
    return this.#installOnce({ index, term, hash }, { kind: "files", chunks });
  }

  async #installOnce(expected: ExpectedState, contents: Contents): Promise<void> {
    this.#assertOpen();
    assert(this.#installing === undefined, "two snapshots are being installed");
    this.#installing = this.#install(expected, contents).finally(() => {
      this.#installing = undefined;
      this.#flusher.resume();
    });
    await this.#installing;
  }

  async #install(expected: ExpectedState, contents: Contents): Promise<void> {
    await this.#flusher.suspend();
    const options = databaseOptionsOf(this.#options);
    const next = await openNext(this.#options.directory, this.#name, options, {
      expected,
      contents,
    });
    this.#switchDatabase(next, expected);
  }

  #switchDatabase(
    { name, database, sum }: NamedDatabase & { sum: StateHash },
    { index, term }: ExpectedState,
  ): void {
    const replaced = this.#database;
    this.#name = name;
    this.#database = database;
    database.onDamage = this.#fail;
    this.#rows.clear();
    this.#pins.clear();
    this.#overlay.restart({ index, term });
    this.#flusher.switchDatabase(database, { index, term, hash: sum });
    const gone = replaced
      .close()
      .then(() => rm(replaced.path, { recursive: true, force: true }))
      .catch((thrown: unknown) => {
        this.#options.logger.warn({ error: String(thrown) }, "cannot remove the replaced state");
      })
      .finally(() => this.#retiring.delete(gone));
    this.#retiring.add(gone);
  }

  #assertOpen(): void {
    if (this.#flusher.failure !== undefined) throw this.#flusher.failure;
    if (this.#closing !== undefined) {
      throw new WeirError("Unavailable", "Cannot read the metadata store: it is closed");
    }
  }

  async close(): Promise<void> {
    this.#closing ??= this.#close();
    await this.#closing;
  }

  async #close(): Promise<void> {
    await this.#installing?.catch(() => undefined);
    try {
      // Skip the final flush if a log entry is only partly applied. The unflushed changes are
      // replayed from the Raft log at the next start.
      if (this.#flusher.failure === undefined && !this.#overlay.isWithinEntry) {
        await this.#flusher.flush();
      }
    } finally {
      await this.#flusher.close();
      await Promise.all(this.#retiring);
      await this.#database.close();
    }
  }
}

async function readAll(cursor: Cursor, merge: Merge): Promise<KeyValue[]> {
  try {
    while (!merge.isFull) {
      const rows = await cursor.next();
      if (rows.length === 0) break;
      for (const row of rows) merge.add(row);
    }
    return merge.finish();
  } finally {
    await cursor.close();
  }
}

function checkKey(key: string): void {
  const first = key.charCodeAt(0);
  // Fast path: reserved keys start with "meta/", so accept any valid first byte but "m" (0x6d).
  if (first > 0 && first < 0xff && first !== 0x6d) return;
  const isValid = !isInternalKey(key) && key >= "\x01" && key < everything.to;
  assert(isValid, `"${key}" is not a valid key`);
}
