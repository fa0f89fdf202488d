/**
 * Reading a LevelDB directory: keys as latin1 strings, rows with their sums.
 *
 * Invariants
 * 1. No row is handed out that was not written under its key: a wrong sum is `Corrupt`, and `onDamage` is told.
 * 2. Every batch contains `meta/applied` and `meta/hash`, so any checkpoint is the state at exactly the index that
 *    it says.
 */
import type { Level } from "level";
import { WeirError } from "../../lib/errors.ts";
import type { RowHash } from "./state-hash.ts";
import { checkedValue } from "./row-checksum.ts";
import type { KeyRange, KeyValue } from "./types.ts";
import { formatVersion, needFormatVersion } from "../../lib/codec/format-version.ts";

export const appliedKey = "meta/applied";
export const hashKey = "meta/hash";
const appliedBytes = 13;
const hashDigits = 16;

/** Rows that are taken over from LevelDB, checked and handed on in one turn of the event loop: about a millisecond. */
const rowsPerTurn = 300;
/**
 * The binding keeps the last page of a cursor until V8 collects that: after a long list it freed a thousand pages in one turn. A page
 * of so many rows is replaced by a single row first, in another thread. (One that has reached the end of its range cannot be.)
 */
const heavyPageRows = 64;

/** What a batch brings the state to. */
export interface Place {
  readonly index: number;
  readonly term: number;
  /** Digest of `StateHash`. */
  readonly hash: string;
}

/** Rows of a range as of the moment when it was opened. */
export interface Cursor {
  /** The next rows in order; empty at the end. */
  next(): Promise<KeyValue[]>;
  /** To be called exactly once. */
  close(): Promise<void>;
}

export type Ldb = Level<Uint8Array, Uint8Array>;

export interface CursorOptions {
  readonly limit?: number;
  readonly reverse?: boolean;
  readonly highWaterMarkBytes: number;
  /** Rows of the first page, for who may need no more; each further one has twice as many. */
  readonly firstRows?: number;
}

/** How a directory is opened, by whoever opens it. */
export const encodings = { keyEncoding: "view", valueEncoding: "view" } as const;

/** True for the store's own keys, which are no part of the state. */
export function isOwnKey(key: string): boolean {
  return key === appliedKey || key === hashKey;
}

export function bytesOf(key: string): Buffer {
  return Buffer.from(key, "latin1");
}

const keyScratch = Buffer.allocUnsafeSlow(1024);
/** Views of the scratch by length. */
const keyViews: Buffer[] = [];

/** The bytes of a key until the next call: for calls into LevelDB that copy them at once. */
export function keyBytes(key: string): Buffer {
  const { length } = key;
  if (length > keyScratch.length) return bytesOf(key);
  for (let i = 0; i < length; i++) keyScratch[i] = key.charCodeAt(i);
  return (keyViews[length] ??= keyScratch.subarray(0, length));
}

const scratchHash: RowHash = { low: 0, high: 0 };

/** What is said of such a row: ids in its key are bytes. */
export function notWritten(key: string): string {
  const escaped = (char: string) => `\\x${char.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return `the row "${key.replace(/[^!-~]/g, escaped)}" is not what was written`;
}

function stringOf(key: Uint8Array): string {
  return Buffer.from(key.buffer, key.byteOffset, key.length).toString("latin1");
}

/** The value of `meta/applied`. */
export function appliedValue({ index, term }: Place): Uint8Array {
  const applied = Buffer.alloc(appliedBytes);
  applied[0] = formatVersion;
  applied.writeUIntBE(index, 1, 6);
  applied.writeUIntBE(term, 7, 6);
  return applied;
}

export class StoredRows {
  readonly path: string;
  /** Called when what is read is not what was written: the process is to exit. */
  onDamage: ((error: WeirError) => void) | undefined;
  readonly #level: Ldb;

  /** `level` is open, and stays so while this is used. */
  constructor(path: string, level: Ldb) {
    this.path = path;
    this.#level = level;
  }

  /** Where the state stands. */
  place(): Place {
    const applied = this.#level.getSync(bytesOf(appliedKey));
    if (applied === undefined) return { index: 0, term: 0, hash: "0".repeat(hashDigits) };
    const hash = this.#level.getSync(bytesOf(hashKey));
    const bytes = Buffer.from(this.#checked(appliedKey, applied, scratchHash));
    const digits = hash && Buffer.from(this.#checked(hashKey, hash, scratchHash));
    needFormatVersion(bytes[0] ?? 0, `the state in "${this.path}"`);
    if (bytes.length !== appliedBytes || digits?.length !== hashDigits) {
      throw this.damaged(`its "${appliedKey}" or "${hashKey}" is malformed`);
    }
    return {
      index: bytes.readUIntBE(1, 6),
      term: bytes.readUIntBE(7, 6),
      hash: digits.toString("latin1"),
    };
  }

  /** The value under a key, with the hash of the row in `hash`. */
  get(key: string, hash: RowHash): Uint8Array | undefined {
    let row: Uint8Array | undefined;
    try {
      row = this.#level.getSync(keyBytes(key));
    } catch (thrown) {
      throw this.damaged(String(thrown), thrown);
    }
    return row === undefined ? undefined : this.#checked(key, row, hash);
  }

  /** As `get` for many rows, read by another thread: their values in order, the hash of each in its place. */
  async getMany(
    rows: readonly (RowHash & { readonly key: string })[],
  ): Promise<(Uint8Array | undefined)[]> {
    const found = await this.#level
      .getMany(rows.map(({ key }) => bytesOf(key)))
      .catch((thrown: unknown) => {
        throw this.damaged(String(thrown), thrown);
      });
    return found.map((row, i) => row && this.#checked(rows[i]!.key, row, rows[i]!));
  }

  open({ from, to }: KeyRange, options: CursorOptions): Cursor {
    const { firstRows = rowsPerTurn, limit = Number.POSITIVE_INFINITY, ...ofLevel } = options;
    const iterator = this.#level.iterator({ gte: bytesOf(from), lt: bytesOf(to), ...ofLevel });
    let pageRows = firstRows;
    let keptRows = 0;
    const read = async (max: number) => {
      if (max === 0) return [];
      const found = await iterator.nextv(max).catch((thrown: unknown) => {
        throw this.damaged(String(thrown), thrown);
      });
      keptRows = found.length;
      return found;
    };
    return {
      next: async () => {
        for (;;) {
          const found = await read(Math.min(pageRows, limit - iterator.count));
          pageRows = Math.min(2 * pageRows, rowsPerTurn);
          const rows: KeyValue[] = [];
          for (const [bytes, row] of found) {
            const key = stringOf(bytes);
            if (isOwnKey(key)) continue;
            rows.push([key, this.#checked(key, row, scratchHash)]);
          }
          if (rows.length > 0 || found.length === 0) return rows;
        }
      },
      close: async () => {
        await read(keptRows < heavyPageRows ? 0 : 1).finally(() => iterator.close());
      },
    };
  }

  #checked(key: string, row: Uint8Array, hash: RowHash): Uint8Array {
    const value = checkedValue(key, row, hash);
    if (value === undefined) throw this.damaged(notWritten(key));
    return value;
  }

  /** The error for it, of which `onDamage` has been told. */
  damaged(reason: string, cause?: unknown): WeirError {
    const error = damage(this.path, reason, cause);
    this.onDamage?.(error);
    return error;
  }
}

export function damage(path: string, reason: string, cause?: unknown): WeirError {
  return new WeirError(
    "Corrupt",
    `Cannot read the metadata store "${path}": ${reason}. Two ways back: ` +
      "start this master with an empty data directory and let it join anew as a learner (weir cluster replace NAME); " +
      "or, when no majority has the data any more, restore a backup into a new cluster (weir backup restore FILE)",
    { cause },
  );
}
