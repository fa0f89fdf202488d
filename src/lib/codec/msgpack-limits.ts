/**
 * Checks untrusted msgpack before it is decoded, because the msgpackr library is not safe on
 * hostile input. It allocates a list at whatever length is declared, recurses without a limit, and
 * has extensions that build cycles, regular expressions and code.
 *
 * Source: https://github.com/msgpack/msgpack/blob/master/spec.md#formats
 */
const maxDepth = 32;
/** Sizes in bytes of msgpack's float and integer formats, for type bytes 0xca to 0xd3. */
const numberBytes = [4, 8, 1, 2, 4, 8, 1, 2, 4, 8];

/**
 * Returns the number of values in `bytes`, including lists and their elements.
 * @throws RangeError if the value is truncated, nested too deeply, or uses an extension
 */
export function countValues(bytes: Uint8Array): number {
  const cursor = { bytes, at: 0, count: 0 };
  skipValues(cursor, 1, 0);
  if (cursor.at > bytes.length) throw new RangeError("truncated");
  return cursor.count;
}

interface Cursor {
  readonly bytes: Uint8Array;
  at: number;
  /** The values that have been announced so far. */
  count: number;
}

function skipValues(cursor: Cursor, values: number, depth: number): void {
  if (depth > maxDepth) throw new RangeError("nested too deeply");
  cursor.count += values;
  for (let i = 0; i < values; i++) {
    const type = readByte(cursor);
    if (type < 0x80 || type >= 0xe0 || type === 0xc0 || type === 0xc2 || type === 0xc3) continue;
    let size = 0;
    if (type < 0x90) skipValues(cursor, 2 * (type - 0x80), depth + 1);
    else if (type < 0xa0) skipValues(cursor, type - 0x90, depth + 1);
    else if (type < 0xc0) size = type - 0xa0;
    else if (type >= 0xde) skipValues(cursor, 2 * readUint(cursor, 2 << (type - 0xde)), depth + 1);
    else if (type >= 0xdc) skipValues(cursor, readUint(cursor, 2 << (type - 0xdc)), depth + 1);
    else if (type >= 0xd9) size = readUint(cursor, 1 << (type - 0xd9));
    else if (type >= 0xc4 && type <= 0xc6) size = readUint(cursor, 1 << (type - 0xc4));
    else if (type >= 0xca && type <= 0xd3) size = numberBytes[type - 0xca]!;
    // The only extension allowed is d4 00 00, which is how msgpackr encodes `undefined`.
    else if (type !== 0xd4 || readUint(cursor, 2) !== 0)
      throw new RangeError("unsupported msgpack extension");
    cursor.at += size;
  }
}

function readByte(cursor: Cursor): number {
  if (cursor.at >= cursor.bytes.length) throw new RangeError("truncated");
  return cursor.bytes[cursor.at++]!;
}

/** Reads a big-endian integer of `width` bytes. */
function readUint(cursor: Cursor, width: number): number {
  let value = 0;
  for (let i = 0; i < width; i++) value = value * 256 + readByte(cursor);
  return value;
}
