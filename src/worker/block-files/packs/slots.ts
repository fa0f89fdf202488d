/** Converts between block files and the slots of their pack file; see blocks/pack-slots.ts. */
import { slotField as at, readSlot, slotBytes } from "../../../blocks/pack-slots.ts";
import { crc32 } from "../../../lib/codec/crc32.ts";
import { BlockFile } from "../block-file.ts";
import type { Pack } from "./pack.ts";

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
  const found = readSlot(index, start);
  if (typeof found === "string") return found;
  const { id, offset, length, crcs } = found;
  const has = (bit: number) => (integer(at.flags) & bit) !== 0;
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
  blockFile.blocks.set(0, { length, crcs: Uint32Array.from(crcs) });
  blockFile.bytes = length;
  blockFile.revision = Math.floor(index.readDoubleLE(start + at.revision));
  if (has(flag.synced)) blockFile.syncedRevision = blockFile.revision;
  else blockFile.isUnverified = integer(at.bootId) !== home.directory.bootId;
  blockFile.record = pack.adopt({ id, slot, offset, length });
  return blockFile;
}
