/**
 * The index at the start of a pack file, which stores many small block files. Each slot describes one of
 * them. Numbers are little-endian, and an unused slot is all zeros. Workers write the slots
 * (worker/block-files/packs/slots.ts), and clients on their machine read them too.
 */
import { unitBytes } from "../lib/codec/chunk-checksums.ts";
import { crc32 } from "../lib/codec/crc32.ts";
import type { InodeId, WriteId } from "../lib/ids.ts";

export const slotBytes = 64;
export const slotCount = 512;
export const indexBytes = slotBytes * slotCount;

/** Byte offsets of a slot's fields. The first three are doubles, the rest 32-bit integers. */
export const slotField = {
  inode: 0,
  writeId: 8,
  revision: 16,
  offset: 24,
  length: 28,
  bootId: 32,
  flags: 36,
  /**
   * Offset of the data checksums. There is space for four, one per 64 KiB, which limits a packed
   * block file to `maxPackedBytes`.
   */
  crcs: 40,
  slotCrc: 60,
};

export function isPackName(name: string): boolean {
  return /^pack-[0-9a-f]{16}$/.test(name);
}

/** Returns the block file that the slot at byte `start` describes, and where its data is. */
export function readSlot(index: Buffer, start: number) {
  const integer = (field: number) => index.readUInt32LE(start + field);
  // `Math.floor` lets V8 store these ids as small integers instead of heap-allocated doubles.
  const double = (field: number) => Math.floor(index.readDoubleLE(start + field));
  const [length, slotCrc] = [integer(slotField.length), integer(slotField.slotCrc)];
  if (length === 0) return slotCrc === 0 ? "empty" : "corrupt";
  if (crc32(index.subarray(start, start + slotField.slotCrc)) !== slotCrc) return "corrupt";
  const crcs: number[] = [];
  while (crcs.length * unitBytes < length) crcs.push(integer(slotField.crcs + 4 * crcs.length));
  const id = {
    inode: double(slotField.inode) as InodeId,
    writeId: double(slotField.writeId) as WriteId,
  };
  return { id, offset: integer(slotField.offset), length, crcs };
}
