/**
 * Blocks that are missing here, read from under storage: to the readers and into the tiers at once. Of a large block of
 * which little is asked only that is read (`BlockDemand`).
 *
 * Invariants
 * 1. One load per block, however many readers: they follow it through its file, so that nothing piles up in memory, but for
 *    small blocks, which are held there until their readers have them.
 * 2. A block is published only when it is whole and the store said that the object was still the same.
 */
import { once, setMaxListeners } from "node:events";
import { timeoutSignal } from "../../lib/clock.ts";
import { type BlockRead, blockFileName, type Demand } from "../../blocks/types.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { unlinkedPath } from "../../lib/reserved-names.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import { BlockDemand } from "./block-demand.ts";
import { Load, smallBlockBytes } from "./block-load.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile } from "../storage/block-file.ts";
import { isDiskError } from "../integrity/disk-errors.ts";

export interface BlockLoaderOptions {
  readonly blockStore: BlockStore;
  readonly mounts: { get(id: MountId): Promise<UnderFileSystem> };
  readonly logger: Logger;
}

/** Loads at once, of large blocks or of small ones; what comes beyond them is read without being cached. */
const maxLoads = 16;
const maxSmallLoads = 64;
const smallBytes = 1024 * 1024;
/** Blocks that nobody waits for yet are loaded within this part of them. */
const aheadShare = 1 / 2;
/** A reader further ahead of a load than this reads for itself. */
const followBytes = 4 * 1024 * 1024;
/** How long who reads the file itself waits for an answer. */
const leadMs = 1000;

type Source = NonNullable<BlockRead["ufs"]>;
type Block = Pick<BlockRead, "blockFile" | "blockIndex" | "blockLength">;
/** The bytes of a whole block from somewhere else than the store; they may end early. */
type Others = (signal: AbortSignal) => AsyncIterable<Uint8Array>;

export class BlockLoader {
  readonly #options: BlockLoaderOptions;
  readonly #loads = new Map<string, Load>();
  /** The part that these are of all that there may be. */
  #share = 0;
  readonly #demand = new BlockDemand();
  /** Beginnings of loads wait for each other by block file, since one of them may have to move it. */
  readonly #beginnings = new Map<string, Promise<unknown>>();
  readonly #closing = new AbortController();
  #storeBytes = 0;

  constructor(options: BlockLoaderOptions) {
    this.#options = options;
    setMaxListeners(0, this.#closing.signal);
  }

  /** Bytes read from under storage since the start. */
  get storeBytes(): number {
    return this.#storeBytes;
  }

  /** Bytes [offset, offset + length) of a block. @throws WeirError what the store says, `Stale` for a changed object */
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
      if (load.refusal === undefined && !isDiskError(error) && !hangs) throw error;
    } finally {
      load.release();
    }
    // The disk here is full, fails or hangs: that is no matter to who reads.
    const rest = {
      offset: source.blockOffset + request.offset + got,
      length: request.length - got,
    };
    yield* this.#fromUfs(request.blockFile.inode, source, rest, signal);
  }

  /**
   * Resolves when the whole block is in the tiers: from `others` as far as they have it, then from the store.
   * @throws WeirError `NoSpace` when the tiers have no room for it, `Busy` while too many are being loaded, what the store says
   */
  async hold(request: BlockRead, source: Source, others?: Others): Promise<void> {
    const { blockStore } = this.#options;
    const { blockFile, blockIndex } = request;
    const isHere = () => blockStore.peek(blockFile)?.blocks.has(blockIndex) === true;
    if (isHere()) return;
    const operation = `Cannot hold block ${blockIndex} of "${blockFileName(blockFile)}"`;
    if (!this.#hasSpace) {
      throw new WeirError("Busy", `${operation}: ${this.#loads.size} blocks are being loaded`);
    }
    const load = await this.#loadOf(request, source, others);
    if (load === undefined) {
      if (isHere()) return;
      throw new WeirError("NoSpace", `${operation}: the tiers have no room for it`);
    }
    try {
      await load.whole();
    } finally {
      load.release();
    }
  }

  /**
   * For who reads the file of a block itself: loads it where it is missing, as `hold`, and resolves when its bytes [0, end) are
   * in the file, or after a second. Returns how many are; `undefined` when the block is not cached, or when nothing of it is
   * asked for yet and many others are being loaded.
   * @throws WeirError as `read`
   */
  async lead(
    block: Block,
    source: Source,
    end: number,
    others?: Others,
  ): Promise<number | undefined> {
    const { blockFile, blockIndex } = block;
    const lengthHere = () =>
      this.#options.blockStore.peek(blockFile)?.blocks.get(blockIndex)?.length;
    const attemptTimeout = timeoutSignal(leadMs);
    let load: Load | undefined;
    if (lengthHere() === undefined) {
      if (end === 0 && this.#share >= aheadShare) return undefined;
      const beginning = this.#loadOf(block, source, others);
      const late = once(attemptTimeout, "abort").then(() => "late" as const);
      const begun = await Promise.race([beginning, late]);
      if (begun === "late") {
        // All of its block file may have to move before. Who asks reads it in another way until then.
        void beginning.then((each) => each?.release());
        return undefined;
      }
      load = begun;
    }
    if (load === undefined) {
      const length = lengthHere();
      // Of what was written here there may be a part alone: nothing comes behind that.
      return length !== undefined && length >= end ? length : undefined;
    }
    try {
      await load.reaches(end, attemptTimeout);
    } catch (error) {
      if (!attemptTimeout.aborted) throw error;
    } finally {
      load.release();
    }
    return load.written;
  }

  async close(): Promise<void> {
    this.#closing.abort(new WeirError("Unavailable", "The worker stops"));
    await Promise.all([...this.#loads.values()].map((load) => load.ended));
  }

  get #hasSpace(): boolean {
    return this.#share < 1;
  }

  #isToLoad(request: BlockRead): boolean {
    if (!request.cache) return false;
    const name = blockName(request);
    return this.#loads.has(name) || this.#demand.isWorthwhile(name, request);
  }

  /** As `#loadOf`; of a small block, which is read from memory, at once, even if no file takes it. */
  async #loadToFollow(request: Block, source: Source): Promise<Load | undefined> {
    const load = this.#join(request, source);
    return load?.gathered !== undefined ? load : this.#ifCached(load);
  }

  /** The load of a block, retained for the caller, begun if need be; `undefined` when it cannot be cached. */
  async #loadOf(request: Block, source: Source, others?: Others): Promise<Load | undefined> {
    return this.#ifCached(this.#join(request, source, others));
  }

  async #ifCached(load: Load | undefined): Promise<Load | undefined> {
    await load?.begun;
    if (load?.isCached === true) return load;
    load?.release();
    return undefined;
  }

  /** The load that is in flight, or a new one if there is room; retained for the caller. */
  #join(request: Block, source: Source, others?: Others): Load | undefined {
    const key = blockName(request);
    const known = this.#loads.get(key);
    known?.retain();
    if (known !== undefined || !this.#hasSpace) return known;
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

  /** Never rejects. */
  async #run(load: Load, request: Block, source: Source, others?: Others): Promise<void> {
    const { blockStore, logger } = this.#options;
    let blockFile: BlockFile | undefined;
    load.retain();
    const whole = this.#wholeBlock(request, source, others);
    const chunks = request.blockLength <= smallBlockBytes ? load.gather(whole) : whole;
    try {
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
      // It is there though it could not be described: after the next start it is not.
      const isThere = blockFile?.blocks.has(request.blockIndex) === true;
      if (blockFile !== undefined && !isThere) blockStore.shrink(blockFile, request.blockLength);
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
      this.#options.logger.debug({ err: error, blockFile }, "the store has the rest");
    }
    const rest = { offset: source.blockOffset + at, length: blockLength - at };
    yield* this.#fromUfs(blockFile.inode, source, rest, signal);
  }

  /** Takes the room and opens the file. */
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
    // Readers do not wait for it to lie elsewhere: this once the block is not cached.
    if (found?.stillness !== undefined) return undefined;
    // Counted as a writer from here on: making room must not evict the very block file.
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
        // Others write to the file where it is now.
        if (blockFile.writers > 1) throw new WeirError("NoSpace", "The tier is full");
        await blockStore.move(blockFile, bytes);
      }
      const flags = found === undefined ? "w+" : "r+";
      const file = await blockFile.directory.openFile(blockFile.path, flags);
      load.open(file, blockFile.blockSizeBytes * request.blockIndex);
      return blockFile;
    } catch (err) {
      // Not to have it cached is no reason not to read it. A block file whose file cannot be opened is of no use.
      this.#options.logger.debug({ err, blockFile: request.blockFile }, "not cached");
      if (blockFile !== undefined) {
        blockFile.writers -= 1;
        if (!hasCode(err, "NoSpace")) blockStore.drop(blockFile);
      }
      return undefined;
    }
  }

  /** An object whose last name goes meanwhile may lie aside by now. */
  async *#fromUfs(
    inode: InodeId,
    source: Source,
    range: { offset: number; length: number },
    signal: AbortSignal,
  ): AsyncIterable<Uint8Array> {
    if (range.length === 0) return;
    const ufs = await this.#options.mounts.get(source.mountId);
    const { fingerprint } = source;
    let got = 0;
    const readAt = async function* (path: string) {
      for await (const chunk of ufs.read(path, { ...range, fingerprint, signal })) {
        got += chunk.length;
        yield chunk;
      }
    };
    try {
      yield* this.#counted(readAt(source.path));
    } catch (thrown) {
      const aside = unlinkedPath(inode);
      if (got > 0 || source.path === aside || !hasCode(thrown, "NotFound", "Stale")) throw thrown;
      try {
        yield* this.#counted(readAt(aside));
      } catch (other) {
        // Nothing is there for this file: what was said of its own place is what counts.
        throw got === 0 && hasCode(other, "NotFound", "Stale") ? thrown : other;
      }
    }
    if (got !== range.length) {
      throw new WeirError(
        "Stale",
        `Cannot read "${source.path}" of ${ufs.uri}: got ${got} bytes at ${range.offset}, wanted ${range.length}`,
      );
    }
  }

  async *#counted(chunks: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
    for await (const chunk of chunks) {
      this.#storeBytes += chunk.length;
      yield chunk;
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
