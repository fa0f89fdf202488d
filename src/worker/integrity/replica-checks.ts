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
import type { Container } from "../storage/block-file.ts";
import { writeSidecar } from "../storage/data-files.ts";
import { type ReadOthers, repair } from "./repair.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";

/** A container's file, and where it lay then: the container may have left it since. */
export interface Opened<F> {
  readonly file: F;
  readonly path: string;
}

export interface CopyChecksOptions {
  readonly open: (container: Container) => Promise<Opened<TierFile>>;
  /** Takes a block out of a cached copy. */
  readonly dropBlock: (container: Container, blockIndex: number) => void;
  /** Masters are to be told of the container anew. */
  readonly changed: (container: Container) => void;
  readonly logger: Logger;
}

/** Called after each piece of so many bytes. */
export type Pace = (bytes: number) => Promise<void>;

export class CopyChecks {
  readonly #options: CopyChecksOptions;
  /** Those that nobody slows down. */
  readonly #underWay = new Map<Container, Promise<void>>();
  #damagedBlocks = 0;
  #repairedBlocks = 0;

  constructor(options: CopyChecksOptions) {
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
   * again counts as good. Rejects when there is no file, and as `pace`.
   */
  async check(container: Container, pace?: Pace): Promise<void> {
    if (pace !== undefined) return this.#check(container, pace);
    const known = this.#underWay.get(container);
    if (known !== undefined) return known;
    const checking = this.#check(container, undefined).finally(() => {
      this.#underWay.delete(container);
    });
    this.#underWay.set(container, checking);
    return checking;
  }

  /** `block`: as it was when it was read. It may have been cut off, written on or repaired meanwhile. */
  note(container: Container, blockIndex: number, block: BlockInfo, cause: unknown): void {
    if (container.dropped || container.blocks.get(blockIndex) !== block) return;
    if (container.damaged.has(blockIndex)) return;
    const { kept, path } = container;
    this.#damagedBlocks += 1;
    container.directory.noteError(cause, "read");
    container.noteDamaged(blockIndex);
    if (kept) {
      this.#options.logger.error({ path, blockIndex, cause }, "a block that is kept is damaged");
      this.#options.changed(container);
    } else {
      this.#options.logger.warn({ path, blockIndex, cause }, "a cached block is damaged, and goes");
      this.#options.dropBlock(container, blockIndex);
    }
  }

  /** Takes what was found out by reading all of a container: these blocks are damaged, and no others. */
  noteAll(container: Container, damaged: readonly number[]): void {
    for (const index of container.damaged) {
      if (!damaged.includes(index)) container.forgetDamaged(index);
    }
    for (const index of damaged) {
      const block = container.blocks.get(index);
      if (block !== undefined) this.note(container, index, block, undefined);
    }
  }

  /**
   * Puts the right bytes in the place of those that are known to be damaged. The caller is the only one that adds to the
   * container.
   * @throws WeirError as `repair`, behind the blocks that can be repaired
   */
  async repair(container: Container, read: ReadOthers): Promise<void> {
    const { blocks, path } = container;
    let failure: unknown;
    for (const blockIndex of container.damaged) {
      try {
        await repair(container, blockIndex, read);
      } catch (error) {
        // Others may have the other blocks.
        failure ??= error;
        continue;
      }
      // Who has read it before that, and finds damage, is not to be believed any more.
      const { length, crcs } = blocks.get(blockIndex)!;
      blocks.set(blockIndex, { length, crcs });
      container.forgetDamaged(blockIndex);
      this.#repairedBlocks += 1;
      this.#options.logger.info({ path, blockIndex }, "a damaged block is repaired");
      this.#options.changed(container);
    }
    if (failure !== undefined) throw failure as Error;
  }

  async #check(container: Container, pace: Pace | undefined): Promise<void> {
    let opened: Opened<TierFile>;
    try {
      opened = await this.#options.open(container);
    } catch (error) {
      if (!hasCode(error, "Corrupt")) throw error;
      for (const [index, block] of [...container.blocks]) this.note(container, index, block, error);
      return;
    }
    const { file, path } = opened;
    // All of it was compared when it was moved.
    const isOver = () => container.dropped || container.path !== path;
    try {
      for (const [index, block] of [...container.blocks]) {
        let isSound = true;
        let cause: unknown;
        for await (const piece of checkBlock(file, index * container.blockSizeBytes, block)) {
          if (piece.damaged.length > 0) isSound = false;
          cause ??= piece.cause;
          await pace?.(piece.length);
          if (isOver()) return;
        }
        if (!isSound) this.note(container, index, block, cause);
        else if (container.forgetDamaged(index)) this.#options.changed(container);
      }
    } finally {
      await file.close();
    }
    if (!container.isUnsure || container.dropped) return;
    container.isUnsure = false;
    await writeSidecar(container, { sync: false });
  }
}
