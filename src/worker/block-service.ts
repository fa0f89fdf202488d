/**
 * Serves block reads and writes. Reads use the local replica if it is intact, fall back to the UFS,
 * and otherwise fail. Corrupt data is never returned.
 */
import {
  type BatchContents,
  type BatchRead,
  type BlockRead,
  type BlockService,
  type BlockFileId,
  type BlockFileSink,
  blockFileName,
  type Demand,
  type BlockPut,
} from "../blocks/types.ts";
import { WeirError } from "../lib/errors.ts";
import type { BlockLoader } from "./ufs-load/block-loader.ts";
import type { BlockStore } from "./storage/block-store.ts";
import type { BlockFileWriters } from "./storage/sink.ts";
import type { StagedObject } from "../rpc/protocol/namespace.ts";

/**
 * Asks the masters for a block file's staging object: the temporary UFS object to which it was
 * uploaded to free space on the workers.
 */
type FindStaged = (
  blockFile: BlockFileId,
  signal: AbortSignal,
) => Promise<StagedObject | undefined>;

export class WorkerBlockService implements BlockService {
  readonly #blockStore: BlockStore;
  readonly #loader: BlockLoader;
  readonly #writers: BlockFileWriters;
  readonly #findStaged: FindStaged | undefined;
  #streamedBytes = 0;

  constructor(
    blockStore: BlockStore,
    loader: BlockLoader,
    writers: BlockFileWriters,
    findStaged?: FindStaged,
  ) {
    this.#findStaged = findStaged;
    this.#blockStore = blockStore;
    this.#loader = loader;
    this.#writers = writers;
  }

  /** Bytes that were sent to readers since the start. */
  get streamedBytes(): number {
    return this.#streamedBytes;
  }

  async readBatch({ files }: BatchRead, signal: AbortSignal): Promise<BatchContents> {
    const contents: (Uint8Array | undefined)[] = [];
    for (const file of files) {
      signal.throwIfAborted();
      // Return no data for a missing or corrupt file. The client then retries it with an ordinary
      // read, which reports any error.
      contents.push(await this.#readStart(file, file.length).catch(() => undefined));
    }
    return contents;
  }

  async #readStart(id: BlockFileId, length: number): Promise<Uint8Array> {
    const pieces: Uint8Array[] = [];
    for await (const piece of this.#blockStore.read(id, 0, { offset: 0, length }))
      pieces.push(piece);
    this.#streamedBytes += length;
    // Copy the data, because a small slice would keep its whole underlying buffer in memory.
    return Buffer.concat(pieces);
  }

  read(request: BlockRead, signal: AbortSignal, demand?: Demand): AsyncIterable<Uint8Array> {
    return this.#read(request, signal, { demand });
  }

  /** Reads for this worker's own uploads and jobs. A miss goes to the stripe's owner. */
  readOwn(request: BlockRead, signal: AbortSignal): AsyncIterable<Uint8Array> {
    return this.#read(request, signal, { mayForward: true });
  }

  async *#read(
    request: BlockRead,
    signal: AbortSignal,
    options: { demand?: Demand | undefined; mayForward?: boolean },
  ): AsyncIterable<Uint8Array> {
    const end = request.offset + request.length;
    if (end > request.blockLength || request.blockLength > this.#blockStore.blockSizeBytes) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot read block ${request.blockIndex} of "${blockFileName(request.blockFile)}" up to ${end}: the requested block length is ${request.blockLength} and the block size is ${this.#blockStore.blockSizeBytes}`,
      );
    }
    const staged = () => this.#stagedSource(request, signal);
    for await (const piece of this.#loader.read(request, signal, { ...options, staged })) {
      this.#streamedBytes += piece.length;
      yield piece;
    }
  }

  /**
   * Looks for the block in a temporary UFS object. Its block file may have been moved there to free
   * cache space after the reader looked up its location.
   */
  async #stagedSource(
    { blockFile, blockIndex, purpose }: BlockRead,
    signal: AbortSignal,
  ): Promise<BlockRead["ufs"]> {
    if (purpose !== undefined) return undefined;
    const staged = await this.#findStaged?.(blockFile, signal).catch(() => undefined);
    return staged && { ...staged, blockOffset: blockIndex * this.#blockStore.blockSizeBytes };
  }

  async putWhole({ files }: BlockPut): Promise<void> {
    const puts = files.map(({ blockFile, bytes }) => this.#writers.put(blockFile, bytes));
    // Wait for all writes before reporting a failure. The request must count toward the server's
    // limit for as long as any write still uses its data.
    await Promise.allSettled(puts);
    await Promise.all(puts);
  }

  openBlockFile(blockFile: BlockFileId, options: { resumeAt: number }): Promise<BlockFileSink> {
    return this.#writers.open(blockFile, options);
  }
}
