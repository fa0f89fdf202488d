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

/** A key range that can include the preceding row, such as an extent that overlaps its start. */
export interface ReachingRange extends KeyRange {
  /** If set, also returns the last row in [since, from). */
  readonly since?: string | undefined;
}

/** A range that the state machine scans, optionally limited in length. */
export interface ScanRange extends ReachingRange {
  /** Maximum number of rows, counted from `from`. */
  readonly limit?: number | undefined;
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
  /** Returns up to `limit` rows in order, plus any preceding row, as of the time of the call. */
  iterate(range: ReachingRange, limit: number): Promise<readonly KeyValue[]>;
  /** Prefetches rows into the cache, best effort. Returns undefined if too few are uncached. */
  readAhead(keys: readonly string[]): Promise<void> | undefined;
  /** Evicts unmodified rows loaded by `readAhead`, so that large scans do not fill the cache. */
  evictReadAhead(keys: readonly string[]): void;
}

/** The state machine's write interface. Values must not be modified after they are passed in. */
export interface StateWriter extends PointReader {
  put(key: string, value: Uint8Array): void;
  write<T>(schema: Schema<T>, key: string, value: T): void;
  /** Like `write`, but skips the lookup. The key must never have been used (a new id). */
  add<T>(schema: Schema<T>, key: string, value: T): void;
  delete(key: string): void;
  /**
   * Returns a range's rows in order. The range, or an enclosing one without `since` and `limit`,
   * must have been passed to `load` before this entry is applied.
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
   * Prefetches ranges for `scan` until `release` is called with the same list. A range with `since`
   * or `limit` is valid for one scan, before any of its rows change. The state must not be modified
   * until this resolves.
   */
  load(ranges: readonly ScanRange[]): Promise<void>;
  release(ranges: readonly ScanRange[]): void;
  /** Number of rows read from disk synchronously since the metastore was opened. */
  readonly blockingReadCount: number;
  /** Opens a savepoint. `rollback` undoes all later writes, and `commit` retains them. */
  savepoint(): { rollback(): void; commit(): void };
  /** Attributes all writes since the previous call to this entry, and schedules their flush. */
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
