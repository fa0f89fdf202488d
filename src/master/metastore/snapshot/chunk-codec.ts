/**
 * Packs snapshot rows into chunks, for backups and for sending to other threads or masters.
 *
 * Chunk format: CRC-32 | row count | rows. Each row is key length | key | value length | value. All
 * numbers are 4 bytes, big-endian.
 */
import { crc32 } from "../../../lib/codec/crc32.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { KeyValue } from "../types.ts";

const headerBytes = 8;
/** Size of a row's two length fields. */
const lengthsBytes = 8;

/** Builds chunks incrementally, copying each row as it is added. */
export class ChunkWriter {
  #memory = Buffer.allocUnsafeSlow(headerBytes);
  #end = headerBytes;
  #rows = 0;

  /** Number of rows in the current chunk. */
  get rows(): number {
    return this.#rows;
  }

  /** Total size of the current chunk's keys and values, in bytes. */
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

  /** Finishes the current chunk and returns it in a new, transferable buffer. */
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
 * Decodes a chunk. The returned values are views into `bytes`.
 * @throws WeirError `Corrupt` if the chunk is invalid
 */
export function decodeChunk(bytes: Uint8Array): readonly KeyValue[] {
  const chunk = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  if (chunk.length < headerBytes || chunk.readUInt32BE(0) !== crc32(chunk.subarray(4))) {
    throw new WeirError("Corrupt", "Cannot read a chunk of a snapshot: CRC mismatch");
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
