/**
 * Sums of bytes. Where the library has a binary for this machine, the processor's own instructions compute them, in an eighth of
 * the time that Node's zlib takes for the same crc32; a call of it costs more, which few bytes do not make good. Pure.
 */
import { createRequire } from "node:module";
import { crc32 as zlibs } from "node:zlib";

type Sum = (bytes: Uint8Array, before?: number) => number;

const native = load();
const fewBytes = native === undefined ? Number.POSITIVE_INFINITY : 512;
const fast = native?.crc32 ?? zlibs;

/** As zlib has it; `before` is the sum of what precedes the bytes. */
export function crc32(bytes: Uint8Array, before = 0): number {
  return bytes.length < fewBytes ? zlibs(bytes, before) : fast(bytes, before);
}

/** The sum that LevelDB writes, of another polynomial (Castagnoli). */
export const crc32c: Sum = native?.crc32c ?? portableCrc32c;

/** Undefined on machines for which there is no binary, and where optional packages were left out. */
function load(): { crc32: Sum; crc32c: Sum } | undefined {
  try {
    return createRequire(import.meta.url)("@node-rs/crc32") as { crc32: Sum; crc32c: Sum };
  } catch {
    return undefined;
  }
}

export function portableCrc32c(bytes: Uint8Array, before = 0): number {
  castagnoli ??= Int32Array.from({ length: 256 }, (_, byte) => {
    let sum = byte;
    for (let bit = 0; bit < 8; bit++) sum = (sum >>> 1) ^ (sum & 1 ? 0x82f63b78 : 0);
    return sum;
  });
  let sum = ~before;
  for (const byte of bytes) sum = (sum >>> 8) ^ castagnoli[(sum ^ byte) & 255]!;
  return ~sum >>> 0;
}

/** For each byte, what it adds. */
let castagnoli: Int32Array | undefined;
