/** Snappy, with which LevelDB makes the blocks of its tables smaller (format_description.txt of its sources). Pure. */

const literal = 0;
const nearReplica = 1;
const copy = 2;
/** From here on the tag of a literal says in how many bytes its length follows. */
const longLiteral = 60;

/** What was compressed. Only for input whose sum was checked: other bytes give other bytes. */
export function decompressed(input: Buffer): Buffer {
  let from = 0;
  let size = 0;
  for (let factor = 1, byte = 128; byte >= 128; factor *= 128) {
    byte = input[from++] ?? 0;
    size += (byte & 127) * factor;
  }
  const output = Buffer.allocUnsafe(size);
  let at = 0;
  // Byte by byte: most pieces are shorter than a call to copy them is worth, and what is copied may be what is being written.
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
    if (kind === nearReplica) {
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
