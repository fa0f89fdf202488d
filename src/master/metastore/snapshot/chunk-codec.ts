/**
 * Rows of a snapshot as bytes, for threads, backups and other masters: crc32 | count | (key length, key, value length, value)…
 * with numbers of 4 bytes, big-endian. Pure.
 */
import { crc32 } from "../../../lib/codec/crc32.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { KeyValue } from "../types.ts";

const headerBytes = 8;
/** Of a row. */
const lengthsBytes = 8;

/** Makes chunks row by row, and keeps no row. */
export class ChunkWriter {
  #memory = Buffer.allocUnsafeSlow(headerBytes);
  #end = headerBytes;
  #rows = 0;

  /** Of the chunk in flight. */
  get rows(): number {
    return this.#rows;
  }

  /** Bytes of their keys and values. */
  get weight(): number {
    return this.#end - headerBytes - this.#rows * lengthsBytes;
  }

  add([key, value]: KeyValue): void {
    const keyEnd = this.#end + 4 + key.length;
    const end = keyEnd + 4 + value.length;
    if (end > this.#memory.length) this.#memory = this.#copy(2 * end);
    const memory = this.#memory;
    memory.writeUInt32BE(key.length, this.#end);
    memory.write(key, this.#end + 4, "latin1");
    memory.writeUInt32BE(value.length, keyEnd);
    memory.set(value, keyEnd + 4);
    this.#end = end;
    this.#rows++;
  }

  /** The chunk of all rows since the last one, in memory of its own that can be given to another thread. */
  take(): Uint8Array {
    const chunk = this.#copy(this.#end);
    chunk.writeUInt32BE(this.#rows, 4);
    chunk.writeUInt32BE(crc32(chunk.subarray(4)), 0);
    this.#end = headerBytes;
    this.#rows = 0;
    return chunk;
  }

  #copy(length: number): Buffer<ArrayBuffer> {
    const copy = Buffer.allocUnsafeSlow(length);
    this.#memory.copy(copy, 0, 0, this.#end);
    return copy;
  }
}

export function encodeChunk(rows: readonly KeyValue[]): Uint8Array {
  const writer = new ChunkWriter();
  for (const row of rows) writer.add(row);
  return writer.take();
}

/**
 * The rows of a chunk; their values are parts of its memory.
 * @throws WeirError `Corrupt` for bytes that are no chunk, or a damaged one
 */
export function decodeChunk(bytes: Uint8Array): readonly KeyValue[] {
  const chunk = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  if (chunk.length < headerBytes || chunk.readUInt32BE(0) !== crc32(chunk.subarray(4))) {
    throw new WeirError("Corrupt", "Cannot read a chunk of a snapshot: its crc is wrong");
  }
  const count = chunk.readUInt32BE(4);
  const rows: KeyValue[] = [];
  let at = headerBytes;
  for (let i = 0; i < count; i++) {
    const keyEnd = at + 4 + chunk.readUInt32BE(at);
    const key = chunk.toString("latin1", at + 4, keyEnd);
    const valueBytes = chunk.readUInt32BE(keyEnd);
    rows.push([key, new Uint8Array(chunk.buffer, chunk.byteOffset + keyEnd + 4, valueBytes)]);
    at = keyEnd + 4 + valueBytes;
  }
  return rows;
}
