/**
 * Encrypts an object as a disk is encrypted, with AES-256-XTS (IEEE 1619) and a key of its own. The
 * size does not change, any sector can be read alone, and a resumed upload sends the same parts. A
 * mode with a nonce would need room in the object's metadata, which users can fill.
 *
 * This hides content from readers of a bucket. It does not detect changes; fingerprints do.
 */
import { createCipheriv, createDecipheriv, hkdfSync } from "node:crypto";

export const sectorBytes = 32 * 1024;
const aesBlockBytes = 16;

type Direction = "encrypt" | "decrypt";

/**
 * Converts the content of the object at `path`, from `offset` on, which must start a sector. `chunks`
 * must end with a sector or with the object. Their buffers are not retained.
 */
export async function* convertSectors(
  direction: Direction,
  { secret, path, offset }: { secret: string; path: string; offset: number },
  chunks: AsyncIterable<Uint8Array>,
): AsyncIterable<Uint8Array> {
  const key = Buffer.from(hkdfSync("sha256", secret, path, "weir-hidden-object-1", 96));
  const sector = Buffer.allocUnsafe(sectorBytes);
  let index = offset / sectorBytes;
  let filled = 0;
  for await (const chunk of chunks) {
    for (let from = 0; from < chunk.length;) {
      const piece = chunk.subarray(from, from + sectorBytes - filled);
      sector.set(piece, filled);
      from += piece.length;
      filled += piece.length;
      if (filled < sectorBytes) continue;
      yield convertSector(direction, key, index++, sector);
      filled = 0;
    }
  }
  if (filled > 0) yield convertSector(direction, key, index, sector.subarray(0, filled));
}

function convertSector(direction: Direction, key: Buffer, index: number, sector: Buffer): Buffer {
  const tweak = Buffer.alloc(aesBlockBytes);
  tweak.writeUIntLE(index, 0, 6);
  const create = direction === "encrypt" ? createCipheriv : createDecipheriv;
  // XTS is not defined for less than one block.
  return sector.length < aesBlockBytes
    ? create("aes-256-cfb8", key.subarray(64), tweak).update(sector)
    : create("aes-256-xts", key.subarray(0, 64), tweak).update(sector);
}
