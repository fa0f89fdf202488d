/**
 * Verifies replicas against their checksums and handles corruption.
 *
 * Invariants
 * 1. A clean replica loses only the corrupt block, which can be reloaded from the UFS.
 * 2. A dirty replica loses nothing: intact parts stay readable and corrupt blocks are reported.
 */
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { checkBlock, fill } from "./block-reader.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { type BlockFile, unitIsIntact } from "./block-file.ts";
import { writeSidecar } from "./data-files.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import { writeAll } from "../../lib/os/file-io.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";

/** An open file and the path at which it was opened. The block file may have moved since. */
export interface Opened<F> {
  readonly file: F;
  readonly directory: BlockFile["directory"];
  readonly path: string;
  /** Position of the block file in `file`. */
  readonly offset: number;
}

export interface ReplicaChecksOptions {
  readonly open: (blockFile: BlockFile) => Promise<Opened<TierFile>>;
  /** Removes a block from a clean replica. */
  readonly dropBlock: (blockFile: BlockFile, blockIndex: number) => void;
  /** Queues a new report of the block file to the masters. */
  readonly changed: (blockFile: BlockFile) => void;
  readonly logger: Logger;
}

/** Called after each chunk is read; throttles by delaying. */
export type RateLimiter = (bytes: number) => Promise<void>;

export class ReplicaChecks {
  /** Number of corrupt blocks found since startup. */
  damagedBlocks = 0;
  /** Blocks repaired from other workers since startup. */
  repairedBlocks = 0;
  readonly #options: ReplicaChecksOptions;
  /** Running checks that have no rate limit. */
  readonly #inFlight = new Map<BlockFile, Promise<void>>();

  constructor(options: ReplicaChecksOptions) {
    this.#options = options;
  }

  /**
   * Verifies a whole replica and updates its set of corrupt blocks. Concurrent unthrottled calls
   * share one check. Rejects if the file is missing or `rateLimit` rejects.
   */
  async check(blockFile: BlockFile, rateLimit?: RateLimiter): Promise<void> {
    if (rateLimit !== undefined) return this.#check(blockFile, rateLimit);
    return this.#inFlight.getOrInsertComputed(blockFile, () =>
      this.#check(blockFile, undefined).finally(() => this.#inFlight.delete(blockFile)),
    );
  }

  /** Records a corrupt block, unless `block` was truncated, extended or repaired since the read. */
  note(blockFile: BlockFile, blockIndex: number, block: BlockInfo, cause: unknown): void {
    if (blockFile.dropped || blockFile.blocks.get(blockIndex) !== block) return;
    if (blockFile.damaged.has(blockIndex)) return;
    const { dirty, path } = blockFile;
    this.damagedBlocks += 1;
    blockFile.directory.noteError(cause, "read");
    blockFile.noteDamaged(blockIndex);
    if (dirty) {
      this.#options.logger.error({ path, blockIndex, cause }, "a dirty block is corrupt");
      this.#options.changed(blockFile);
    } else {
      this.#options.logger.warn({ path, blockIndex, cause }, "dropping a corrupt cached block");
      this.#options.dropBlock(blockFile, blockIndex);
    }
  }

  /** Replaces the set of corrupt blocks with the result of a full read. */
  noteAll(blockFile: BlockFile, damaged: readonly number[]): void {
    for (const index of blockFile.damaged) {
      if (!damaged.includes(index)) blockFile.forgetDamaged(index);
    }
    for (const index of damaged) {
      const block = blockFile.blocks.get(index);
      if (block !== undefined) this.note(blockFile, index, block, undefined);
    }
  }

  /**
   * Repairs all known corrupt blocks. The caller must be the block file's only writer.
   * @throws WeirError the first repair error, after trying every block
   */
  async repair(blockFile: BlockFile, read: ReadOthers): Promise<void> {
    const { blocks, path } = blockFile;
    let failure: unknown;
    for (const blockIndex of blockFile.damaged) {
      try {
        await repairBlock(blockFile, blockIndex, read);
      } catch (error) {
        // The remaining blocks may still be repairable.
        failure ??= error;
        continue;
      }
      // Replace the block's info with an equal but new object. A read that began before the repair
      // still has the old object, so `note` will ignore any corruption that this read reports.
      const { length, crcs } = blocks.get(blockIndex)!;
      blocks.set(blockIndex, { length, crcs });
      blockFile.forgetDamaged(blockIndex);
      this.repairedBlocks += 1;
      this.#options.logger.info({ path, blockIndex }, "repaired a corrupt block");
      this.#options.changed(blockFile);
    }
    if (failure !== undefined) throw failure as Error;
  }

  async #check(blockFile: BlockFile, rateLimit: RateLimiter | undefined): Promise<void> {
    let opened: Opened<TierFile>;
    try {
      opened = await this.#options.open(blockFile);
    } catch (error) {
      if (!hasCode(error, "Corrupt")) throw error;
      for (const [index, block] of [...blockFile.blocks]) this.note(blockFile, index, block, error);
      return;
    }
    const { file, path, offset } = opened;
    // Stop if the block file is dropped or moved. A move verifies all checksums itself.
    const isOver = () => blockFile.dropped || blockFile.path !== path;
    try {
      for (const [index, block] of [...blockFile.blocks]) {
        let isSound = true;
        let cause: unknown;
        const position = offset + index * blockFile.blockSizeBytes;
        for await (const piece of checkBlock(file, position, block)) {
          if (piece.damaged.length > 0) isSound = false;
          cause ??= piece.cause;
          await rateLimit?.(piece.length);
          if (isOver()) return;
        }
        if (!isSound) this.note(blockFile, index, block, cause);
        else if (blockFile.forgetDamaged(index)) this.#options.changed(blockFile);
      }
    } finally {
      await file.close();
    }
    if (!blockFile.isUnverified || blockFile.dropped) return;
    blockFile.isUnverified = false;
    await writeSidecar(blockFile, { sync: false });
  }
}

/** Reads a range of the block file from other replicas. May return fewer bytes. */
export type ReadOthers = (range: {
  readonly offset: number;
  readonly length: number;
}) => AsyncIterable<Uint8Array>;

/**
 * Repairs one block in place and, in a disk tier, syncs it. The new bytes must match the stored
 * checksums, so readers never see the content change. Read and disk errors propagate.
 * @throws WeirError `Corrupt` if the fetched bytes do not match the local checksums
 */
async function repairBlock(
  blockFile: BlockFile,
  blockIndex: number,
  read: ReadOthers,
): Promise<void> {
  const { directory, key } = blockFile;
  const block = blockFile.blocks.get(blockIndex)!;
  const position = blockFile.offset + blockIndex * blockFile.blockSizeBytes;
  await directory.withFile(blockFile.path, "r+", async (file) => {
    for await (const { damaged } of checkBlock(file, position, block)) {
      for (const unitIndex of damaged) {
        const offset = unitIndex * unitBytes;
        const unit = Buffer.alloc(Math.min(unitBytes, block.length - offset));
        // Prefill the buffer with the local bytes. If the other replica is shorter, it overwrites
        // only the start of the buffer, and the local bytes supply the rest.
        await fill(file, unit, position + offset);
        let filled = 0;
        const from = blockIndex * blockFile.blockSizeBytes + offset;
        for await (const bytes of read({ offset: from, length: unit.length })) {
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
    if (directory.persistent) await trackErrors(blockFile.record?.pack.sync() ?? file.datasync());
  });

  /** Counts a failed repair write against the disk's health. */
  function trackErrors(written: Promise<void>): Promise<void> {
    return written.catch((error: unknown) => {
      directory.noteError(error, "write");
      throw error;
    });
  }
}
