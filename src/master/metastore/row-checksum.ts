/**
 * Per-row checksums. Each stored value is followed by the low 32 bits of its row hash, big-endian.
 * This is needed because the LevelDB binding cannot verify checksums on reads. Pure.
 */
import { hashRow, type RowHash } from "./state-hash.ts";

const checksumBytes = 4;
const scratch = Buffer.allocUnsafeSlow(1024);
/**
 * Views of the scratch buffer, indexed by length. They are reused to avoid an allocation per row.
 */
const views: Buffer[] = [];

/** Returns the value with its checksum appended. The buffer is valid until the next call. */
export function rowWithChecksum(value: Uint8Array, hash: RowHash): Uint8Array {
  const size = value.length + checksumBytes;
  const row =
    size > scratch.length ? Buffer.allocUnsafe(size) : (views[size] ??= scratch.subarray(0, size));
  const end = value.length;
  row.set(value);
  row[end] = hash.low >>> 24;
  row[end + 1] = hash.low >>> 16;
  row[end + 2] = hash.low >>> 8;
  row[end + 3] = hash.low;
  return row;
}

/** Returns a stored row's value, or undefined on a checksum mismatch. Also fills in `hash`. */
export function checkedValue(key: string, row: Uint8Array, hash: RowHash): Uint8Array | undefined {
  const end = row.length - checksumBytes;
  if (end < 0) return undefined;
  const value = row.subarray(0, end);
  hashRow(key, value, hash);
  const checksum = (row[end]! << 24) | (row[end + 1]! << 16) | (row[end + 2]! << 8) | row[end + 3]!;
  return checksum === hash.low ? value : undefined;
}
