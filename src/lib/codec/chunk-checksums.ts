/**
 * Caches the CRC-32 of each 64 KiB unit of a buffer. The CRCs of the whole buffer and of its parts
 * follow cheaply from those, so data is checksummed only once for both disk and network.
 *
 * Units are counted from the start of the block, in which the buffer lies at `position`. Its first
 * and last unit may therefore be partial.
 *
 * Invariant: callers must not modify a buffer after caching its checksums.
 */
import { crc32 } from "./crc32.ts";

export const unitBytes = 64 * 1024;

/** `lead` is the number of bytes of the first unit that lie before the buffer. */
const known = new WeakMap<Uint8Array, { readonly lead: number; readonly crcs: Uint32Array }>();

/** Returns the checksum of the buffer's share of each unit. */
export function chunkChecksumsOf(bytes: Uint8Array, position = 0): Uint32Array {
  const lead = position % unitBytes;
  const remembered = known.get(bytes);
  if (remembered?.lead === lead) return remembered.crcs;
  const checksums = new Uint32Array(unitCount(bytes, lead));
  for (const i of checksums.keys()) checksums[i] = crc32(unitOf(bytes, lead, i));
  return checksums;
}

export function hasChunkChecksums(bytes: Uint8Array): boolean {
  return known.has(bytes);
}

/** Caches the checksums of a buffer, which must not change afterwards. */
export function rememberChunkChecksums(bytes: Uint8Array, crcs: Uint32Array, position = 0): void {
  known.set(bytes, { lead: position % unitBytes, crcs });
}

/** Computes and caches the checksums of a buffer, which must not change afterwards. Returns it. */
export function checksummed(bytes: Uint8Array, position = 0): Uint8Array {
  rememberChunkChecksums(bytes, chunkChecksumsOf(bytes, position), position);
  return bytes;
}

/** Returns bytes [from, to) with their cached checksums. Only units that are cut are read again. */
export function partOf(bytes: Uint8Array, from: number, to: number): Uint8Array {
  if (from === 0 && to >= bytes.length) return bytes;
  const part = bytes.subarray(from, to);
  const whole = known.get(bytes);
  if (whole === undefined || part.length === 0) return part;
  const first = Math.floor((whole.lead + from) / unitBytes);
  const lead = (whole.lead + from) % unitBytes;
  const crcs = whole.crcs.slice(first, first + unitCount(part, lead));
  for (const i of new Set([0, crcs.length - 1])) {
    const unit = unitOf(part, lead, i);
    if (unit.length < unitOf(bytes, whole.lead, first + i).length) crcs[i] = crc32(unit);
  }
  known.set(part, { lead, crcs });
  return part;
}

/** Returns the CRC-32 of a buffer, using cached chunk checksums if available. */
export function bufferChecksumOf(bytes: Uint8Array): number {
  const remembered = known.get(bytes);
  if (remembered === undefined) return crc32(bytes);
  const { lead, crcs } = remembered;
  let checksum = crcs[0] ?? 0;
  for (let i = 1; i < crcs.length; i++) {
    const length = Math.min(unitBytes, lead + bytes.length - i * unitBytes);
    checksum = combineChecksums(checksum, crcs[i]!, length);
  }
  return checksum;
}

/** Returns the CRC-32 of two consecutive pieces from their own, as zlib's `crc32_combine` does. */
export function combineChecksums(first: number, second: number, secondLength: number): number {
  let shifted = first;
  for (let bit = 0; shifted !== 0 && secondLength >>> bit !== 0; bit++) {
    if ((secondLength >>> bit) & 1) shifted = multiply(shifts[bit]!, shifted);
  }
  return (shifted ^ second) >>> 0;
}

function unitCount({ length }: Uint8Array, lead: number): number {
  return length === 0 ? 0 : Math.ceil((lead + length) / unitBytes);
}

function unitOf(bytes: Uint8Array, lead: number, index: number): Uint8Array {
  const from = index * unitBytes - lead;
  return bytes.subarray(Math.max(0, from), from + unitBytes);
}

/** Multiplies two polynomials modulo that of CRC-32. The highest bit is the coefficient of x^0. */
function multiply(a: number, b: number): number {
  let product = 0;
  for (let left = a | 0, term = b | 0; left !== 0; left <<= 1) {
    product ^= term & (left >> 31);
    term = (term >>> 1) ^ (0xedb88320 & -(term & 1));
  }
  return product;
}

/** Element i is x^(8 × 2^i), which shifts a checksum past 2^i bytes. */
const shifts = [1 << 23];
while (shifts.length < 31) shifts.push(multiply(shifts.at(-1)!, shifts.at(-1)!));
