/**
 * Serves block reads and writes. Reads use the local replica if it is intact, fall back to the UFS,
 * and otherwise fail. Data is either verified here, or sent with its stored checksums.
 */
import {
  type BlockRead,
  type BlockService,
  type BlockFileId,
  type BlockFileSink,
  blockFileName,
  type Demand,
  maxProbeBytes,
  type Sent,
  type BlockPut,
} from "../blocks/types.ts";
import { WeirError } from "../lib/errors.ts";
import type { HotStripes } from "./read/hot-stripes.ts";
import { SmallReads } from "./read/small-reads.ts";
import type { BlockLoader } from "./ufs-load/block-loader.ts";
import type { BlockStore } from "./storage/block-store.ts";
import { putFiles } from "./storage/put-files.ts";
import type { BlockFileWriters } from "./storage/sink.ts";
import type { StagedObject } from "../rpc/protocol/types/layouts.ts";

/**
 * Asks the masters for a block file's staging object: the temporary UFS object to which it was
 * uploaded to free space on the workers.
 */
export type FindStaged = (
  blockFile: BlockFileId,
  signal: AbortSignal,
) => Promise<StagedObject | undefined>;

export class WorkerBlockService implements BlockService {
  readonly #blockStore: BlockStore;
  readonly #smallReads: SmallReads;
  readonly #loader: BlockLoader;
  readonly #writers: BlockFileWriters;
  readonly #findStaged: FindStaged | undefined;
  readonly #hot: HotStripes | undefined;
  #streamedBytes = 0;

  constructor(
    blockStore: BlockStore,
    loader: BlockLoader,
    writers: BlockFileWriters,
    findStaged?: FindStaged,
    hot?: HotStripes,
  ) {
    this.#hot = hot;
    this.#findStaged = findStaged;
    this.#blockStore = blockStore;
    this.#smallReads = new SmallReads(blockStore);
    this.#loader = loader;
    this.#writers = writers;
  }

  /** Bytes that were sent to readers since the start. */
  get streamedBytes(): number {
    return this.#streamedBytes;
  }

  async *read<S extends Sent = never>(
    request: BlockRead,
    signal: AbortSignal,
    demand?: Demand<S>,
  ): AsyncIterable<Uint8Array | S> {
    this.#requireValid(request);
    if (request.keep !== undefined) {
      await this.#keep(request, signal);
      return;
    }
    if (isPlainProbe(request)) {
      await demand?.();
      const bytes = await this.#smallReads.read(request);
      this.#streamedBytes += bytes?.length ?? 0;
      if (bytes !== undefined) {
        yield bytes;
        return;
      }
    }
    await this.#redirectIfHot(request);
    yield* this.#read(request, signal, { demand });
  }

  async #keep(range: BlockRead, signal: AbortSignal): Promise<void> {
    const { blockFile, ufs, offset, length, keep } = range;
    const { stripes, uses } = this.#blockStore;
    const operation = `Cannot load "${blockFileName(blockFile)}"`;
    if (ufs === undefined) throw new WeirError("InvalidArgument", `${operation}: it has no source`);
    // Otherwise the next hints could evict what is already cached of this range.
    const cached = keep === "hint" ? stripes.find(range, offset, offset + length) : undefined;
    if (cached !== undefined) uses.hinted(cached.blockFile);
    await this.#loader[keep!](range, ufs, signal);
  }

  /** Reads for this worker's own uploads and jobs. A miss goes to the stripe's owner. */
  async *readOwn<S extends Sent = never>(
    request: BlockRead,
    signal: AbortSignal,
    demand?: Demand<S>,
  ): AsyncIterable<Uint8Array | S> {
    this.#requireValid(request);
    yield* this.#read(request, signal, { demand, mayForward: true });
  }

  async *#read<S extends Sent = never>(
    request: BlockRead,
    signal: AbortSignal,
    options: { demand?: Demand<S> | undefined; mayForward?: boolean },
  ): AsyncIterable<Uint8Array | S> {
    const staged = () => this.#stagedSource(request, signal);
    for await (const piece of this.#loader.read(request, signal, { ...options, staged })) {
      this.#streamedBytes += piece.length;
      yield piece;
    }
  }

  async #redirectIfHot(request: BlockRead): Promise<void> {
    const redirectTo = await this.#hot?.route(request);
    if (redirectTo === undefined) return;
    throw new WeirError("Busy", `the stripe is hot; ask worker ${redirectTo}`, { redirectTo });
  }

  #requireValid(request: BlockRead): void {
    const end = request.offset + request.length;
    if (end > request.blockLength || request.blockLength > this.#blockStore.blockSizeBytes) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot read block ${request.blockIndex} of "${blockFileName(request.blockFile)}" up to ${end}: the requested block length is ${request.blockLength} and the block size is ${this.#blockStore.blockSizeBytes}`,
      );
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

  putWhole(put: BlockPut): Promise<boolean> {
    return putFiles(this.#writers, put);
  }

  openBlockFile(blockFile: BlockFileId, options: { resumeAt: number }): Promise<BlockFileSink> {
    return this.#writers.open(blockFile, options);
  }
}

/** Returns whether a range asks only for a few cached bytes, and for no change to the cache. */
function isPlainProbe({ purpose, length, ufs, promote, verify }: BlockRead): boolean {
  return purpose === "probe" && length <= maxProbeBytes && !ufs && !promote && !verify;
}
