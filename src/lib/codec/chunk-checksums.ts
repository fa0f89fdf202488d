/**
 * Caches the CRC-32 of each 64 KiB chunk of a buffer. The CRC of the whole buffer follows cheaply
 * from those, so data is checksummed only once for both disk and network.
 *
 * Invariant: callers must not modify a buffer after caching its checksums.
 */
import { crc32 } from "./crc32.ts";

export const unitBytes = 64 * 1024;

const known = new WeakMap<Uint8Array, Uint32Array>();

/** Returns the checksum of each 64 KiB chunk. The last chunk may be shorter. */
export function chunkChecksumsOf(bytes: Uint8Array): Uint32Array {
  const remembered = known.get(bytes);
  if (remembered !== undefined) return remembered;
  const checksums = new Uint32Array(Math.ceil(bytes.length / unitBytes));
  for (const i of checksums.keys()) {
    checksums[i] = crc32(bytes.subarray(i * unitBytes, (i + 1) * unitBytes));
  }
  return checksums;
}

/** Condenses chunk checksums into one. The result depends on this machine's byte order. */
export function checksumOfChecksums({ buffer, byteOffset, byteLength }: Uint32Array): number {
  return crc32(new Uint8Array(buffer, byteOffset, byteLength));
}

/** Caches the checksums of a buffer, which must not change afterwards. */
export function rememberChunkChecksums(bytes: Uint8Array, checksums: Uint32Array): void {
  known.set(bytes, checksums);
}

/** Returns bytes [from, to). A full range returns `bytes` itself, to keep cached checksums. */
export function partOf(bytes: Uint8Array, from: number, to: number): Uint8Array {
  return from === 0 && to >= bytes.length ? bytes : bytes.subarray(from, to);
}

/** Returns the CRC-32 of a buffer, using cached chunk checksums if available. */
export function bufferChecksumOf(bytes: Uint8Array): number {
  const checksums = known.get(bytes);
  if (checksums === undefined) return crc32(bytes);
  const units = Math.floor(bytes.length / unitBytes);
  let checksum = 0;
  for (let i = 0; i < units; i++) checksum = (shiftByChunk(checksum) ^ checksums[i]!) >>> 0;
  const rest = bytes.subarray(units * unitBytes);
  return rest.length === 0 ? checksum : crc32(rest, checksum);
}

/**
 * Implements zlib's `crc32_combine` for one length: crc(a + b) = shiftByChunk(crc(a)) ^ crc(b),
 * where b is a full chunk. The function is linear, so one table per checksum byte suffices.
 */
function shiftByChunk(checksum: number): number {
  tables ??= makeTables();
  return (
    tables[checksum & 255]! ^
    tables[256 + ((checksum >>> 8) & 255)]! ^
    tables[512 + ((checksum >>> 16) & 255)]! ^
    tables[768 + (checksum >>> 24)]!
  );
}

let tables: Uint32Array | undefined;

function makeTables(): Uint32Array {
  const unit = new Uint8Array(unitBytes);
  const zerosCrc = crc32(unit);
  const result = new Uint32Array(4 * 256);
  for (let bit = 0; bit < 32; bit++) {
    const shifted = crc32(unit, (1 << bit) >>> 0) ^ zerosCrc;
    const table = 256 * (bit >>> 3);
    const place = 1 << (bit & 7);
    for (let low = 0; low < place; low++)
      result[table + place + low] = result[table + low]! ^ shifted;
  }
  return result;
}
