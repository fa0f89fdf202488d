/**
 * Serves block reads and writes. Reads use the local replica if it is intact, fall back to the UFS,
 * and otherwise fail. Data is either verified here, or sent with its stored checksums.
 */
import { setMaxListeners } from "node:events";
import pMap from "p-map";
import {
  type BatchContents,
  type BatchRange,
  type BatchRead,
  type BlockGet,
  type BlockRead,
  type BlockService,
  type BlockFileId,
  type BlockFileSink,
  blockFileName,
  type Demand,
  type Sent,
  type BlockPut,
} from "../blocks/types.ts";
import { hasCode, redirectOf, WeirError } from "../lib/errors.ts";
import { bulkLoadConcurrency } from "../rpc/protocol/bulk-reads.ts";
import type { HotStripes } from "./read/hot-stripes.ts";
import { ListLoads } from "./read/list-loads.ts";
import { SmallReads } from "./read/small-reads.ts";
import type { BlockLoader } from "./ufs-load/block-loader.ts";
import type { BlockStore } from "./storage/block-store.ts";
import type { BlockFileWriters } from "./storage/sink.ts";
import type { StagedObject } from "../rpc/protocol/namespace.ts";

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
  readonly #listLoads: ListLoads;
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
    this.#listLoads = new ListLoads(blockStore);
    this.#loader = loader;
    this.#writers = writers;
  }

  /** Bytes that were sent to readers since the start. */
  get streamedBytes(): number {
    return this.#streamedBytes;
  }

  async get(request: BlockGet): Promise<Uint8Array | undefined> {
    const bytes = await this.#smallReads.read(request);
    this.#streamedBytes += bytes?.length ?? 0;
    return bytes;
  }

  readBatch(batch: BatchRead, signal: AbortSignal): Promise<BatchContents> {
    const { reads, keep } = batch;
    setMaxListeners(0, signal);
    const serve = (range: BatchRange) => {
      signal.throwIfAborted();
      const served = keep ? this.#keep(range, batch, signal) : this.#readAll(range, signal);
      return served.catch(redirectOf);
    };
    return pMap(reads, serve, { concurrency: bulkLoadConcurrency });
  }

  async #readAll(range: BatchRange, signal: AbortSignal): Promise<Uint8Array> {
    const request: BlockRead = range.ufs === undefined ? { ...range, purpose: "probe" } : range;
    const pieces: Uint8Array[] = [];
    for await (const piece of this.read(request, signal)) pieces.push(piece);
    // Copy the data, because a small slice would keep its whole underlying buffer in memory.
    return Buffer.concat(pieces);
  }

  async #keep(range: BatchRange, { keep, loadId }: BatchRead, signal: AbortSignal) {
    const { ufs, holders, offset, length } = range;
    const { stripes, uses } = this.#blockStore;
    this.#requireValid(range);
    if (ufs === undefined) return undefined;
    if (keep === "load" && loadId !== undefined && !this.#listLoads.claim(loadId, range))
      return Uint8Array.of(0);
    // Otherwise the next files of the list could evict what is already cached of this one.
    const cached = stripes.find(range, offset, offset + length)?.blockFile;
    if (cached !== undefined) uses[keep === "load" ? "reloaded" : "hinted"](cached);
    try {
      if (keep === "load") await this.#loader.hold(range, ufs, { reason: "load", holders, signal });
      else await this.#loader.hint(range, ufs, signal);
      return Uint8Array.of(1);
    } catch (error) {
      return hasCode(error, "NoSpace") ? Uint8Array.of(0) : undefined;
    }
  }

  read<S extends Sent = never>(
    request: BlockRead,
    signal: AbortSignal,
    demand?: Demand<S>,
  ): AsyncIterable<Uint8Array | S> {
    return this.#read(request, signal, { demand });
  }

  /** Reads for this worker's own uploads and jobs. A miss goes to the stripe's owner. */
  readOwn(request: BlockRead, signal: AbortSignal): AsyncIterable<Uint8Array> {
    return this.#read(request, signal, { mayForward: true });
  }

  async *#read<S extends Sent = never>(
    request: BlockRead,
    signal: AbortSignal,
    options: { demand?: Demand<S> | undefined; mayForward?: boolean },
  ): AsyncIterable<Uint8Array | S> {
    this.#requireValid(request);
    if (options.mayForward !== true) await this.#redirectIfHot(request);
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

  async putWhole({ files, toDisk = false }: BlockPut): Promise<boolean> {
    const puts = files.map(({ blockFile, bytes }) =>
      this.#writers.put(blockFile, bytes, { sync: toDisk, toDisk }),
    );
    // Wait for all writes before reporting a failure. The request must count toward the server's
    // limit for as long as any write still uses its data.
    await Promise.allSettled(puts);
    return !(await Promise.all(puts)).includes(false);
  }

  openBlockFile(blockFile: BlockFileId, options: { resumeAt: number }): Promise<BlockFileSink> {
    return this.#writers.open(blockFile, options);
  }
}
