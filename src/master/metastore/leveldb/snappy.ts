/** Snappy decompression for LevelDB table blocks (Snappy's format_description.txt). Pure. */

const literal = 0;
const nearCopy = 1;
const copy = 2;
/** Above this length, a literal's tag gives the number of length bytes that follow. */
const longLiteral = 60;

/** Decompresses a block. Does not validate the input, so verify its checksum first. */
export function decompressed(input: Buffer): Buffer {
  let from = 0;
  let size = 0;
  for (let factor = 1, byte = 128; byte >= 128; factor *= 128) {
    byte = input[from++] ?? 0;
    size += (byte & 127) * factor;
  }
  const output = Buffer.allocUnsafe(size);
  let at = 0;
  // Copy byte by byte: most runs are short, and source and destination may overlap.
  while (from < input.length) {
    const tag = input[from++]!;
    const kind = tag & 3;
    let length = 1 + (tag >>> 2);
    if (kind === literal) {
      if (length > longLiteral) {
        const lengthBytes = length - longLiteral;
        length = 1 + input.readUIntLE(from, lengthBytes);
        from += lengthBytes;
      }
      for (const end = at + length; at < end; ) output[at++] = input[from++]!;
      continue;
    }
    let back = input[from++]!;
    if (kind === nearCopy) {
      length = 4 + ((tag >>> 2) & 7);
      back |= (tag >>> 5) << 8;
    } else if (kind === copy) {
      back |= input[from++]! << 8;
    } else {
      back += input.readUIntLE(from, 3) * 256;
      from += 3;
    }
    for (const end = at + length; at < end; at++) output[at] = output[at - back]!;
  }
  return output;
}
