/**
 * One LevelDB directory: its rows, batches that carry the log position of what they hold, and a count of those who read.
 *
 * Invariants
 * 1. Every batch is synced, and says where it leads to.
 * 2. LevelDB is not closed under an open cursor (that crashes the process): `close` waits for all, and for snapshots.
 * 3. Whatever makes LevelDB hold a state for a reader, and every write, goes through `WriteOrder`.
 */
import assert from "node:assert/strict";
import { Level } from "level";
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { Checkpoint } from "./snapshot/checkpoint.ts";
import { HeldFiles } from "./leveldb/held-files.ts";
import { findDamage } from "./leveldb/check.ts";
import { SnapshotThread } from "./snapshot/thread.ts";
import { hashRow, type RowHash } from "./state-hash.ts";
import { readHere, rowsOf, SnapshotRows, type SnapshotSource } from "./snapshot/state-snapshot.ts";
import {
  appliedKey,
  appliedValue,
  bytesOf,
  type Cursor,
  type CursorOptions,
  damage,
  encodings,
  hashKey,
  keyBytes,
  type Ldb,
  type Place,
  StoredRows,
} from "./stored-rows.ts";
import { rowWithChecksum } from "./row-checksum.ts";
import { TableScrub } from "./leveldb/table-scrub.ts";
import { everything, type KeyRange, type MetastoreSnapshot } from "./types.ts";
import { currentBoot, VerifiedTables } from "./leveldb/verified-tables.ts";
import { WriteBatches } from "./leveldb/write-batches.ts";
import { WriteOrder } from "./leveldb/write-order.ts";

/** Changes that reach the disk together. */
export interface Batch {
  /** `hash` is that of the row. */
  put(key: string, value: Uint8Array, hash: RowHash): void;
  delete(key: string): void;
  /** With the place that they lead to; resolves when all is on disk. */
  write(place: Place): Promise<void>;
}

export interface DatabaseOptions {
  /** Of blocks of tables. */
  readonly cacheBytes: number;
  readonly logger: Logger;
  /** For what is done in the background; undefined: nothing is. */
  readonly clock: Clock | undefined;
}

const scratchHash: RowHash = { low: 0, high: 0 };

export class Database {
  readonly path: string;
  /** Where the state stood when it was opened. */
  readonly place: Place;
  readonly #level: Ldb;
  readonly #rows: StoredRows;
  readonly #batches: WriteBatches;
  readonly #order = new WriteOrder();
  /** Whether snapshots are read by threads of their own. */
  readonly #hasThreads: boolean;
  /** What the last batch has led to. */
  #written: Place;
  #scrub: TableScrub | undefined;
  #files: HeldFiles | undefined;
  #users = 0;
  #onIdle: (() => void) | undefined;

  private constructor(path: string, level: Ldb, hasThreads: boolean) {
    this.path = path;
    this.#level = level;
    this.#rows = new StoredRows(path, level);
    this.#batches = new WriteBatches(level);
    this.#hasThreads = hasThreads;
    this.place = this.#rows.place();
    this.#written = this.place;
  }

  /**
   * @throws WeirError `Busy`: another process has it open
   * @throws WeirError `Corrupt`: LevelDB cannot read it
   */
  static async open(path: string, options: DatabaseOptions): Promise<Database> {
    const { clock, logger } = options;
    const verified = await VerifiedTables.load(path, await currentBoot());
    await assertSound(path, verified);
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
      const database = new Database(path, level, clock !== undefined);
      await database.#assertWhole();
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

  /** Every batch says where it leads to: rows without that are what is left of a loss. */
  async #assertWhole(): Promise<void> {
    if (this.#level.getSync(bytesOf(appliedKey)) !== undefined) return;
    const [first] = await this.#level.keys({ limit: 1 }).all();
    if (first !== undefined) throw this.#rows.damaged(`its "${appliedKey}" is missing`);
  }

  /** Called when what is read is not what was written: the process is to exit. */
  set onDamage(told: (error: WeirError) => void) {
    this.#rows.onDamage = told;
  }

  /** The value under a key, with the hash of the row in `hash`. */
  get(key: string, hash: RowHash): Uint8Array | undefined {
    return this.#rows.get(key, hash);
  }

  /** As `get` for many rows, read by another thread: their values in order, the hash of each in its place. */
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

  /** Begins a batch of changes; nobody waits for one that is given up. */
  batch(): Batch {
    const batch = this.#batches.take();
    const putOwn = (key: string, value: Uint8Array) => {
      hashRow(key, value, scratchHash);
      batch.put(keyBytes(key), rowWithChecksum(value, scratchHash));
    };
    return {
      put: (key, value, hash) => {
        batch.put(keyBytes(key), rowWithChecksum(value, hash));
      },
      delete: (key) => {
        batch.delete(keyBytes(key));
      },
      write: async (place) => {
        putOwn(appliedKey, appliedValue(place));
        putOwn(hashKey, bytesOf(place.hash));
        this.#enter();
        try {
          await this.#order.write(async () => {
            await batch.write();
            this.#written = place;
          });
          this.#files?.wake();
        } finally {
          this.#leave();
        }
      },
    };
  }

  /** The rows of a range as they are now; at most `limit`. Writes wait for a cursor that stays open. */
  open(range: KeyRange, limit: number): Cursor {
    return this.#cursor(range, { limit, highWaterMarkBytes: 65_536 });
  }

  /** The rows of a range as they are now, the last one first, for who needs few of them. */
  openBackwards(range: KeyRange): Cursor {
    // A step back searches anew for each former value and each removed row on its way, of which a file that is overwritten has many.
    return this.#cursor(range, { reverse: true, highWaterMarkBytes: 65_536, firstRows: 2 });
  }

  /** The state as it is now; its rows are read by a thread of its own where things are done in the background. */
  async snapshot(): Promise<Required<MetastoreSnapshot>> {
    this.#enter();
    try {
      const { checkpoint, place, source } = await this.#checkpoint();
      const { onDamage } = this.#rows;
      const reader = this.#hasThreads
        ? new SnapshotThread(source, onDamage)
        : readHere(new SnapshotRows(source, onDamage));
      return {
        ...place,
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
   * Reads all rows in one turn.
   * @throws WeirError `Corrupt` where one is damaged, or they do not sum up to what the last batch has said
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

  async #checkpoint(): Promise<{ checkpoint: Checkpoint; place: Place; source: SnapshotSource }> {
    const { path } = this;
    let place = this.#written;
    const checkpoint = await Checkpoint.take(path, (work) =>
      this.#order.between(() => {
        place = this.#written;
        return work();
      }),
    );
    const source = { path, files: checkpoint.files, hash: place.hash };
    return { checkpoint, place, source };
  }

  #cursor(range: KeyRange, options: CursorOptions): Cursor {
    const cursor = this.#rows.open(range, options);
    const end = this.#read();
    return { next: () => cursor.next(), close: () => cursor.close().finally(end) };
  }

  /** LevelDB holds a state for a reader, until the returned function is called. */
  #read(): () => void {
    this.#enter();
    const end = this.#order.read();
    return () => {
      end();
      this.#leave();
    };
  }

  #enter(): void {
    assert(this.#onIdle === undefined || this.#users > 0, "the database is closed");
    this.#users++;
  }

  #leave(): void {
    this.#users--;
    if (this.#users === 0) this.#onIdle?.();
  }

  /** Waits for cursors, snapshots and writes, then closes; nothing new may be begun. */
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

/** LevelDB would not find all damage, and some of it would end the process. */
async function assertSound(path: string, verified: VerifiedTables): Promise<void> {
  const found = await findDamage(path, verified).catch((thrown: unknown) => {
    if (thrown instanceof Error && "code" in thrown && thrown.code === "ENOENT") return undefined;
    throw toWeirError(thrown, `Cannot read "${path}"`);
  });
  if (found !== undefined) throw damage(path, found);
}

function openingError(path: string, cause: unknown): WeirError {
  const code = (cause as { code?: unknown }).code;
  if (code === "LEVEL_LOCKED") {
    return new WeirError("Busy", `Cannot open "${path}": another process has it open`, { cause });
  }
  if (code === "LEVEL_CORRUPTION") return damage(path, String(cause), cause);
  return toWeirError(cause, `Cannot open "${path}"`);
}
