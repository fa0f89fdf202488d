/**
 * Whether copies are what was written, and what becomes of those that are not.
 *
 * Invariants
 * 1. Damage costs no more than it must: of a cached copy the damaged block goes, since the store has its bytes.
 * 2. Of a copy that is to be kept nothing goes: what is good of it can be read, and masters are told which blocks are not.
 */
import { hasCode } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { checkBlock } from "../storage/block-reader.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import type { BlockFile } from "../storage/block-file.ts";
import { writeSidecar } from "../storage/data-files.ts";
import { type ReadOthers, repair } from "./repair.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";

/** A block file's file, and where it lay then: the block file may have left it since. */
export interface Opened<F> {
  readonly file: F;
  readonly path: string;
}

export interface ReplicaChecksOptions {
  readonly open: (blockFile: BlockFile) => Promise<Opened<TierFile>>;
  /** Takes a block out of a cached copy. */
  readonly dropBlock: (blockFile: BlockFile, blockIndex: number) => void;
  /** Masters are to be told of the block file anew. */
  readonly changed: (blockFile: BlockFile) => void;
  readonly logger: Logger;
}

/** Called after each piece of so many bytes. */
export type RateLimiter = (bytes: number) => Promise<void>;

export class ReplicaChecks {
  readonly #options: ReplicaChecksOptions;
  /** Those that nobody slows down. */
  readonly #inFlight = new Map<BlockFile, Promise<void>>();
  #damagedBlocks = 0;
  #repairedBlocks = 0;

  constructor(options: ReplicaChecksOptions) {
    this.#options = options;
  }

  /** Blocks that were found damaged since the start. */
  get damagedBlocks(): number {
    return this.#damagedBlocks;
  }

  /** How many of them got the right bytes again from other workers. */
  get repairedBlocks(): number {
    return this.#repairedBlocks;
  }

  /**
   * Compares all of a copy with its sums; who asks while that goes on waits for the same end. What was damaged and is good
   * again counts as good. Rejects when there is no file, and as `rateLimit`.
   */
  async check(blockFile: BlockFile, rateLimit?: RateLimiter): Promise<void> {
    if (rateLimit !== undefined) return this.#check(blockFile, rateLimit);
    const known = this.#inFlight.get(blockFile);
    if (known !== undefined) return known;
    const checking = this.#check(blockFile, undefined).finally(() => {
      this.#inFlight.delete(blockFile);
    });
    this.#inFlight.set(blockFile, checking);
    return checking;
  }

  /** `block`: as it was when it was read. It may have been cut off, written on or repaired meanwhile. */
  note(blockFile: BlockFile, blockIndex: number, block: BlockInfo, cause: unknown): void {
    if (blockFile.dropped || blockFile.blocks.get(blockIndex) !== block) return;
    if (blockFile.damaged.has(blockIndex)) return;
    const { kept, path } = blockFile;
    this.#damagedBlocks += 1;
    blockFile.directory.noteError(cause, "read");
    blockFile.noteDamaged(blockIndex);
    if (kept) {
      this.#options.logger.error({ path, blockIndex, cause }, "a block that is kept is damaged");
      this.#options.changed(blockFile);
    } else {
      this.#options.logger.warn({ path, blockIndex, cause }, "a cached block is damaged, and goes");
      this.#options.dropBlock(blockFile, blockIndex);
    }
  }

  /** Takes what was found out by reading all of a block file: these blocks are damaged, and no others. */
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
   * Puts the right bytes in the place of those that are known to be damaged. The caller is the only one that adds to the
   * block file.
   * @throws WeirError as `repair`, behind the blocks that can be repaired
   */
  async repair(blockFile: BlockFile, read: ReadOthers): Promise<void> {
    const { blocks, path } = blockFile;
    let failure: unknown;
    for (const blockIndex of blockFile.damaged) {
      try {
        await repair(blockFile, blockIndex, read);
      } catch (error) {
        // Others may have the other blocks.
        failure ??= error;
        continue;
      }
      // Who has read it before that, and finds damage, is not to be believed any more.
      const { length, crcs } = blocks.get(blockIndex)!;
      blocks.set(blockIndex, { length, crcs });
      blockFile.forgetDamaged(blockIndex);
      this.#repairedBlocks += 1;
      this.#options.logger.info({ path, blockIndex }, "a damaged block is repaired");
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
    const { file, path } = opened;
    // All of it was compared when it was moved.
    const isOver = () => blockFile.dropped || blockFile.path !== path;
    try {
      for (const [index, block] of [...blockFile.blocks]) {
        let isSound = true;
        let cause: unknown;
        for await (const piece of checkBlock(file, index * blockFile.blockSizeBytes, block)) {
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
    if (!blockFile.isUnsure || blockFile.dropped) return;
    blockFile.isUnsure = false;
    await writeSidecar(blockFile, { sync: false });
  }
}
