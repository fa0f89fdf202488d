/**
 * Keeps cached values in their wire format, which takes less than half the memory of objects. One
 * call on a mount reads the same attributes several times, so the latest ones stay decoded.
 */
import { decode, encode, type Schema } from "../../lib/codec/schema.ts";
import { type FileStatus, fileStatus } from "../../rpc/protocol/namespace.ts";

const maxDecoded = 4096;
/** A ring of exactly the statuses that are decoded. */
const decoded: PackedStatus[] = [];
let oldest = 0;

export class PackedStatus {
  #value: FileStatus | string = "";

  /** The status must have been set. */
  get(): FileStatus {
    const value = this.#value;
    return typeof value === "string" ? this.set(unpack(fileStatus, value)) : value;
  }

  set(status: FileStatus): FileStatus {
    if (typeof this.#value === "string") {
      const evicted = decoded[oldest];
      if (evicted !== undefined) evicted.#value = pack(fileStatus, evicted.get());
      decoded[oldest] = this;
      oldest = (oldest + 1) % maxDecoded;
    }
    return (this.#value = status);
  }
}

/** Encodes a value as a latin1 string, which has far less overhead than a `Buffer`. */
export function pack<T>(schema: Schema<T>, value: T): string {
  return encode(schema, value).toString("latin1");
}

export function unpack<T>(schema: Schema<T>, packed: string): T {
  return decode(schema, Buffer.from(packed, "latin1"), "a cached entry");
}
