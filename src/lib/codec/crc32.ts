/**
 * CRC-32 checksums. Uses a hardware-accelerated library if available, except for small inputs,
 * where its call overhead makes zlib faster. Pure.
 */
import { createRequire } from "node:module";
import { crc32 as zlibCrc32 } from "node:zlib";

type Checksum = (bytes: Uint8Array, before?: number) => number;

type Library = Record<"crc32" | "crc32c", Checksum>;

const native = load();
const fewBytes = native === undefined ? Number.POSITIVE_INFINITY : 512;
const fast = native?.crc32 ?? zlibCrc32;

/** Returns the zlib CRC-32. `before` is the checksum of the preceding data. */
export function crc32(bytes: Uint8Array, before = 0): number {
  return bytes.length < fewBytes ? zlibCrc32(bytes, before) : fast(bytes, before);
}

/** CRC-32C (Castagnoli), as used by LevelDB. */
export const crc32c: Checksum = native?.crc32c ?? portableCrc32c;

/** Returns undefined if the optional package or its binary is missing. */
function load(): Library | undefined {
  try {
    return createRequire(import.meta.url)("@node-rs/crc32") as Library;
  } catch {
    return undefined;
  }
}

export function portableCrc32c(bytes: Uint8Array, before = 0): number {
  castagnoli ??= Int32Array.from({ length: 256 }, (_, byte) => {
    let checksum = byte;
    for (let bit = 0; bit < 8; bit++) checksum = (checksum >>> 1) ^ (checksum & 1 ? 0x82f63b78 : 0);
    return checksum;
  });
  let checksum = ~before;
  for (const byte of bytes) checksum = (checksum >>> 8) ^ castagnoli[(checksum ^ byte) & 255]!;
  return ~checksum >>> 0;
}

/** Lookup table, indexed by byte. */
let castagnoli: Int32Array | undefined;
