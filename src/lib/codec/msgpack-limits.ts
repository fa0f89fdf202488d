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
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  let at = 0;
  let count = 0;
  const length = (width: number) => buffer.readUIntBE((at += width) - width, width);
  const skipBytes = (size: number) => (at += size);
  const skipValues = (values: number, depth: number): void => {
    if (depth > maxDepth) throw new RangeError("nested too deeply");
    count += values;
    for (let i = 0; i < values; i++) {
      const type = buffer.readUInt8(at++);
      if (type < 0x80 || type >= 0xe0 || type === 0xc0 || type === 0xc2 || type === 0xc3) continue;
      if (type < 0x90) skipValues(2 * (type - 0x80), depth + 1);
      else if (type < 0xa0) skipValues(type - 0x90, depth + 1);
      else if (type < 0xc0) skipBytes(type - 0xa0);
      else if (type >= 0xde) skipValues(2 * length(2 << (type - 0xde)), depth + 1);
      else if (type >= 0xdc) skipValues(length(2 << (type - 0xdc)), depth + 1);
      else if (type >= 0xd9) skipBytes(length(1 << (type - 0xd9)));
      else if (type >= 0xc4 && type <= 0xc6) skipBytes(length(1 << (type - 0xc4)));
      else if (type >= 0xca && type <= 0xd3) skipBytes(numberBytes[type - 0xca]!);
      // The only extension allowed is d4 00 00, which is how msgpackr encodes `undefined`.
      else if (type !== 0xd4 || length(2) !== 0)
        throw new RangeError("unsupported msgpack extension");
    }
  };
  skipValues(1, 0);
  if (at > bytes.length) throw new RangeError("truncated");
  return count;
}

/**
 * Checks that msgpack data is safe to decode, and returns it unchanged.
 * @throws RangeError if `countValues` rejects it or it has more than `maxValues` values
 */
export function checked(bytes: Uint8Array, maxValues = Infinity): Uint8Array {
  if (countValues(bytes) > maxValues) throw new RangeError("too many values");
  return bytes;
}
