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
import { type BlockRead, containerName, type Demand } from "../../blocks/types.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { unlinkedPath } from "../../lib/reserved-names.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import { BlockDemand } from "./block-demand.ts";
import { Load, smallBlockBytes } from "./block-load.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { Container } from "../storage/block-file.ts";
import { isDiskError } from "../integrity/disk-errors.ts";

export interface BlockLoaderOptions {
  readonly store: BlockStore;
  readonly mounts: { get(id: MountId): Promise<UnderFileSystem> };
  readonly logger: Logger;
}

/** Loads at once, of large blocks or of small ones; what comes beyond them is read without being cached. */
const mostLoads = 16;
const mostSmallLoads = 64;
const smallBytes = 1024 * 1024;
/** Blocks that nobody waits for yet are loaded within this part of them. */
const aheadShare = 1 / 2;
/** A reader further ahead of a load than this reads for itself. */
const followBytes = 4 * 1024 * 1024;
/** How long who reads the file itself waits for an answer. */
const leadMs = 1000;

type Source = NonNullable<BlockRead["ufs"]>;
type Block = Pick<BlockRead, "container" | "blockIndex" | "blockLength">;
/** The bytes of a whole block from somewhere else than the store; they may end early. */
type Others = (signal: AbortSignal) => AsyncIterable<Uint8Array>;

export class BlockLoader {
  readonly #options: BlockLoaderOptions;
  readonly #loads = new Map<string, Load>();
  /** The part that these are of all that there may be. */
  #share = 0;
  readonly #demand = new BlockDemand();
  /** Beginnings of loads wait for each other by container, since one of them may have to move it. */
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
      yield* this.#fromStore(request.container.inode, source, range, signal);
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
      const hangs = this.#options.store.peek(request.container)?.directory.hangs === true;
      if (load.refusal === undefined && !isDiskError(error) && !hangs) throw error;
    } finally {
      load.release();
    }
    // The disk here is full, fails or hangs: that is no matter to who reads.
    const rest = {
      offset: source.blockOffset + request.offset + got,
      length: request.length - got,
    };
    yield* this.#fromStore(request.container.inode, source, rest, signal);
  }

  /**
   * Resolves when the whole block is in the tiers: from `others` as far as they have it, then from the store.
   * @throws WeirError `NoSpace` when the tiers have no room for it, `Busy` while too many are being loaded, what the store says
   */
  async hold(request: BlockRead, source: Source, others?: Others): Promise<void> {
    const { store } = this.#options;
    const { container, blockIndex } = request;
    const isHere = () => store.peek(container)?.blocks.has(blockIndex) === true;
    if (isHere()) return;
    const doing = `Cannot hold block ${blockIndex} of "${containerName(container)}"`;
    if (!this.#hasRoom) {
      throw new WeirError("Busy", `${doing}: ${this.#loads.size} blocks are being loaded`);
    }
    const load = await this.#loadOf(request, source, others);
    if (load === undefined) {
      if (isHere()) return;
      throw new WeirError("NoSpace", `${doing}: the tiers have no room for it`);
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
    const { container, blockIndex } = block;
    const lengthHere = () => this.#options.store.peek(container)?.blocks.get(blockIndex)?.length;
    const patience = timeoutSignal(leadMs);
    let load: Load | undefined;
    if (lengthHere() === undefined) {
      if (end === 0 && this.#share >= aheadShare) return undefined;
      const beginning = this.#loadOf(block, source, others);
      const late = once(patience, "abort").then(() => "late" as const);
      const begun = await Promise.race([beginning, late]);
      if (begun === "late") {
        // All of its container may have to move before. Who asks reads it in another way until then.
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
      await load.reaches(end, patience);
    } catch (error) {
      if (!patience.aborted) throw error;
    } finally {
      load.release();
    }
    return load.written;
  }

  async close(): Promise<void> {
    this.#closing.abort(new WeirError("Unavailable", "The worker stops"));
    await Promise.all([...this.#loads.values()].map((load) => load.ended));
  }

  get #hasRoom(): boolean {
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

  /** The load that is under way, or a new one if there is room; retained for the caller. */
  #join(request: Block, source: Source, others?: Others): Load | undefined {
    const key = blockName(request);
    const known = this.#loads.get(key);
    known?.retain();
    if (known !== undefined || !this.#hasRoom) return known;
    const load = new Load();
    const share = 1 / (request.blockLength > smallBytes ? mostLoads : mostSmallLoads);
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
    const { store, logger } = this.#options;
    let container: Container | undefined;
    load.retain();
    const whole = this.#wholeBlock(request, source, others);
    const chunks = request.blockLength <= smallBlockBytes ? load.gather(whole) : whole;
    try {
      container = await this.#begin(load, request);
      if (container === undefined) {
        await load.gathered;
        return;
      }
      const block = await load.fill(untilDropped(container, chunks));
      await store.publish(container, new Map([[request.blockIndex, block]]), { sync: false });
      load.finish(undefined);
    } catch (error) {
      const known = toWeirError(error, `Cannot load "${containerName(request.container)}"`);
      logger.debug({ err: known }, "load failed");
      if (load.refusal !== undefined) container?.directory.noteError(load.refusal, "write");
      // It is there though it could not be described: after the next start it is not.
      const isThere = container?.blocks.has(request.blockIndex) === true;
      if (container !== undefined && !isThere) store.shrink(container, request.blockLength);
      load.finish(known);
    } finally {
      load.finish(undefined);
      if (container !== undefined) {
        container.writers -= 1;
        if (container.blocks.size === 0 && container.writers === 0) store.drop(container);
      }
      load.release();
    }
  }

  async *#wholeBlock(
    { container, blockLength }: Block,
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
      this.#options.logger.debug({ err: error, container }, "the store has the rest");
    }
    const rest = { offset: source.blockOffset + at, length: blockLength - at };
    yield* this.#fromStore(container.inode, source, rest, signal);
  }

  /** Takes the room and opens the file. */
  async #begin(load: Load, request: Block): Promise<Container | undefined> {
    const key = containerName(request.container);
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

  async #beginInTurn(load: Load, request: Block): Promise<Container | undefined> {
    const { store } = this.#options;
    const found = store.peek(request.container);
    const bytes = request.blockLength;
    if (found !== undefined && (!found.loaded || found.blocks.has(request.blockIndex))) {
      return undefined;
    }
    // Readers do not wait for it to lie elsewhere: this once the block is not cached.
    if (found?.stillness !== undefined) return undefined;
    // Counted as a writer from here on: making room must not evict the very container.
    if (found !== undefined) found.writers += 1;
    let container = found;
    try {
      if (container === undefined) {
        container = await store.create(request.container, { loaded: true, kept: false, bytes });
        container.writers += 1;
      } else if (!store.grow(container, bytes)) {
        // Others write to the file where it is now.
        if (container.writers > 1) throw new WeirError("NoSpace", "The tier is full");
        await store.move(container, bytes);
      }
      const flags = found === undefined ? "w+" : "r+";
      const file = await container.directory.openFile(container.path, flags);
      load.open(file, container.blockSizeBytes * request.blockIndex);
      return container;
    } catch (err) {
      // Not to have it cached is no reason not to read it. A container whose file cannot be opened is of no use.
      this.#options.logger.debug({ err, container: request.container }, "not cached");
      if (container !== undefined) {
        container.writers -= 1;
        if (!hasCode(err, "NoSpace")) store.drop(container);
      }
      return undefined;
    }
  }

  /** An object whose last name goes meanwhile may lie aside by now. */
  async *#fromStore(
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

function blockName({ container, blockIndex }: Block): string {
  return `${containerName(container)}.${blockIndex}`;
}

async function* untilDropped(
  container: Container,
  chunks: AsyncIterable<Uint8Array>,
): AsyncIterable<Uint8Array> {
  for await (const chunk of chunks) {
    if (container.dropped) throw new WeirError("NotFound", "The container was dropped");
    yield chunk;
  }
}
