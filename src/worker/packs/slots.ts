/**
 * Encodes and decodes the index entries (slots) of a pack file, which stores many small block
 * files. Each slot describes one of them. Numbers are little-endian, and an unused slot is all
 * zeros.
 */
import { crc32 } from "../../lib/codec/crc32.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import { BlockFile, crcUnitBytes } from "../storage/block-file.ts";
import { type Pack, slotBytes } from "./pack.ts";

/**
 * Byte offsets of an index entry's fields. The first three are doubles, the rest 32-bit integers.
 */
const at = {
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
const flag = { dirty: 1, loaded: 2, synced: 4, secondCopy: 8, spare: 16 };

/** Encodes a block file's entry in its pack file's index. Set `synced` if its data is durable. */
export function encodeSlot(blockFile: BlockFile, { synced }: { synced: boolean }): Buffer {
  const { id, dirty, loaded } = blockFile;
  const { length, crcs } = blockFile.blocks.get(0)!;
  const flags =
    (dirty ? flag.dirty : 0) |
    (loaded ? flag.loaded : 0) |
    (synced ? flag.synced : 0) |
    (blockFile.isSecondCopy ? flag.secondCopy : 0) |
    (blockFile.isSpare ? flag.spare : 0);
  const bytes = Buffer.allocUnsafe(slotBytes).fill(0);
  bytes.writeDoubleLE(id.inode, at.inode);
  bytes.writeDoubleLE(id.writeId, at.writeId);
  bytes.writeDoubleLE(blockFile.revision, at.revision);
  bytes.writeUInt32LE(blockFile.offset, at.offset);
  bytes.writeUInt32LE(length, at.length);
  bytes.writeUInt32LE(blockFile.directory.bootId, at.bootId);
  bytes.writeUInt32LE(flags, at.flags);
  for (const [i, crc] of crcs.entries()) bytes.writeUInt32LE(crc, at.crcs + 4 * i);
  bytes.writeUInt32LE(crc32(bytes.subarray(0, at.slotCrc)), at.slotCrc);
  return bytes;
}

/**
 * Decodes entry number `slot` of a pack file's index, and registers that block file with `pack`.
 * The block file is marked as unverified if a power failure may have lost its data.
 */
export function decodeSlot(
  index: Buffer,
  slot: number,
  pack: Pack,
  home: Pick<BlockFile, "directory" | "tier" | "blockSizeBytes">,
): BlockFile | "empty" | "corrupt" {
  const start = slot * slotBytes;
  const integer = (field: number) => index.readUInt32LE(start + field);
  // `Math.floor` lets V8 store these ids as small integers instead of heap-allocated doubles.
  const double = (field: number) => Math.floor(index.readDoubleLE(start + field));
  const length = integer(at.length);
  if (length === 0) return integer(at.slotCrc) === 0 ? "empty" : "corrupt";
  if (crc32(index.subarray(start, start + at.slotCrc)) !== integer(at.slotCrc)) return "corrupt";
  const has = (bit: number) => (integer(at.flags) & bit) !== 0;
  const id = { inode: double(at.inode) as InodeId, writeId: double(at.writeId) as WriteId };
  const blockFile = new BlockFile({
    id,
    // A packed block file must remain a single block, even if the block size has since been
    // reduced.
    blockSizeBytes: Math.max(home.blockSizeBytes, length),
    loaded: has(flag.loaded),
    dirty: has(flag.dirty),
    isSecondCopy: has(flag.secondCopy),
    isSpare: has(flag.spare),
    directory: home.directory,
    tier: home.tier,
  });
  const crcs = new Uint32Array(Math.ceil(length / crcUnitBytes));
  for (let i = 0; i < crcs.length; i++) crcs[i] = integer(at.crcs + 4 * i);
  blockFile.blocks.set(0, { length, crcs });
  blockFile.bytes = length;
  blockFile.revision = double(at.revision);
  if (has(flag.synced)) blockFile.syncedRevision = blockFile.revision;
  else blockFile.isUnverified = integer(at.bootId) !== home.directory.bootId;
  blockFile.record = pack.adopt({ id, slot, offset: integer(at.offset), length });
  return blockFile;
}
