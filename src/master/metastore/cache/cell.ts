/**
 * A cell is one metastore row cached in memory. It holds either a decoded record, encoded only at
 * flush time, or a slice of a shared buffer for new rows that are unlikely to be read soon. Records
 * are immutable, so an old reference preserves the old row. Pure.
 *
 * Invariants
 * 1. A cell has the latest contents: in `chunk` if set, otherwise in `value`. `value` is null for
 *    an absent row, and raw bytes if `schema` is undefined.
 * 2. `low`, `high` and `isStored` describe the version included in the metastore's running hash,
 *    which is on disk or being flushed.
 */
import type { Span, Writer } from "../../../lib/codec/msgpack.ts";
import { decode, decodeSpan, encode, encodeSpan, type Schema } from "../../../lib/codec/schema.ts";

/** Approximate heap overhead per row, beyond its key and value. */
const cellBytes = 250;
/** Approximate ratio of a record's decoded size to its encoded size. */
const decodedFactor = 4;

/** A row's contents. The values are immutable, so a shallow copy is a snapshot. */
export interface Contents {
  readonly schema: Schema<unknown> | undefined;
  readonly value: unknown;
  readonly chunk: Buffer | undefined;
  readonly start: number;
  readonly end: number;
  /** Approximate heap size in bytes. */
  readonly weight: number;
}

export class Cell implements Contents, Span {
  readonly key: string;
  schema: Schema<unknown> | undefined = undefined;
  value: unknown = null;
  chunk: Buffer | undefined = undefined;
  start = 0;
  end = 0;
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
    return this.value === null && this.chunk === undefined;
  }

  /**
   * Whether the row is unlikely to be needed again, because it was only prefetched, or was written
   * and never read.
   */
  get isUnlikelyReused(): boolean {
    return this.chunk !== undefined || this.isReadAhead;
  }

  set(schema: Schema<unknown> | undefined, value: unknown): void {
    this.schema = schema;
    this.value = value;
    this.chunk = undefined;
    this.weight = cellBytes + this.key.length + weightOf(schema, value);
  }

  /** Stores a record in encoded form in the writer's shared buffer. */
  setEncoded(writer: Writer, schema: Schema<unknown>, value: unknown): void {
    encodeSpan(writer, schema, value, this);
    this.schema = undefined;
    this.value = null;
    this.weight = cellBytes + this.key.length + 2 * (this.end - this.start);
  }

  restore(contents: Contents): void {
    this.schema = contents.schema;
    this.value = contents.value;
    this.chunk = contents.chunk;
    this.start = contents.start;
    this.end = contents.end;
    this.weight = contents.weight;
  }

  /** Returns the decoded record, or undefined if the row is absent. */
  read<T>(schema: Schema<T>): T | undefined {
    if (this.schema === schema) return this.value as T;
    const { chunk } = this;
    if (chunk !== undefined) {
      const { start, end } = this;
      return this.#decoded(schema, decodeSpan(schema, { chunk, start, end }, this.key));
    }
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
    this.chunk = undefined;
    return value;
  }
}

function weightOf(schema: Schema<unknown> | undefined, value: unknown): number {
  if (value === null) return 0;
  return schema === undefined ? (value as Uint8Array).length : schema.weigh(value);
}

/** Returns the encoded row, or null if it is absent. */
export function bytesOf({ chunk, start, end, schema, value }: Contents): Uint8Array | null {
  if (chunk !== undefined) return chunk.subarray(start, end);
  return schema === undefined || value === null
    ? (value as Uint8Array | null)
    : encode(schema, value);
}
