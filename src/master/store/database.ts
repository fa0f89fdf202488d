/**
 * One LevelDB directory: its rows, batches that carry the log position of what they hold, and a count of those who read.
 *
 * Invariants
 * 1. Every batch is synced, and says where it leads to.
 * 2. LevelDB is not closed under an open cursor or snapshot (that crashes the process): `close` waits for all.
 */
import assert from "node:assert/strict";
import { Level } from "level";
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { HeldFiles } from "./held-files.ts";
import { findDamage } from "./leveldb-check.ts";
import { openInThread } from "./snapshot-thread.ts";
import { hashRow, type RowHash } from "./state-hash.ts";
import { type DatabaseSnapshot, openSnapshot } from "./state-snapshot.ts";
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
import { summedRow } from "./summed-row.ts";
import { TableScrub } from "./table-scrub.ts";
import type { KeyRange } from "./types.ts";
import { currentBoot, VerifiedTables } from "./verified-tables.ts";
import { WriteBatches } from "./write-batches.ts";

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
  /** Whether threads may open the directory too. */
  readonly #isShared: boolean;
  #scrub: TableScrub | undefined;
  #files: HeldFiles | undefined;
  #users = 0;
  #onIdle: (() => void) | undefined;

  private constructor(path: string, level: Ldb, isShared: boolean) {
    this.path = path;
    this.#level = level;
    this.#rows = new StoredRows(path, level);
    this.#batches = new WriteBatches(level);
    this.#isShared = isShared;
    this.place = this.#rows.place();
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
      multithreading: clock !== undefined,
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

  /** False: an earlier version wrote it. Only its snapshots can be read then, to write it anew. */
  get hasSums(): boolean {
    return this.#rows.hasSums;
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
    this.#enter();
    try {
      return await this.#rows.getMany(rows);
    } finally {
      this.#leave();
    }
  }

  /** Begins a batch of changes; nobody waits for one that is given up. */
  batch(): Batch {
    const batch = this.#batches.take();
    const putOwn = (key: string, value: Uint8Array) => {
      hashRow(key, value, scratchHash);
      batch.put(keyBytes(key), summedRow(value, scratchHash));
    };
    return {
      put: (key, value, hash) => {
        batch.put(keyBytes(key), summedRow(value, hash));
      },
      delete: (key) => {
        batch.delete(keyBytes(key));
      },
      write: async (place) => {
        putOwn(appliedKey, appliedValue(place));
        putOwn(hashKey, bytesOf(place.hash));
        this.#enter();
        try {
          await batch.write();
          this.#files?.wake();
        } finally {
          this.#leave();
        }
      },
    };
  }

  /** The rows of a range as they are now; at most `limit`. */
  open(range: KeyRange, limit: number): Cursor {
    return this.#cursor(range, { limit: Math.min(limit, 2 ** 31 - 1), highWaterMarkBytes: 65_536 });
  }

  /** The rows of a range as they are now, the last one first, for who needs few of them. */
  openBackwards(range: KeyRange): Cursor {
    // A step back searches anew for each former value and each removed row on its way, of which a file that is overwritten has many.
    return this.#cursor(range, { reverse: true, highWaterMarkBytes: 65_536, firstRows: 2 });
  }

  /** The state as it is now; read by a thread of its own where things are done in the background. */
  async snapshot(): Promise<DatabaseSnapshot> {
    this.#enter();
    try {
      const snapshot = this.#isShared
        ? await openInThread(this.path, this.#rows.onDamage)
        : openSnapshot(this.#rows, this.#level);
      return {
        ...snapshot,
        close: async () => {
          await snapshot.close();
          this.#leave();
        },
      };
    } catch (thrown) {
      this.#leave();
      throw thrown;
    }
  }

  #cursor(range: KeyRange, options: CursorOptions): Cursor {
    this.#enter();
    const cursor = this.#rows.open(range, options);
    return {
      next: () => cursor.next(),
      close: async () => {
        await cursor.close();
        this.#leave();
      },
    };
  }

  #enter(): void {
    // A snapshot that is still open may be read to its end.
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
