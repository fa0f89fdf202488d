/**
 * Repairs corrupt parts of a block in place from other replicas. The new bytes must match the
 * stored checksums, so readers never see the content change.
 */
import { writeAll } from "../../lib/os/file-io.ts";
import { WeirError } from "../../lib/errors.ts";
import { checkBlock, fill } from "../storage/block-reader.ts";
import { type BlockFile, crcUnitBytes, unitIsIntact } from "../storage/block-file.ts";

/** Reads a range of the block file from other replicas. May return fewer bytes. */
export type ReadOthers = (range: {
  readonly offset: number;
  readonly length: number;
}) => AsyncIterable<Uint8Array>;

/**
 * Repairs one block and, in a disk tier, syncs it. Read and disk errors propagate.
 * @throws WeirError `Corrupt` if the fetched bytes do not match the local checksums
 */
export async function repair(
  blockFile: BlockFile,
  blockIndex: number,
  read: ReadOthers,
): Promise<void> {
  const { directory, key } = blockFile;
  const block = blockFile.blocks.get(blockIndex)!;
  const position = blockIndex * blockFile.blockSizeBytes;
  const file = await directory.openFile(blockFile.path, "r+");
  try {
    for await (const { damaged } of checkBlock(file, position, block)) {
      for (const unitIndex of damaged) {
        const offset = unitIndex * crcUnitBytes;
        const unit = Buffer.alloc(Math.min(crcUnitBytes, block.length - offset));
        // Start from the local bytes: other replicas may have a shorter last unit.
        await fill(file, unit, position + offset);
        let filled = 0;
        for await (const bytes of read({ offset: position + offset, length: unit.length })) {
          unit.set(bytes, filled);
          filled += bytes.length;
        }
        if (!unitIsIntact(block, unitIndex, unit)) {
          throw new WeirError(
            "Corrupt",
            `Cannot repair block ${blockIndex} of "${key}": other replicas fail the checksum at ${offset}`,
          );
        }
        await trackErrors(writeAll(file, unit, position + offset));
      }
    }
    if (directory.persistent) await trackErrors(file.datasync());
  } finally {
    await file.close();
  }

  /** Counts a failed repair write against the disk's health. */
  function trackErrors(written: Promise<void>): Promise<void> {
    return written.catch((error: unknown) => {
      directory.noteError(error, "write");
      throw error;
    });
  }
}
