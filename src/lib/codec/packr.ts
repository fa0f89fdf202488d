/** Encodes and decodes plain values with msgpackr, with the settings of all records and messages. */
import { Packr } from "msgpackr";
import { countValues } from "./msgpack-limits.ts";

/** msgpackr writes consecutive results into one buffer, which lives as long as any of them. */
const bufferBytes = 64 * 1024;
const packr = new Packr({ useRecords: false, int64AsType: "number", variableMapSize: true });
packr.useBuffer(Buffer.allocUnsafeSlow(bufferBytes));

/** Returns the msgpack of a value. Later calls leave the result intact. */
export function pack(value: unknown): Buffer {
  const packed = packr.pack(value);
  // msgpackr grows its buffer for a large value, and makes all later buffers as large. After one
  // message of 16 MiB, a cached log entry of a few bytes could keep 64 MiB alive.
  if (packed.buffer.byteLength > bufferBytes) packr.useBuffer(Buffer.allocUnsafeSlow(bufferBytes));
  return packed;
}

/**
 * Decodes untrusted msgpack. Binary values are `Buffer`s that share memory with `bytes`.
 * @throws Error if it is malformed, `countValues` rejects it, or it has over `maxValues` values
 */
export function unpack(bytes: Uint8Array, maxValues = Infinity): unknown {
  // msgpackr stores a `DataView` on its argument, so it gets a view that nobody keeps.
  const view = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  if (countValues(view) > maxValues) throw new RangeError("too many values");
  return packr.unpack(view);
}
