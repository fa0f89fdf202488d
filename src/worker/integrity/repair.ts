/**
 * Puts the right bytes in the place of damaged ones. They are those that were written there, as the sums say, so nobody who
 * reads sees anything change; and whatever else the copy has stays.
 */
import { WeirError } from "../../lib/errors.ts";
import { checkBlock, fill } from "../storage/block-reader.ts";
import { type BlockFile, crcUnitBytes, unitIsIntact } from "../storage/block-file.ts";
import { writeFully } from "../storage/data-files.ts";

/** Gives bytes of the block file from elsewhere, as many of them as there are. */
export type ReadOthers = (range: {
  readonly offset: number;
  readonly length: number;
}) => AsyncIterable<Uint8Array>;

/**
 * Resolves when a block is whole, on disk where the tier is one.
 * @throws WeirError `Corrupt` when others have other bytes than were written here, what `read` says, and what the disk does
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
        // The others may have less of the last one than was written here.
        await fill(file, unit, position + offset);
        let filled = 0;
        for await (const bytes of read({ offset: position + offset, length: unit.length })) {
          unit.set(bytes, filled);
          filled += bytes.length;
        }
        if (!unitIsIntact(block, unitIndex, unit)) {
          throw new WeirError(
            "Corrupt",
            `Cannot repair block ${blockIndex} of "${key}": others have other bytes at ${offset}`,
          );
        }
        await noting(writeFully(file, unit, position + offset));
      }
    }
    if (directory.persistent) await noting(file.datasync());
  } finally {
    await file.close();
  }

  /** A disk that does not take the right bytes either is of no use. */
  function noting(written: Promise<void>): Promise<void> {
    return written.catch((error: unknown) => {
      directory.noteError(error, "write");
      throw error;
    });
  }
}
