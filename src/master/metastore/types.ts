/**
 * The metastore interface: replicated state as a sorted key-value store. Keys are latin1 strings,
 * so string order equals byte order.
 *
 * Invariants of an implementation
 * 1. A write is visible to every later `get`, `scan` and `iterate`, flushed or not.
 * 2. The disk holds the state at exactly one applied index, which is stored in the same batch.
 * 3. `hash` depends only on the keys and values, not on write order.
 */
import type { Schema } from "../../lib/codec/schema.ts";

export interface KeyRange {
  /** Inclusive. */
  readonly from: string;
  /** Exclusive. */
  readonly to: string;
}

/**
 * A key range that can also return the last row before its start. This finds, for example, an
 * extent that begins before the requested offset but extends past it.
 */
export interface ReachingRange extends KeyRange {
  /** If set, also returns the last row in [since, from). */
  readonly since?: string | undefined;
}

/** A range that the state machine scans, optionally limited in length. */
export interface ScanRange extends ReachingRange {
  /** Maximum number of rows, counted from `from`. */
  readonly limit?: number | undefined;
  /**
   * A hint for `load`: the caller guarantees that if this key exists, the range contains no other
   * key. `load` can then use a point read instead of a much more expensive LevelDB scan.
   */
  readonly soleKey?: string | undefined;
}

/** The range of all valid keys. */
export const everything: KeyRange = { from: "", to: "\xff" };

/** Returns the range of keys that start with `prefix`, whose last byte must be below 0xff. */
export function prefixRange(prefix: string): KeyRange {
  const last = prefix.charCodeAt(prefix.length - 1);
  return { from: prefix, to: prefix.slice(0, -1) + String.fromCharCode(last + 1) };
}

export type KeyValue = readonly [key: string, value: Uint8Array];

/**
 * Synchronous reads of single keys. They see unflushed changes first, then cached rows, then
 * LevelDB.
 */
export interface PointReader {
  get(key: string): Uint8Array | undefined;
  /** Returns the decoded record for a key. The object is shared and must not be modified. */
  read<T>(schema: Schema<T>, key: string): T | undefined;
}

export interface StateReader extends PointReader {
  /**
   * Returns up to `limit` rows in key order, as of the time of the call. If `range.since` is set,
   * also returns the last row before the range.
   */
  iterate(range: ReachingRange, limit: number): Promise<readonly KeyValue[]>;
  /**
   * Prefetches rows into the cache, best effort. Returns undefined instead of a promise if so few
   * of them are missing from the cache that prefetching is not worthwhile.
   */
  readAhead(keys: readonly string[]): Promise<void> | undefined;
  /** Evicts unmodified rows loaded by `readAhead`, so that large scans do not fill the cache. */
  evictReadAhead(keys: readonly string[]): void;
}

/** The state machine's write interface. Values must not be modified after they are passed in. */
export interface StateWriter extends PointReader {
  put(key: string, value: Uint8Array): void;
  write<T>(schema: Schema<T>, key: string, value: T): void;
  /**
   * Like `write`, but does not look up the key's old value. Use it only for keys that have never
   * existed, such as one containing a newly allocated id. Without `isReadSoon`, the row is encoded
   * at once, which saves memory.
   */
  add<T>(schema: Schema<T>, key: string, value: T, isReadSoon?: boolean): void;
  delete(key: string): void;
  /**
   * Returns a range's rows in key order, synchronously. The rows must have been prefetched with
   * `load` before the current log entry is applied: either this exact range, or an enclosing one
   * that has no `since` or `limit`.
   */
  scan(range: ScanRange): readonly KeyValue[];
}

export interface Metastore extends StateReader, StateWriter {
  /** Index of the last entry flushed to disk, or 0 if the metastore is empty. */
  readonly flushedIndex: number;
  readonly flushedTerm: number;
  /** The cached value of `hash()` at `flushedIndex`. */
  readonly flushedHash: string;
  readonly appliedIndex: number;
  /**
   * Reads ranges into memory for `scan`, and keeps them there until `release` is called with the
   * same list. Do not modify the state until this resolves. A range with `since` or `limit` can be
   * scanned only once, and only before any of its rows change.
   */
  load(ranges: readonly ScanRange[]): Promise<void>;
  release(ranges: readonly ScanRange[]): void;
  /** Number of rows read from disk synchronously since the metastore was opened. */
  readonly blockingReadCount: number;
  /** Opens a savepoint. `rollback` undoes all later writes, and `commit` retains them. */
  savepoint(): { rollback(): void; commit(): void };
  /**
   * Marks the log entry at `index` as applied. All writes since the previous call belong to that
   * entry, and are scheduled to be flushed.
   */
  applied(index: number, term: number): void;
  /**
   * True while too many changes are waiting to be flushed. New proposals must then be rejected with
   * `Busy`.
   */
  readonly full: boolean;
  /** Returns the state hash as 16 hex digits. Hashes all unflushed rows synchronously. */
  hash(): string;
  /** Waits until everything applied so far is on disk; resolves with that index. */
  flush(): Promise<{ index: number; term: number }>;
  /** Takes a snapshot of the whole state at a flushed index. */
  snapshot(): Promise<MetastoreSnapshot>;
  /**
   * Atomically replaces the state with a snapshot. If the rows do not match `hash`, rejects with
   * `Corrupt` and changes nothing.
   */
  install(
    index: number,
    term: number,
    chunks: AsyncIterable<readonly KeyValue[]>,
    hash?: string,
  ): Promise<void>;
  /**
   * Like `install`, for the output of `MetastoreSnapshot.files`. Also rejects with `Corrupt` if the
   * files are corrupt, or `Unavailable` if they cannot be verified.
   */
  installFiles(
    index: number,
    term: number,
    chunks: AsyncIterable<Uint8Array>,
    hash?: string,
  ): Promise<void>;
  close(): Promise<void>;
}

export interface MetastoreSnapshot {
  readonly index: number;
  readonly term: number;
  /** The state hash at `index`. */
  readonly hash: string;
  /** Yields the raw, unverified database files in chunks (snapshot/checkpoint.ts), if supported. */
  readonly files?: () => AsyncIterable<Uint8Array>;
  /** Yields all rows in order as encoded chunks (snapshot/chunk-codec.ts). */
  chunks(): AsyncIterable<Uint8Array>;
  /** Yields pages of a range's rows (default: all) in order. Concurrent reads are allowed. */
  rows(range?: KeyRange): AsyncIterable<readonly KeyValue[]>;
  /** Must be called exactly once. Closing the metastore waits for it. */
  close(): Promise<void>;
}
