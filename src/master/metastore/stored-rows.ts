/**
 * Reads checksummed rows from LevelDB, with keys as latin1 strings.
 *
 * Invariants
 * 1. Every returned row is verified. A checksum mismatch calls `onDamage` and throws `Corrupt`.
 * 2. Every batch contains `meta/applied` and `meta/hash`, so a checkpoint records its exact index.
 */
import type { Level } from "level";
import { WeirError } from "../../lib/errors.ts";
import type { RowHash } from "./state-hash.ts";
import { checkedValue } from "./row-checksum.ts";
import type { KeyRange, KeyValue } from "./types.ts";
import { fileFormatVersion, requireFormatVersion } from "../../lib/codec/format-version.ts";

export const appliedKey = "meta/applied";
export const hashKey = "meta/hash";
const appliedBytes = 13;
const hashDigits = 16;

/** Maximum rows read and verified per event loop iteration. */
const rowsPerTurn = 300;
/**
 * The LevelDB binding holds a cursor's last batch of rows until garbage collection, and freeing a
 * large batch there causes a pause. If the batch has at least this many rows, `close` reads one
 * more row, so that the binding frees it on a background thread instead.
 */
const heavyPageRows = 64;

/** The log position and hash of the state after a batch. */
export interface StatePosition {
  readonly index: number;
  readonly term: number;
  /** Hash of the entire metadata state; see `StateHash`. */
  readonly hash: string;
}

export interface StoredPosition extends StatePosition {
  /** The mark of the database. Undefined if it has never been written. */
  readonly format: number | undefined;
}

export const emptyPosition: StoredPosition = {
  index: 0,
  term: 0,
  hash: "0".repeat(hashDigits),
  format: undefined,
};

/** Iterates over a range as it was when the cursor was opened. */
export interface Cursor {
  /** Returns the next rows in order, or an empty array at the end. */
  next(): Promise<KeyValue[]>;
  /** Must be called exactly once. */
  close(): Promise<void>;
}

export type Ldb = Level<Uint8Array, Uint8Array>;

export interface CursorOptions {
  readonly limit?: number;
  readonly reverse?: boolean;
  readonly highWaterMarkBytes: number;
  /** Number of rows in the first page. Each later page doubles in size. */
  readonly firstRows?: number;
}

/** The encodings that every user of the database must open it with. */
export const encodings = { keyEncoding: "view", valueEncoding: "view" } as const;

/** Returns whether a key is internal to the metastore rather than replicated state. */
export function isInternalKey(key: string): boolean {
  return key === appliedKey || key === hashKey;
}

export function bytesOf(key: string): Buffer {
  return Buffer.from(key, "latin1");
}

const keyScratch = Buffer.allocUnsafeSlow(1024);
/**
 * Views of the scratch buffer, indexed by length. They are reused to avoid an allocation per key.
 */
const keyViews: Buffer[] = [];

/** Encodes a key into a buffer that is valid until the next call. */
export function keyBytes(key: string): Buffer {
  const { length } = key;
  if (length > keyScratch.length) return bytesOf(key);
  for (let i = 0; i < length; i++) keyScratch[i] = key.charCodeAt(i);
  return (keyViews[length] ??= keyScratch.subarray(0, length));
}

const scratchHash: RowHash = { low: 0, high: 0 };

/** Returns the message for a corrupt row, escaping the binary parts of its key. */
export function corruptRowMessage(key: string): string {
  const escaped = (char: string) => `\\x${char.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return `the row "${key.replace(/[^!-~]/g, escaped)}" has a checksum mismatch`;
}

function stringOf(key: Uint8Array): string {
  return Buffer.from(key.buffer, key.byteOffset, key.length).toString("latin1");
}

/** Encodes the value of `meta/applied`. */
export function appliedValue({ index, term }: StatePosition): Uint8Array {
  const applied = Buffer.alloc(appliedBytes);
  applied[0] = fileFormatVersion;
  applied.writeUIntBE(index, 1, 6);
  applied.writeUIntBE(term, 7, 6);
  return applied;
}

export class StoredRows {
  readonly path: string;
  /** Called when corruption is detected, after which the process must exit. */
  onDamage: ((error: WeirError) => void) | undefined;
  readonly #level: Ldb;

  /** `level` must remain open while this object is in use. */
  constructor(path: string, level: Ldb) {
    this.path = path;
    this.#level = level;
  }

  /** Returns the stored log position and state hash. `oldestFormat` is as for `requireFormatVersion`. */
  statePosition(oldestFormat?: number): StoredPosition {
    const applied = this.#level.getSync(bytesOf(appliedKey));
    if (applied === undefined) return emptyPosition;
    const hash = this.#level.getSync(bytesOf(hashKey));
    const bytes = Buffer.from(this.#checked(appliedKey, applied, scratchHash));
    const digits = hash && Buffer.from(this.#checked(hashKey, hash, scratchHash));
    const format = bytes[0] ?? 0;
    requireFormatVersion(format, `the state in "${this.path}"`, oldestFormat);
    if (bytes.length !== appliedBytes || digits?.length !== hashDigits) {
      throw this.damaged(`its "${appliedKey}" or "${hashKey}" is malformed`);
    }
    return {
      index: bytes.readUIntBE(1, 6),
      term: bytes.readUIntBE(7, 6),
      hash: digits.toString("latin1"),
      format,
    };
  }

  /** Returns a key's value and stores the row's hash in `hash`. */
  get(key: string, hash: RowHash): Uint8Array | undefined {
    let row: Uint8Array | undefined;
    try {
      row = this.#level.getSync(keyBytes(key));
    } catch (thrown) {
      throw this.damaged(String(thrown), thrown);
    }
    return row === undefined ? undefined : this.#checked(key, row, hash);
  }

  /** Reads many rows off the main thread. Returns their values in order and sets their hashes. */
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
    const { firstRows = rowsPerTurn, limit = Number.POSITIVE_INFINITY, ...levelOptions } = options;
    const iterator = this.#level.iterator({ gte: bytesOf(from), lt: bytesOf(to), ...levelOptions });
    let pageRows = firstRows;
    let lastPageRows = 0;
    const read = async (max: number) => {
      if (max === 0) return [];
      const found = await iterator.nextv(max).catch((thrown: unknown) => {
        throw this.damaged(String(thrown), thrown);
      });
      lastPageRows = found.length;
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
            if (isInternalKey(key)) continue;
            rows.push([key, this.#checked(key, row, scratchHash)]);
          }
          if (rows.length > 0 || found.length === 0) return rows;
        }
      },
      close: async () => {
        await read(lastPageRows < heavyPageRows ? 0 : 1).finally(() => iterator.close());
      },
    };
  }

  #checked(key: string, row: Uint8Array, hash: RowHash): Uint8Array {
    const value = checkedValue(key, row, hash);
    if (value === undefined) throw this.damaged(corruptRowMessage(key));
    return value;
  }

  /** Creates a `Corrupt` error and reports it to `onDamage`. */
  damaged(reason: string, cause?: unknown): WeirError {
    const error = metastoreCorruptError(this.path, reason, cause);
    this.onDamage?.(error);
    return error;
  }
}

export function metastoreCorruptError(path: string, reason: string, cause?: unknown): WeirError {
  return new WeirError(
    "Corrupt",
    `Cannot read the metadata store "${path}": ${reason}. To recover: ` +
      "start this master with an empty data directory and let it rejoin as a learner (weir cluster replace NAME); " +
      "or, when no majority has the data any more, restore a backup into a new cluster (weir backup restore FILE)",
    { cause },
  );
}
