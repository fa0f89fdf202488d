/**
 * Collects writes on top of a state without changing it, so that they can be applied later or
 * dropped. Point reads see the collected writes. Pure.
 */
import { decode, encode, type Schema } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import type { PointReader, StateWriter } from "./types.ts";

interface Write {
  /** The method of `StateWriter` that was called. */
  readonly kind: "put" | "write" | "add" | "delete";
  readonly key: string;
  /** Without a schema, the value is bytes, or undefined for a delete. */
  readonly schema: Schema<unknown> | undefined;
  readonly value: unknown;
  readonly isReadSoon: boolean;
  /** The previous write of the same key, which a rollback restores. */
  readonly previous: Write | undefined;
}

export class WriteSet implements StateWriter {
  readonly #base: PointReader;
  readonly #writes: Write[] = [];
  readonly #latest = new Map<string, Write | undefined>();

  constructor(base: PointReader) {
    this.#base = base;
  }

  get(key: string): Uint8Array | undefined {
    const write = this.#latest.get(key);
    if (write === undefined) return this.#base.get(key);
    const { schema, value } = write;
    return schema === undefined ? (value as Uint8Array | undefined) : encode(schema, value);
  }

  read<T>(schema: Schema<T>, key: string): T | undefined {
    const write = this.#latest.get(key);
    if (write === undefined) return this.#base.read(schema, key);
    if (write.schema === schema) return write.value as T;
    const bytes = this.get(key);
    return bytes && decode(schema, bytes, "row");
  }

  put(key: string, value: Uint8Array): void {
    this.#record("put", key, undefined, value);
  }

  write<T>(schema: Schema<T>, key: string, value: T): void {
    this.#record("write", key, schema, value);
  }

  add<T>(schema: Schema<T>, key: string, value: T, isReadSoon?: boolean): void {
    this.#record("add", key, schema, value, isReadSoon);
  }

  delete(key: string): void {
    this.#record("delete", key, undefined, undefined);
  }

  /** @throws WeirError `Internal` always, because ranges are loaded only for the real state */
  scan(): never {
    throw new WeirError("Internal", "Cannot scan a write set");
  }

  savepoint(): { rollback(): void; commit(): void } {
    const mark = this.#writes.length;
    return {
      commit: () => undefined,
      rollback: () => {
        for (const { key, previous } of this.#writes.splice(mark).reverse())
          this.#latest.set(key, previous);
      },
    };
  }

  /** Repeats the writes on a state, which must equal the base at the time of the reads. */
  applyTo(state: StateWriter): void {
    for (const { kind, key, schema, value, isReadSoon } of this.#writes) {
      if (kind === "write") state.write(schema!, key, value);
      else if (kind === "add") state.add(schema!, key, value, isReadSoon);
      else if (kind === "put") state.put(key, value as Uint8Array);
      else state.delete(key);
    }
  }

  #record(
    kind: Write["kind"],
    key: string,
    schema: Write["schema"],
    value: unknown,
    isReadSoon = false,
  ): void {
    const write = { kind, key, schema, value, isReadSoon, previous: this.#latest.get(key) };
    this.#writes.push(write);
    this.#latest.set(key, write);
  }
}
