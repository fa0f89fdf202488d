/**
 * The crc32 of each 64 KiB of some bytes, remembered by who computed them: what has these sums has that of the whole for next to
 * nothing. So bytes that are compared with their sums on the disk are not summed again for the wire, and the other way round.
 *
 * Invariant: sums are remembered of bytes alone that nobody changes any more. Who is handed bytes does not know that of them.
 */
import { crc32 } from "./crc32.ts";

export const unitBytes = 64 * 1024;

const known = new WeakMap<Uint8Array, Uint32Array>();

/** The sum of each started 64 KiB, from the first byte on. */
export function chunkChecksumsOf(bytes: Uint8Array): Uint32Array {
  const remembered = known.get(bytes);
  if (remembered !== undefined) return remembered;
  const checksums = new Uint32Array(Math.ceil(bytes.length / unitBytes));
  for (const i of checksums.keys()) {
    checksums[i] = crc32(bytes.subarray(i * unitBytes, (i + 1) * unitBytes));
  }
  return checksums;
}

/** Remembers the sums of bytes that do not change any more. */
export function rememberChunkChecksums(bytes: Uint8Array, checksums: Uint32Array): void {
  known.set(bytes, checksums);
}

/** Bytes [from, to): `bytes` itself where that is all of them, of which sums may be known. */
export function partOf(bytes: Uint8Array, from: number, to: number): Uint8Array {
  return from === 0 && to >= bytes.length ? bytes : bytes.subarray(from, to);
}

/** The crc32 of all of the bytes. */
export function sumOf(bytes: Uint8Array): number {
  const checksums = known.get(bytes);
  if (checksums === undefined) return crc32(bytes);
  const units = Math.floor(bytes.length / unitBytes);
  let sum = 0;
  for (let i = 0; i < units; i++) sum = (behindUnit(sum) ^ checksums[i]!) >>> 0;
  const rest = bytes.subarray(units * unitBytes);
  return rest.length === 0 ? sum : crc32(rest, sum);
}

/**
 * What the sum of some bytes adds to that of the same bytes with a unit behind them: the crc32 of "ab" is `behindUnit` of that of
 * "a", xor that of "b". It is linear, so one table for each byte of a sum does (as `crc32_combine` of zlib, for one length).
 */
function behindUnit(sum: number): number {
  tables ??= makeTables();
  return (
    tables[sum & 255]! ^
    tables[256 + ((sum >>> 8) & 255)]! ^
    tables[512 + ((sum >>> 16) & 255)]! ^
    tables[768 + (sum >>> 24)]!
  );
}

let tables: Uint32Array | undefined;

function makeTables(): Uint32Array {
  const unit = new Uint8Array(unitBytes);
  const alone = crc32(unit);
  const made = new Uint32Array(4 * 256);
  for (let bit = 0; bit < 32; bit++) {
    const shifted = crc32(unit, (1 << bit) >>> 0) ^ alone;
    const table = 256 * (bit >>> 3);
    const place = 1 << (bit & 7);
    for (let low = 0; low < place; low++) made[table + place + low] = made[table + low]! ^ shifted;
  }
  return made;
}
