/**
 * Handles cache misses: reads blocks from the UFS and caches them while serving readers. Small
 * reads of a large block bypass the cache (see `BlockDemand`), unless they are `eager`.
 *
 * Invariants
 * 1. All readers of a block share one load and read its file. Only small blocks stay in memory.
 * 2. A block is published only when complete and the UFS has confirmed the object's version.
 */
import { once, setMaxListeners } from "node:events";
import { timeoutSignal } from "../../lib/clock.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { type BlockRead, blockFileName, type Demand } from "../../blocks/types.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { unlinkedPath } from "../../lib/reserved-names.ts";
import type { ReadOptions, UnderFileSystem } from "../../ufs/types.ts";
import { BlockDemand } from "./block-demand.ts";
import { Load, smallBlockBytes } from "./block-load.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile } from "../storage/block-file.ts";
import { isDiskError } from "../integrity/disk-errors.ts";

export interface BlockLoaderOptions {
  readonly blockStore: BlockStore;
  readonly mounts: { get(id: MountId): Promise<UnderFileSystem> };
  readonly clusterId: () => string;
  readonly logger: Logger;
}

/** Limits on concurrent loads of large and small blocks. Further reads bypass the cache. */
const maxLoads = 16;
const maxSmallLoads = 64;
const smallBytes = 1024 * 1024;
/**
 * Prefetches start only while less than this fraction of the limit on concurrent loads is in use.
 */
const aheadShare = 1 / 2;
/**
 * If a reader's offset is more than this many bytes beyond the part of the block loaded so far, it
 * reads from the UFS directly instead of waiting.
 */
const followBytes = 4 * 1024 * 1024;
/** Maximum time that a short-circuit reader waits for a load. */
const leadMs = 1000;

/**
 * Where to read a block in the UFS. `isPreload` is set if no client is reading the block, so that
 * the load is not counted as a cache miss.
 */
type Source = NonNullable<BlockRead["ufs"]> &
  Pick<ReadOptions, "onAttributes"> & { readonly isPreload?: true };
type Block = Pick<BlockRead, "blockFile" | "blockIndex" | "blockLength" | "promote">;
/** Reads a block from other workers. The stream may end early. */
type Others = (signal: AbortSignal) => AsyncIterable<Uint8Array>;

export class BlockLoader {
  readonly #options: BlockLoaderOptions;
  readonly #loads = new Map<string, Load>();
  /** Fraction of the limit on concurrent loads that is in use. */
  #share = 0;
  readonly #demand = new BlockDemand();
  /**
   * Makes loads into the same block file start one at a time, because reserving space for a block
   * may move the file.
   */
  readonly #beginnings = new Map<string, Promise<unknown>>();
  readonly #closing = new AbortController();
  #ufsBytes = 0;
  #missBytes = 0;

  constructor(options: BlockLoaderOptions) {
    this.#options = options;
    setMaxListeners(0, this.#closing.signal);
  }

  /** Total bytes that this worker has read from any UFS since it started. */
  get storeBytes(): number {
    return this.#ufsBytes;
  }

  /** Bytes read from a UFS because of cache misses, which excludes preloading. */
  get missBytes(): number {
    return this.#missBytes;
  }

  /** Reads a range of a block. @throws WeirError UFS errors; `Stale` if the object changed */
  async *read(
    request: BlockRead,
    source: Source,
    signal: AbortSignal,
    demand?: Demand,
  ): AsyncIterable<Uint8Array> {
    const load = this.#isToLoad(request) ? await this.#loadToFollow(request, source) : undefined;
    if (load === undefined || request.offset > load.written + followBytes) {
      load?.release();
      const range = { offset: source.blockOffset + request.offset, length: request.length };
      yield* this.#fromUfs(request.blockFile.inode, source, range, signal);
      return;
    }
    let got = 0;
    try {
      for await (const piece of load.follow(request, signal, demand)) {
        got += piece.length;
        yield piece;
      }
      return;
    } catch (error) {
      signal.throwIfAborted();
      const hangs = this.#options.blockStore.peek(request.blockFile)?.directory.hangs === true;
      const isDamaged = isDiskError(error) || hasCode(error, "Corrupt");
      if (load.refusal === undefined && !isDamaged && !hangs) throw error;
    } finally {
      load.release();
    }
    // The local disk is full, failing or hung. That must not fail the read, so get the remaining
    // bytes directly from the UFS.
    const offset = source.blockOffset + request.offset + got;
    const rest = { offset, length: request.length - got };
    yield* this.#fromUfs(request.blockFile.inode, source, rest, signal);
  }

  /**
   * Caches a whole block, reading from `others` first and the remainder from the UFS.
   * @throws WeirError `NoSpace` if the tiers are full, `Busy` at the load limit, or UFS errors
   */
  async hold(request: BlockRead, source: Source, others?: Others): Promise<void> {
    const { blockStore } = this.#options;
    const { blockFile, blockIndex } = request;
    const isHere = () => blockStore.peek(blockFile)?.blocks.has(blockIndex) === true;
    if (isHere()) return;
    const operation = `Cannot cache block ${blockIndex} of "${blockFileName(blockFile)}"`;
    if (!this.#canStartLoad) {
      throw new WeirError(
        "Busy",
        `${operation}: too many blocks are being loaded at once (${this.#loads.size})`,
      );
    }
    const load = await this.#loadOf(request, { ...source, isPreload: true }, others);
    if (load === undefined) {
      if (isHere()) return;
      throw new WeirError("NoSpace", `${operation}: the tiers have no space for it`);
    }
    try {
      await load.whole();
    } finally {
      load.release();
    }
  }

  /**
   * Starts caching a block for a client that reads the worker's files directly, and waits up to a
   * second for bytes [0, end). An `end` of 0 is a prefetch, which is skipped if the worker is busy.
   * Returns the length and checksums of the available part, or undefined if nothing is being cached.
   *
   * @throws WeirError as `read`
   */
  async lead(
    block: Block,
    source: Source,
    end: number,
    others?: Others,
  ): Promise<BlockInfo | undefined> {
    const { blockFile, blockIndex } = block;
    const blockHere = () => this.#options.blockStore.peek(blockFile)?.blocks.get(blockIndex);
    const attemptTimeout = timeoutSignal(leadMs);
    let load: Load | undefined;
    if (blockHere() === undefined) {
      if (end === 0 && this.#share >= aheadShare) return undefined;
      const beginning = this.#loadOf(block, source, others);
      const late = once(attemptTimeout, "abort").then(() => "late" as const);
      const begun = await Promise.race([beginning, late]);
      if (begun === "late") {
        // The load has not started in time, perhaps because the file is moving between tiers. The
        // client falls back to reading over the network.
        void beginning.then((each) => each?.release());
        return undefined;
      }
      load = begun;
    }
    if (load === undefined) {
      const here = blockHere();
      // Check that the stored block reaches `end`. A block that a client wrote to this worker may
      // be partial, and its remainder is never loaded from the UFS.
      return here !== undefined && here.length >= end ? here : undefined;
    }
    try {
      await load.reaches(end, attemptTimeout);
    } catch (error) {
      if (!attemptTimeout.aborted) throw error;
    } finally {
      load.release();
    }
    return load.stored;
  }

  async close(): Promise<void> {
    this.#closing.abort(new WeirError("Unavailable", "The worker is stopping"));
    await Promise.all([...this.#loads.values()].map((load) => load.ended));
  }

  get #canStartLoad(): boolean {
    return this.#share < 1;
  }

  #isToLoad(request: BlockRead): boolean {
    if (!request.cache) return false;
    if (request.eager === true) return true;
    const name = blockName(request);
    return this.#loads.has(name) || this.#demand.isWorthwhile(name, request);
  }

  /**
   * Joins or starts the load of a block, so that a reader can stream the data as it arrives.
   * Returns undefined if the reader must go to the UFS directly, as for a large block that cannot
   * be cached. A small block is buffered in memory, so it can be streamed even then.
   */
  async #loadToFollow(request: Block, source: Source): Promise<Load | undefined> {
    const load = this.#join(request, source);
    return load?.gathered !== undefined ? load : this.#ifCached(load);
  }

  /**
   * Joins or starts the load of a block. The caller must release the result. Returns undefined if
   * the block cannot be cached, or is already complete in a pack (a file shared by small blocks).
   */
  async #loadOf(request: Block, source: Source, others?: Others): Promise<Load | undefined> {
    return this.#ifCached(this.#join(request, source, others));
  }

  async #ifCached(load: Load | undefined): Promise<Load | undefined> {
    await load?.begun;
    if (load?.isWorthAwaiting === true) return load;
    load?.release();
    return undefined;
  }

  /** Joins the running load, or starts one if under the limit. The caller must release it. */
  #join(request: Block, source: Source, others?: Others): Load | undefined {
    const key = blockName(request);
    const known = this.#loads.get(key);
    known?.retain();
    if (known !== undefined || !this.#canStartLoad) return known;
    const load = new Load();
    const share = 1 / (request.blockLength > smallBytes ? maxLoads : maxSmallLoads);
    this.#loads.set(key, load);
    this.#share += share;
    load.retain();
    void this.#run(load, request, source, others).finally(() => {
      this.#loads.delete(key);
      this.#share -= share;
    });
    return load;
  }

  /** Runs a load to completion. Never rejects. */
  async #run(load: Load, request: Block, source: Source, others?: Others): Promise<void> {
    const { blockStore, logger } = this.#options;
    let blockFile: BlockFile | undefined;
    load.retain();
    const whole = this.#wholeBlock(request, source, others);
    // If block 0 is shorter than the block size, it is the whole file. A file that is small enough
    // is stored in a shared pack file.
    const isPackable = request.blockIndex === 0 && blockStore.isPackable(request.blockLength);
    const isSmall = isPackable || request.blockLength <= smallBlockBytes;
    const chunks = isSmall ? load.gather(whole) : whole;
    try {
      if (isPackable && (await this.#pack(request, await load.gathered!))) return;
      blockFile = await this.#begin(load, request);
      if (blockFile === undefined) {
        await load.gathered;
        return;
      }
      const block = await load.fill(untilDropped(blockFile, chunks));
      await blockStore.publish(blockFile, new Map([[request.blockIndex, block]]), { sync: false });
      load.finish(undefined);
    } catch (error) {
      const known = toWeirError(error, `Cannot load "${blockFileName(request.blockFile)}"`);
      logger.debug({ err: known }, "load failed");
      if (load.refusal !== undefined) blockFile?.directory.noteError(load.refusal, "write");
      // The load failed, so release its reserved space. The exception is a block that is readable
      // because only saving its metadata failed: it stays in use until the next restart.
      const isPresent = blockFile?.blocks.has(request.blockIndex) === true;
      if (blockFile !== undefined && !isPresent) blockStore.shrink(blockFile, request.blockLength);
      load.finish(known);
    } finally {
      load.finish(undefined);
      if (blockFile !== undefined) {
        blockFile.writers -= 1;
        if (blockFile.blocks.size === 0 && blockFile.writers === 0) blockStore.drop(blockFile);
      }
      load.release();
    }
  }

  /** Caches a small block file inside a shared pack file. Returns whether that succeeded. */
  async #pack({ blockFile: id, promote }: Block, bytes: Uint8Array): Promise<boolean> {
    const { blockStore } = this.#options;
    const isStored = await blockStore.put(id, bytes, { loaded: true }).catch(() => false);
    const promoted = promote === true ? blockStore.peek(id) : undefined;
    if (promoted !== undefined) blockStore.promoteSoon(promoted);
    return isStored;
  }

  async *#wholeBlock(
    { blockFile, blockLength }: Block,
    source: Source,
    others: Others | undefined,
  ): AsyncIterable<Uint8Array> {
    const { signal } = this.#closing;
    let at = 0;
    try {
      for await (const chunk of others?.(signal) ?? []) {
        at += chunk.length;
        yield chunk;
      }
    } catch (error) {
      signal.throwIfAborted();
      this.#options.logger.debug(
        { err: error, blockFile },
        "replica read failed; reading the rest from the UFS",
      );
    }
    const rest = { offset: source.blockOffset + at, length: blockLength - at };
    yield* this.#fromUfs(blockFile.inode, source, rest, signal);
  }

  /** Reserves space and opens the file. */
  async #begin(load: Load, request: Block): Promise<BlockFile | undefined> {
    const key = blockFileName(request.blockFile);
    const before = this.#beginnings.get(key) ?? Promise.resolve();
    const beginning = before.then(() => this.#beginInTurn(load, request));
    const settled = beginning.catch(() => undefined);
    this.#beginnings.set(key, settled);
    try {
      return await beginning;
    } finally {
      if (this.#beginnings.get(key) === settled) this.#beginnings.delete(key);
      load.markBegun();
    }
  }

  async #beginInTurn(load: Load, request: Block): Promise<BlockFile | undefined> {
    const { blockStore } = this.#options;
    const found = blockStore.peek(request.blockFile);
    const bytes = request.blockLength;
    if (found !== undefined && (!found.loaded || found.blocks.has(request.blockIndex))) {
      return undefined;
    }
    // The block file is being moved or repaired. Skip caching this block rather than make readers
    // wait.
    if (found?.exclusiveLock !== undefined) return undefined;
    // An earlier reader gave too small a length, so this block file was stored in a shared pack
    // file, where it cannot grow. Drop it, so that it can be cached again in full.
    if (found?.record !== undefined) {
      blockStore.drop(found);
      return undefined;
    }
    // Register as a writer now, so that freeing space cannot evict this block file.
    if (found !== undefined) found.writers += 1;
    let blockFile = found;
    try {
      if (blockFile === undefined) {
        blockFile = await blockStore.create(request.blockFile, {
          loaded: true,
          kept: false,
          bytes,
        });
        blockFile.writers += 1;
      } else if (!blockStore.grow(blockFile, bytes)) {
        // There is no space to grow in place. Move the file, unless other loads are still writing
        // to it.
        if (blockFile.writers > 1) throw new WeirError("NoSpace", "The tier is full");
        await blockStore.move(blockFile, bytes);
      }
      const flags = found === undefined ? "w+" : "r+";
      const file = await blockFile.directory.openFile(blockFile.path, flags);
      load.open(file, blockFile.blockSizeBytes * request.blockIndex);
      return blockFile;
    } catch (err) {
      // The read continues uncached. Drop the block file if it cannot be opened.
      this.#options.logger.debug({ err, blockFile: request.blockFile }, "not cached");
      if (blockFile !== undefined) {
        blockFile.writers -= 1;
        if (!hasCode(err, "NoSpace")) blockStore.drop(blockFile);
      }
      return undefined;
    }
  }

  /**
   * Reads from the UFS. If the file was deleted, tries the hidden UFS copy that Weir keeps for
   * clients that still have the file open.
   */
  async *#fromUfs(
    inode: InodeId,
    source: Source,
    range: { offset: number; length: number },
    signal: AbortSignal,
  ): AsyncIterable<Uint8Array> {
    if (range.length === 0) return;
    const ufs = await this.#options.mounts.get(source.mountId);
    const { fingerprint, onAttributes } = source;
    const buffered = range.length <= smallBlockBytes;
    const options = { fingerprint, signal, buffered, onAttributes, ...range };
    let got = 0;
    const count = (bytes: number) => {
      this.#ufsBytes += bytes;
      if (source.isPreload !== true) this.#missBytes += bytes;
    };
    const readAt = async function* (path: string) {
      for await (const chunk of ufs.read(path, options)) {
        got += chunk.length;
        count(chunk.length);
        yield chunk;
      }
    };
    try {
      yield* readAt(source.path);
    } catch (thrown) {
      const aside = unlinkedPath(inode, this.#options.clusterId());
      if (got > 0 || source.path === aside || !hasCode(thrown, "NotFound", "Stale")) throw thrown;
      try {
        yield* readAt(aside);
      } catch (other) {
        // If there is no hidden copy either, report the original error.
        throw got === 0 && hasCode(other, "NotFound", "Stale") ? thrown : other;
      }
    }
    if (got !== range.length) {
      throw new WeirError(
        "Stale",
        `Cannot read "${source.path}" of ${ufs.uri}: got ${got} bytes at ${range.offset}, expected ${range.length}`,
      );
    }
  }
}

function blockName({ blockFile, blockIndex }: Block): string {
  return `${blockFileName(blockFile)}.${blockIndex}`;
}

async function* untilDropped(
  blockFile: BlockFile,
  chunks: AsyncIterable<Uint8Array>,
): AsyncIterable<Uint8Array> {
  for await (const chunk of chunks) {
    if (blockFile.dropped) throw new WeirError("NotFound", "The block file was dropped");
    yield chunk;
  }
}
