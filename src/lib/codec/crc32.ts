/**
 * CRC-32 checksums. Uses a hardware-accelerated library if available, except for small inputs,
 * where its call overhead makes zlib faster. Pure.
 */
import { createRequire } from "node:module";
import { crc32 as zlibCrc32 } from "node:zlib";

const native = load();
const fewBytes = native === undefined ? Number.POSITIVE_INFINITY : 512;
const fast = native?.crc32 ?? zlibCrc32;

let totalBytes = 0;

/** Returns how many bytes this thread has passed to `crc32`. */
export function checksummedBytes(): number {
  return totalBytes;
}

/** Returns the zlib CRC-32. `before` is the checksum of the preceding data. */
export function crc32(bytes: Uint8Array, before = 0): number {
  totalBytes += bytes.length;
  return bytes.length < fewBytes ? zlibCrc32(bytes, before) : fast(bytes, before);
}

/** Returns undefined if the optional package or its binary is missing. */
function load() {
  try {
    return createRequire(import.meta.url)("@node-rs/crc32") as typeof import("@node-rs/crc32");
  } catch {
    return undefined;
  }
}
