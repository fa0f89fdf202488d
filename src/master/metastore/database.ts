/**
 * Wraps one LevelDB database with checksummed rows, write batches and reader tracking.
 *
 * Invariants
 * 1. Every batch is synced and records the log position of the resulting state.
 * 2. `close` waits for cursors and snapshots, because closing LevelDB under a cursor crashes.
 * 3. Every write, and every read that pins a LevelDB snapshot, goes through `WriteOrder`.
 */
import { Level } from "level";
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { ScanCache, tableOf } from "./cache/scan-cache.ts";
import { Checkpoint } from "./snapshot/checkpoint.ts";
import { HeldFiles } from "./leveldb/held-files.ts";
import { findCorruption } from "./leveldb/check.ts";
import { SnapshotThread } from "./snapshot/thread.ts";
import { hashRow, type RowHash } from "./state-hash.ts";
import {
  readOnCurrentThread,
  rowsOf,
  SnapshotRows,
  type SnapshotSource,
} from "./snapshot/state-snapshot.ts";
import {
  appliedKey,
  appliedValue,
  bytesOf,
  type Cursor,
  type CursorOptions,
  metastoreCorruptError,
  encodings,
  hashKey,
  keyBytes,
  type Ldb,
  type StatePosition,
  type StoredPosition,
  StoredRows,
} from "./stored-rows.ts";
import { rowWithChecksum } from "./row-checksum.ts";
import { TableScrub } from "./leveldb/table-scrub.ts";
import { everything, type KeyRange, type MetastoreSnapshot } from "./types.ts";
import { currentBoot, VerifiedTables } from "./leveldb/verified-tables.ts";
import { WriteOrder } from "./leveldb/write-order.ts";

/** A set of changes that is written atomically. */
export interface Batch {
  /** Adds a row. `hash` must be the hash of this key and value. */
  put(key: string, value: Uint8Array, hash: RowHash): void;
  delete(key: string): void;
  /** Durably writes the changes together with the resulting log position and state hash. */
  write(statePosition: StatePosition): Promise<void>;
}

export interface DatabaseOptions {
  /** Size of LevelDB's block cache. */
  readonly cacheBytes: number;
  readonly logger: Logger;
  /** Clock for background tasks. Undefined disables them. */
  readonly clock: Clock | undefined;
  /** As for `requireFormatVersion`. */
  readonly oldestFormat?: number;
}

const scratchHash: RowHash = { low: 0, high: 0 };

export class Database {
  readonly path: string;
  /** The log position and state hash at the time of opening. */
  readonly statePosition: StoredPosition;
  readonly #level: Ldb;
  readonly #rows: StoredRows;
  readonly #order = new WriteOrder();
  readonly #scans = new ScanCache((range, limit) =>
    this.#cursor(range, { limit, highWaterMarkBytes: 65_536 }),
  );
  /** Whether snapshots are read on worker threads. */
  readonly #hasThreads: boolean;
  /** The log position and state hash after the last batch. */
  #written: StatePosition;
  #scrub: TableScrub | undefined;
  #files: HeldFiles | undefined;
  #users = 0;
  #onIdle: (() => void) | undefined;

  private constructor(path: string, level: Ldb, { clock, oldestFormat }: DatabaseOptions) {
    this.path = path;
    this.#level = level;
    this.#rows = new StoredRows(path, level);
    this.#hasThreads = clock !== undefined;
    this.statePosition = this.#rows.statePosition(oldestFormat);
    this.#written = this.statePosition;
  }

  /**
   * @throws WeirError `Busy`: another process has it open
   * @throws WeirError `Corrupt`: LevelDB cannot read it
   */
  static async open(path: string, options: DatabaseOptions): Promise<Database> {
    const { clock, logger } = options;
    const verified = await VerifiedTables.load(path, await currentBoot());
    await assertNotCorrupt(path, verified);
    const level: Ldb = new Level(path, {
      ...encodings,
      cacheSize: options.cacheBytes,
      writeBufferSize: 16 * 1024 * 1024,
    });
    try {
      await level.open();
    } catch (thrown) {
      const cause = thrown instanceof Error && thrown.cause !== undefined ? thrown.cause : thrown;
      throw openingError(path, cause);
    }
    try {
      const database = new Database(path, level, options);
      await database.#assertHasPosition();
      await verified.save();
      if (clock !== undefined) {
        database.#files = new HeldFiles(path, clock);
        const onDamage = (found: string) => database.#rows.damaged(found);
        database.#scrub = new TableScrub({ directory: path, verified, clock, logger, onDamage });
      }
      return database;
    } catch (thrown) {
      await level.close();
      throw thrown;
    }
  }

  /**
   * Throws if the database has rows but no applied log position. Every batch writes that position,
   * so its absence means that data was lost.
   */
  async #assertHasPosition(): Promise<void> {
    if (this.#level.getSync(bytesOf(appliedKey)) !== undefined) return;
    const [first] = await this.#level.keys({ limit: 1 }).all();
    if (first !== undefined) throw this.#rows.damaged(`its "${appliedKey}" is missing`);
  }

  /** Sets the callback for detected corruption, after which the process must exit. */
  set onDamage(callback: (error: WeirError) => void) {
    this.#rows.onDamage = callback;
  }

  /** Returns a key's value and stores the row's hash in `hash`. */
  get(key: string, hash: RowHash): Uint8Array | undefined {
    return this.#rows.get(key, hash);
  }

  /**
   * Reads many rows off the main thread. Returns their values in order.
   * Also fills in each element of `rows` with its contribution to the state hash.
   */
  async getMany(
    rows: readonly (RowHash & { readonly key: string })[],
  ): Promise<(Uint8Array | undefined)[]> {
    const end = this.#read();
    try {
      return await this.#rows.getMany(rows);
    } finally {
      end();
    }
  }

  /** Starts a batch. An abandoned batch needs no cleanup. */
  batch(): Batch {
    // A chained batch copies each key and value at once, so `keyBytes` can reuse its buffer.
    const batch = this.#level.batch();
    const putInternal = (key: string, value: Uint8Array) => {
      hashRow(key, value, scratchHash);
      batch.put(keyBytes(key), rowWithChecksum(value, scratchHash));
    };
    const tables = new Set<string>();
    return {
      put: (key, value, hash) => {
        tables.add(tableOf(key));
        batch.put(keyBytes(key), rowWithChecksum(value, hash));
      },
      delete: (key) => {
        tables.add(tableOf(key));
        batch.del(keyBytes(key));
      },
      write: async (statePosition) => {
        putInternal(appliedKey, appliedValue(statePosition));
        putInternal(hashKey, bytesOf(statePosition.hash));
        this.#enter();
        try {
          await this.#order.write(async () => {
            await batch.write({ sync: true });
            this.#scans.invalidate(tables);
            this.#written = statePosition;
          });
          this.#files?.wake();
        } finally {
          this.#leave();
        }
      },
    };
  }

  /** Opens a cursor over up to `limit` rows of a range. A long-lived cursor blocks writes. */
  open(range: KeyRange, limit: number): Cursor {
    return this.#scans.open(range, limit);
  }

  /** Opens a descending cursor, tuned for reading only a few rows. */
  openBackwards(range: KeyRange): Cursor {
    // Fetch only two rows at first. Reverse scans are slow in LevelDB, which seeks once for every
    // obsolete value or tombstone that it passes.
    return this.#cursor(range, { reverse: true, highWaterMarkBytes: 65_536, firstRows: 2 });
  }

  /** Takes a snapshot. Its rows are read on a worker thread if background tasks are enabled. */
  async snapshot(): Promise<Required<MetastoreSnapshot>> {
    this.#enter();
    try {
      const { checkpoint, statePosition, source } = await this.#checkpoint();
      const { onDamage } = this.#rows;
      const reader = this.#hasThreads
        ? new SnapshotThread(source, onDamage)
        : readOnCurrentThread(new SnapshotRows(source, onDamage));
      return {
        ...statePosition,
        files: () => checkpoint.chunks((reason) => this.#rows.damaged(reason)),
        chunks: () => reader.chunks(everything),
        rows: (range = everything) => rowsOf(reader.chunks(range)),
        close: async () => {
          await reader.close();
          await checkpoint.close().finally(() => this.#leave());
        },
      };
    } catch (thrown) {
      this.#leave();
      throw thrown;
    }
  }

  /**
   * Verifies all rows, blocking the event loop.
   * @throws WeirError `Corrupt` if a row is corrupt or the rows do not match the state hash
   */
  async assertChecksum(): Promise<void> {
    const { checkpoint, source } = await this.#checkpoint();
    try {
      const rows = new SnapshotRows(source).rows(everything);
      while (rows.next().done !== true) continue;
    } finally {
      await checkpoint.close();
    }
  }

  async #checkpoint(): Promise<{
    checkpoint: Checkpoint;
    statePosition: StatePosition;
    source: SnapshotSource;
  }> {
    const { path } = this;
    let statePosition = this.#written;
    const checkpoint = await Checkpoint.take(path, (work) =>
      this.#order.between(() => {
        statePosition = this.#written;
        return work();
      }),
    );
    const source = { path, files: checkpoint.files, hash: statePosition.hash };
    return { checkpoint, statePosition, source };
  }

  #cursor(range: KeyRange, options: CursorOptions): Cursor {
    const cursor = this.#rows.open(range, options);
    const end = this.#read();
    return { next: () => cursor.next(), close: () => cursor.close().finally(end) };
  }

  /** Marks a read as in progress, so that `close` waits for it. Returns a function that ends it. */
  #read(): () => void {
    this.#enter();
    const end = this.#order.read();
    return () => {
      end();
      this.#leave();
    };
  }

  #enter(): void {
    // A request can still arrive while the master stops.
    if (this.#onIdle !== undefined && this.#users === 0)
      throw new WeirError("Unavailable", `Cannot use "${this.path}": it is closed`);
    this.#users++;
  }

  #leave(): void {
    this.#users--;
    if (this.#users === 0) this.#onIdle?.();
  }

  /** Waits for cursors, snapshots and writes, then closes. No new operation may start. */
  async close(): Promise<void> {
    await new Promise<void>((resolve) => {
      this.#onIdle = resolve;
      if (this.#users === 0) resolve();
    });
    await this.#scrub?.close();
    await this.#level.close();
    await this.#files?.close();
  }
}

/**
 * Checks the database files before LevelDB opens them, because LevelDB overlooks some kinds of
 * corruption and crashes on others.
 */
async function assertNotCorrupt(path: string, verified: VerifiedTables): Promise<void> {
  const found = await findCorruption(path, verified).catch((thrown: unknown) => {
    if (thrown instanceof Error && "code" in thrown && thrown.code === "ENOENT") return undefined;
    throw toWeirError(thrown, `Cannot read "${path}"`);
  });
  if (found !== undefined) throw metastoreCorruptError(path, found);
}

function openingError(path: string, cause: unknown): WeirError {
  const code = (cause as { code?: unknown }).code;
  if (code === "LEVEL_LOCKED") {
    return new WeirError("Busy", `Cannot open "${path}": another process has it open`, { cause });
  }
  if (code === "LEVEL_CORRUPTION") return metastoreCorruptError(path, String(cause), cause);
  return toWeirError(cause, `Cannot open "${path}"`);
}
