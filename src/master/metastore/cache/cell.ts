/**
 * A cell is one metastore row cached in memory. It holds either a decoded record, encoded only at
 * flush time, or the encoded record for new rows that are unlikely to be read soon. Records are
 * immutable, so an old reference preserves the old row. Pure.
 *
 * Invariants
 * 1. A cell has the latest contents: in `encoded` if set, otherwise in `value`. `value` is null
 *    for an absent row, and raw bytes if `schema` is undefined. Beside `encoded`, it is null or the
 *    same record.
 * 2. `low`, `high` and `isStored` describe the version included in the metastore's running hash,
 *    which is on disk or being flushed.
 */
import { decode, encode, type Schema } from "../../../lib/codec/schema.ts";

/** Approximate heap overhead per row, beyond its key and value. */
const cellBytes = 250;
/** Approximate ratio of a record's decoded size to its encoded size. */
const decodedFactor = 4;

/** A row's contents. The values are immutable, so a shallow copy is a snapshot. */
export interface Contents {
  readonly schema: Schema<unknown> | undefined;
  readonly value: unknown;
  readonly encoded: Buffer | undefined;
  /** Approximate heap size in bytes. */
  readonly weight: number;
}

export class Cell implements Contents {
  readonly key: string;
  schema: Schema<unknown> | undefined = undefined;
  value: unknown = null;
  encoded: Buffer | undefined = undefined;
  weight: number;
  low = 0;
  high = 0;
  isStored = false;
  isReadAhead = false;
  /**
   * Number of the unflushed batch of changes (`Generation`) that last modified this row, or 0 if
   * the row is clean.
   */
  generation = 0;

  constructor(key: string) {
    this.key = key;
    this.weight = cellBytes + key.length;
  }

  /** Initializes a new cell with a row read from disk. The row hash must already be set. */
  setStored(bytes: Uint8Array): void {
    this.value = bytes;
    this.isStored = true;
    this.weight += bytes.length * decodedFactor;
  }

  get isAbsent(): boolean {
    return this.value === null && this.encoded === undefined;
  }

  /**
   * Whether the row is unlikely to be needed again, because it was only prefetched, or was written
   * and not read after `dropDecoded`.
   */
  get isUnlikelyReused(): boolean {
    return this.encoded !== undefined || this.isReadAhead;
  }

  set(schema: Schema<unknown> | undefined, value: unknown): void {
    this.schema = schema;
    this.value = value;
    this.encoded = undefined;
    this.weight = cellBytes + this.key.length + weightOf(schema, value);
  }

  /**
   * Stores a record in encoded form, which the garbage collector need not traverse. The change feed and
   * the response read a new row at once, so the record itself stays until `dropDecoded`.
   */
  setEncoded(schema: Schema<unknown>, value: unknown): void {
    this.encoded = encode(schema, value);
    this.schema = schema;
    this.value = value;
    this.weight = cellBytes + this.key.length + 2 * this.encoded.length;
  }

  dropDecoded(): void {
    if (this.encoded === undefined) return;
    this.schema = undefined;
    this.value = null;
  }

  restore(contents: Contents): void {
    this.schema = contents.schema;
    this.value = contents.value;
    this.encoded = contents.encoded;
    this.weight = contents.weight;
  }

  /** Returns the decoded record, or undefined if the row is absent. */
  read<T>(schema: Schema<T>): T | undefined {
    if (this.schema === schema) return this.value as T;
    const { encoded } = this;
    if (encoded !== undefined) return this.#decoded(schema, decode(schema, encoded, this.key));
    if (this.value === null) return undefined;
    const value = decode(schema, bytesOf(this)!, this.key);
    // Cache the decoded record only if the row is clean. A dirty row must keep its original bytes,
    // because those are what the flush has to write.
    return this.schema === undefined && this.generation === 0
      ? this.#decoded(schema, value)
      : value;
  }

  #decoded<T>(schema: Schema<T>, value: T): T {
    this.schema = schema;
    this.value = value;
    this.encoded = undefined;
    return value;
  }
}

function weightOf(schema: Schema<unknown> | undefined, value: unknown): number {
  if (value === null) return 0;
  return schema === undefined ? (value as Uint8Array).length : schema.weigh(value);
}

/** Returns the encoded row, or null if it is absent. */
export function bytesOf({ encoded, schema, value }: Contents): Uint8Array | null {
  if (encoded !== undefined) return encoded;
  return schema === undefined || value === null
    ? (value as Uint8Array | null)
    : encode(schema, value);
}
