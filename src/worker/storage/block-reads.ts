/** Reads ranges of stored block files, which may move or vanish meanwhile, and notes their damage. */
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { pageBytes } from "../../blocks/pages.ts";
import { type BlockFileId, blockFileName, type Demand, type Sent } from "../../blocks/types.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { ReadableFile } from "../../lib/os/guarded-file.ts";
import { isDiskError } from "../tiers/disk-errors.ts";
import type { Opened, ReplicaChecks } from "../block-files/replica-checks.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import { readBlockFile } from "../block-files/block-reader.ts";
import { joinPages, sendRanges } from "../block-files/stored-ranges.ts";

/** `BlockStore` documents the members. */
interface Storage {
  readonly checks: Pick<ReplicaChecks, "note">;
  lookUp(id: BlockFileId): Promise<BlockFile | undefined>;
  find(
    id: BlockFileId,
    blockIndex: number,
    endOffset: number,
    bytes: number,
  ): BlockInfo | undefined;
  drop(blockFile: BlockFile): void;
}

export class BlockReads {
  readonly #store: Storage;
  readonly #logger: Logger;

  constructor(store: Storage, logger: Logger) {
    this.#store = store;
    this.#logger = logger;
  }

  /**
   * Reads a range of a block and verifies its checksums. `demand` returns how many bytes the reader
   * can accept, which caps each chunk. In a stripe, the range may continue into later pages.
   * With `demand.stored`, a replica that is not suspect is sent unverified instead.
   * @throws WeirError `NotFound` if the range is missing; `Corrupt` if it is corrupt or unreadable
   */
  async *read<S extends Sent = never>(
    id: BlockFileId,
    blockIndex: number,
    range: { readonly offset: number; readonly length: number },
    demand?: Demand<S>,
  ): AsyncIterable<Uint8Array | S> {
    const blockFile = await this.#store.lookUp(id);
    const end = range.offset + range.length;
    const step = id.stripe === undefined ? end : pageBytes;
    let block = this.#store.find(id, blockIndex, Math.min(end, step), range.length);
    if (blockFile === undefined || block === undefined) throw notHere(id, blockIndex);
    let opened: Opened<ReadableFile> | undefined;
    try {
      opened = await this.open(blockFile, (directory, path) => directory.openForPieces(path, "r"));
      const { file, directory } = opened;
      let from = range.offset;
      if (demand?.stored && blockFile.damaged.size === 0 && !blockFile.isUnverified) {
        const position = opened.offset + blockIndex * blockFile.blockSizeBytes;
        const all = id.stripe === undefined ? block : joinPages(blockFile, blockIndex, end);
        const location = { file, directory, position };
        from = yield* sendRanges(demand.stored, location, all, { from, to: end });
        if (from === end) return;
      }
      const source = { file, inMemory: !directory.persistent };
      for (let offset = from, left = end; ; offset = Math.max(0, offset - step)) {
        const position = opened.offset + blockIndex * blockFile.blockSizeBytes;
        const length = Math.max(0, Math.min(left, step) - offset);
        yield* readBlockFile(source, position, block, { offset, length }, demand);
        left -= step;
        if (left <= 0) return;
        const next = blockFile.blocks.get(++blockIndex);
        if (next === undefined || next.length < Math.min(left, step)) throw notHere(id, blockIndex);
        block = next;
      }
    } catch (error) {
      // If the block file has moved, corruption in the old file is irrelevant.
      const isItsFile = opened === undefined || opened.path === blockFile.path;
      if (hasCode(error, "Corrupt") && isItsFile) {
        this.#store.checks.note(blockFile, blockIndex, block, error);
      }
      throw error;
    } finally {
      await opened?.file.close();
    }
  }

  /** Opens a data file, wherever it is now. Drops the block file if that is missing. */
  async open<F>(
    blockFile: BlockFile,
    open: (directory: TierDirectory, path: string) => Promise<F>,
  ): Promise<Opened<F>> {
    const { directory, path, offset } = blockFile;
    try {
      return { file: await open(directory, path), directory, path, offset };
    } catch (cause) {
      // The block file was moved during the open, so try its new path.
      if (blockFile.path !== path) return this.open(blockFile, open);
      const error = toWeirError(cause, `Cannot read block file "${blockFile.key}"`);
      if (error.code === "NotFound" && !blockFile.dropped) {
        this.#logger.error(
          { blockFile: blockFile.key, dirty: blockFile.dirty },
          "a replica's data file is missing",
        );
        this.#store.drop(blockFile);
      }
      throw isDiskError(cause) ? new WeirError("Corrupt", error.message, { cause }) : error;
    }
  }
}

export function notHere(id: BlockFileId, blockIndex: number): WeirError {
  return new WeirError(
    "NotFound",
    `Cannot read block ${blockIndex} of "${blockFileName(id)}": this worker has no replica`,
  );
}
