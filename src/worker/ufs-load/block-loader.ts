/**
 * Reads blocks through the cache. A miss fetches the requested range, rounded out to pages:
 * read-ahead is the reader's job. A miss of medium size gets one more page, because the kernel
 * sometimes reads that much further when a program repeats the read.
 *
 * Invariants
 * 1. A page is part of at most one fetch, which all its readers share. A fetch covers adjacent
 *    missing pages of one stripe.
 * 2. Bytes can be served as they arrive, because a UFS read fails rather than return another version
 *    of the object. They are stored only after the read has ended without an error.
 * 3. A disk that is full, failing or hung never fails a read of data that is in the UFS.
 * 4. A worker's read, which names no UFS object, never waits for a fetch that is queued or reading
 *    from other workers. Two workers that miss the same page would wait for each other.
 */
import { setMaxListeners } from "node:events";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { type BlockRead, blockFileName, type Demand, type UfsSource } from "../../blocks/types.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { unlinkedPath } from "../../lib/reserved-names.ts";
import type { ReadOptions, UnderFileSystem } from "../../ufs/types.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { Fetch, FetchQueue } from "./fetch.ts";

export interface BlockLoaderOptions {
  readonly blockStore: BlockStore;
  readonly mounts: { get(id: MountId): Promise<UnderFileSystem> };
  readonly clusterId: () => string;
  readonly logger: Logger;
}

/** How long a short-circuit reader waits for the disk. It then gets the pages from memory. */
const storeWaitMs = 3000;
/** The largest chunk that is copied out of a fetch. */
const pieceBytes = 512 * 1024;

/** `isPreload` is set if no client is reading, so that the fetch does not count as a cache miss. */
type Source = UfsSource & Pick<ReadOptions, "onAttributes"> & { readonly isPreload?: boolean };
type Range = Pick<BlockRead, "offset" | "length">;
type Block = Pick<BlockRead, "blockFile" | "blockIndex" | "blockLength">;
/** Reads a range of a block from other workers. The stream may end early. */
export type Others = (range: Range, signal: AbortSignal) => AsyncIterable<Uint8Array>;

interface Miss {
  readonly reason: Parameters<BlockStore["admits"]>[2];
  readonly others?: Others | undefined;
  readonly signal: AbortSignal;
  /** The reader takes the bytes from the fetch, not from the disk. */
  readonly isStreamed?: boolean;
}

export class BlockLoader {
  readonly #options: BlockLoaderOptions;
  /** The fetches in flight, by stripe. */
  readonly #fetches = new Map<string, Set<Fetch>>();
  readonly #running = new Set<Promise<void>>();
  /** Refused misses of short-circuit readers, who then stream them. That is no second use. */
  readonly #refused = lru<string, true>(4096);
  readonly #queue = new FetchQueue();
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

  /**
   * Reads a range of a block. `staged` looks for a source if the request has none.
   * @throws WeirError UFS errors; `Stale` if the object changed; without a source, `NotFound` or the
   *   error of the local replica
   */
  async *read(
    request: BlockRead,
    signal: AbortSignal,
    options: { demand?: Demand | undefined; staged?: () => Promise<UfsSource | undefined> } = {},
  ): AsyncIterable<Uint8Array> {
    const { blockStore } = this.#options;
    const { ufs } = request;
    const end = request.offset + request.length;
    let at = request.offset;
    let source = ufs;
    /** The last error of the cache, and the offset at which it cannot be used. */
    let failure: Error | undefined;
    let failedAt = -1;
    /** Misses before this offset were already fetched or refused once, and now bypass the cache. */
    let triedUpTo = 0;
    const isCaching = request.cache && ufs !== undefined;
    while (at < end) {
      const stop = Math.min(end, at - (at % stripeBytes) + stripeBytes);
      try {
        if (!blockStore.isScanned) await this.#lookUp(request, at);
      } catch (error) {
        [failure, failedAt] = [error as Error, at];
      }
      if (isCaching && at >= triedUpTo && failedAt !== at) {
        this.#start(request, { from: at, to: stop }, ufs, {
          reason: "read",
          signal,
          isStreamed: true,
        });
        triedUpTo = stop;
      }
      const cached = failedAt === at ? undefined : blockStore.stripes.find(request, at, end);
      const fetch = this.#fetchAt(request, at);
      let pieces: AsyncIterable<Uint8Array>;
      if (cached !== undefined) {
        const range = { offset: cached.offset, length: cached.end - at };
        pieces = blockStore.read(cached.blockFile.id, cached.index, range, options.demand);
        if (request.promote === true) blockStore.promoteSoon(cached.blockFile);
      } else if (fetch !== undefined && (ufs !== undefined || fetch.isPastPeers)) {
        pieces = follow(fetch, { from: at, to: Math.min(end, fetch.to) }, signal, options.demand);
        void this.#noteRead(request, fetch);
      } else {
        // A source that the reader did not know of is not cached: its block length may be outdated.
        source ??= await options.staged?.();
        if (source === undefined) throw failure ?? notHere(request);
        const to = failedAt === at ? stop : this.#missingUpTo(request, at, isCaching ? stop : end);
        const range = { offset: source.blockOffset + at, length: to - at };
        pieces = this.#fromUfs(request.blockFile.inode, source, range, signal);
      }
      try {
        for await (const piece of pieces) {
          signal.throwIfAborted();
          at += piece.length;
          yield piece;
        }
      } catch (error) {
        signal.throwIfAborted();
        if (cached === undefined) throw error;
        // A corrupt page has been dropped, so fetch it again. Do that only once for each read.
        if (failure === undefined && !blockStore.stripes.find(request, at, end)) triedUpTo = 0;
        else failedAt = at;
        failure = error as Error;
      }
    }
  }

  /**
   * Caches a range of a block, reading from `others` first and the remainder from the UFS.
   * @throws WeirError `NoSpace` if the range is not admitted or does not fit; UFS and disk errors
   */
  async hold(block: Block & Range, source: Source, miss: Miss): Promise<void> {
    const { reason, signal } = miss;
    const counted = { ...source, isPreload: reason !== "read" };
    const end = block.offset + block.length;
    const fetches: Fetch[] = [];
    for (let from = block.offset; from < end; ) {
      const to = Math.min(end, from - (from % stripeBytes) + stripeBytes);
      await this.#lookUp(block, from);
      const started = this.#start(block, { from, to }, counted, miss);
      if (started === undefined) throw noSpace(block);
      fetches.push(...started);
      from = to;
    }
    for (const fetch of fetches) {
      await fetch.until(() => fetch.state !== "running", signal);
      const stored = fetch.until(() => fetch.state === "over", signal);
      await (reason === "read" ? waitAtMost(storeWaitMs, stored) : stored);
      if (fetch.refusal !== undefined) throw fetch.refusal;
    }
  }

  async close(): Promise<void> {
    this.#closing.abort(new WeirError("Unavailable", "The worker is stopping"));
    await Promise.all(this.#running);
  }

  /** Makes the startup scan find the files that may have byte `offset` of a block. */
  async #lookUp(block: Block, offset: number): Promise<void> {
    const { blockStore } = this.#options;
    await blockStore.lookUp(block.blockFile);
    await blockStore.lookUp(blockStore.stripes.idOf(block, offset));
  }

  /** Records an access to the pages of a fetch, once they are stored. */
  async #noteRead(request: BlockRead, fetch: Fetch): Promise<void> {
    const { blockStore } = this.#options;
    await fetch.until(() => fetch.state === "over", this.#closing.signal).catch(() => undefined);
    const stored = blockStore.stripes.find(request, fetch.from, fetch.to);
    if (stored === undefined) return;
    blockStore.touch(stored.blockFile, stored.index);
    if (request.promote === true) blockStore.promoteSoon(stored.blockFile);
  }

  #fetchAt(block: Block, offset: number): Fetch | undefined {
    if (this.#fetches.size === 0) return undefined;
    const key = blockFileName(this.#options.blockStore.stripes.idOf(block, offset));
    for (const fetch of this.#fetches.get(key) ?? []) {
      if (fetch.from <= offset && offset < fetch.to) return fetch;
    }
    return undefined;
  }

  /** Returns where the run of pages ends that starts at `from` and is neither cached nor coming. */
  #missingUpTo(block: Block, from: number, limit: number): number {
    const { stripes } = this.#options.blockStore;
    for (let at = from - (from % pageBytes) + pageBytes; at < limit; at += pageBytes) {
      const to = Math.min(limit, at + pageBytes);
      if (this.#fetchAt(block, at) !== undefined || stripes.find(block, at, to)?.end === to)
        return at;
    }
    return limit;
  }

  /**
   * Starts to fetch the missing pages of a range within one stripe. Returns all fetches that the
   * range waits for, or undefined if the pages are not admitted.
   */
  #start(block: Block, range: { from: number; to: number }, source: Source, miss: Miss) {
    const { blockStore } = this.#options;
    const length = range.to - range.from;
    const isPadded = miss.reason === "read" && length >= pageBytes / 2 && length < 4 * pageBytes;
    const padded = range.to + (isPadded ? pageBytes : 0);
    const stripeEnd = range.from - (range.from % stripeBytes) + stripeBytes;
    const end = Math.min(block.blockLength, stripeEnd, Math.ceil(padded / pageBytes) * pageBytes);
    const joined: Fetch[] = [];
    const missing: Fetch[] = [];
    for (let at = range.from - (range.from % pageBytes); at < range.to; ) {
      const cachedTo = blockStore.stripes.find(block, at, end)?.end ?? at;
      if (cachedTo >= range.to) break;
      if (cachedTo >= at + pageBytes) at = cachedTo - (cachedTo % pageBytes);
      else {
        const known = this.#fetchAt(block, at);
        const fetch = known ?? new Fetch(at, this.#missingUpTo(block, at, end));
        (known === undefined ? missing : joined).push(fetch);
        fetch.signals.add(miss.signal);
        at = Math.ceil(fetch.to / pageBytes) * pageBytes;
      }
    }
    if (miss.reason === "load") for (const fetch of joined) fetch.reason = "load";
    if (missing.length === 0) return joined;
    const isAdmitted = this.#admits(block, missing, miss);
    // Readers of a small block share one request even if the block is not stored.
    if (!isAdmitted && !(miss.isStreamed === true && block.blockLength <= pageBytes))
      return undefined;
    for (const fetch of missing) {
      if (isAdmitted) fetch.reason = miss.reason;
      const running = this.#run(fetch, block, source, miss.others);
      this.#running.add(running);
      void running.then(() => this.#running.delete(running));
    }
    return [...joined, ...missing];
  }

  #admits(block: Block, missing: readonly Fetch[], { reason, isStreamed }: Miss): boolean {
    const { blockStore } = this.#options;
    const bytes = missing.reduce((sum, { from, to }) => sum + to - from, 0);
    const first = missing[0]!;
    const [id, page] = [this.#targetOf(block, first), (first.from % stripeBytes) / pageBytes];
    const key = `${blockFileName(id)}/${page}`;
    if (this.#refused.delete(key) && isStreamed === true) return false;
    if (this.#fits(block, bytes, reason) && blockStore.admits(id, bytes, reason, page)) return true;
    if (reason === "read" && isStreamed !== true) this.#refused.set(key, true);
    return false;
  }

  #targetOf(block: Block, fetch: Fetch): Block["blockFile"] {
    const { stripes } = this.#options.blockStore;
    return this.#isObject(block, fetch) ? block.blockFile : stripes.idOf(block, fetch.from);
  }

  /** A load must fit beside the rest of its object, or it would evict that and report success. */
  #fits({ blockFile }: Block, bytes: number, reason: Miss["reason"]): boolean {
    const { stripes, tiers, dirtyBytes } = this.#options.blockStore;
    const ownBytes = reason === "load" ? stripes.bytesOf(blockFile) : 0;
    return dirtyBytes + ownBytes + bytes <= tiers.reduce((sum, tier) => sum + tier.limitBytes, 0);
  }

  /** Whether a fetch covers a whole object, which can then be stored as an ordinary block file. */
  #isObject({ blockFile, blockIndex, blockLength }: Block, { from, to }: Fetch): boolean {
    const { blockStore } = this.#options;
    const isOnlyBlock = blockIndex === 0 && blockLength < blockStore.blockSizeBytes;
    return isOnlyBlock && to - from === blockLength && blockStore.peek(blockFile) === undefined;
  }

  /** Queues a fetch, runs it and stores its pages. Never rejects. */
  async #run(fetch: Fetch, block: Block, source: Source, others?: Others): Promise<void> {
    const { blockStore, logger } = this.#options;
    const { blockFile } = block;
    const key = blockFileName(blockStore.stripes.idOf(block, fetch.from));
    const fetches = this.#fetches.get(key) ?? new Set();
    this.#fetches.set(key, fetches.add(fetch));
    const length = fetch.to - fetch.from;
    await this.#queue.run({ mountId: source.mountId, inode: blockFile.inode, length }, async () => {
      try {
        if ([...fetch.signals].some(({ aborted }) => !aborted)) {
          await this.#fill(fetch, blockFile.inode, source, others);
          fetch.state = "fetched";
          fetch.wake();
          await this.#store(fetch, block);
        }
      } catch (thrown) {
        const err = toWeirError(thrown, `Cannot load "${key}"`);
        logger.debug({ err }, "load failed");
        if (fetch.state === "running") fetch.failure = err;
        else fetch.refusal = err;
      }
      if (fetch.state === "running") blockStore.uses.cancel(this.#targetOf(block, fetch), length);
      fetches.delete(fetch);
      if (fetches.size === 0) this.#fetches.delete(key);
      // Slow readers continue from the disk, so that they tie up no more than a page.
      if (length > pageBytes) fetch.chunks = [];
      fetch.state = "over";
      fetch.wake();
    });
  }

  async #fill(fetch: Fetch, inode: InodeId, source: Source, others?: Others): Promise<void> {
    const { signal } = this.#closing;
    signal.throwIfAborted();
    try {
      const all = { offset: fetch.from, length: fetch.to - fetch.from };
      for await (const chunk of others?.(all, signal) ?? []) fetch.add(chunk);
    } catch (err) {
      signal.throwIfAborted();
      this.#options.logger.debug({ err, inode }, "replica read failed; the UFS supplies the rest");
    }
    fetch.isPastPeers = true;
    const rest = { offset: source.blockOffset + fetch.end, length: fetch.to - fetch.end };
    for await (const chunk of this.#fromUfs(inode, source, rest, signal)) fetch.add(chunk);
  }

  async #store(fetch: Fetch, block: Block): Promise<void> {
    const { blockStore } = this.#options;
    const { chunks, reason, from, to } = fetch;
    if (reason === undefined || !this.#fits(block, to - from, reason)) throw noSpace(block);
    if (!this.#isObject(block, fetch)) return blockStore.stripes.put(block, fetch.from, chunks);
    const bytes = chunks.length === 1 ? chunks[0]! : Buffer.concat(chunks);
    if (await blockStore.put(block.blockFile, bytes, { loaded: true })) return;
    const operation = `Cannot cache "${blockFileName(block.blockFile)}"`;
    throw new WeirError("Unavailable", `${operation}: the write to the tier failed`);
  }

  /**
   * Reads from the UFS. If the file was deleted, tries the hidden UFS copy that Weir keeps for
   * clients that still have the file open.
   */
  async *#fromUfs(
    inode: InodeId,
    source: Source,
    range: Range,
    signal: AbortSignal,
  ): AsyncIterable<Uint8Array> {
    if (range.length === 0) return;
    const ufs = await this.#options.mounts.get(source.mountId);
    const { fingerprint, onAttributes } = source;
    const buffered = range.length <= pageBytes;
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

function notHere({ blockFile, blockIndex }: Block): WeirError {
  const operation = `Cannot read block ${blockIndex} of "${blockFileName(blockFile)}"`;
  return new WeirError("NotFound", `${operation}: this worker has no replica`);
}

function noSpace({ blockFile, blockIndex }: Block): WeirError {
  const operation = `Cannot cache block ${blockIndex} of "${blockFileName(blockFile)}"`;
  return new WeirError("NoSpace", `${operation}: the tiers have no space for it`);
}

/** Yields bytes [from, to) of a block as they arrive. Ends early if the fetch releases them. */
async function* follow(
  fetch: Fetch,
  { from, to }: { readonly from: number; readonly to: number },
  signal: AbortSignal,
  demand?: Demand,
): AsyncIterable<Uint8Array> {
  fetch.signals.add(signal);
  let buffer = Buffer.alloc(0);
  for (let at = from; at < to; ) {
    // A UFS sends small chunks, and each piece costs a message.
    await fetch.until(
      () => fetch.end >= Math.min(to, at + pageBytes) || fetch.state === "over",
      signal,
    );
    const max = Math.min(pieceBytes, (await demand?.()) ?? pieceBytes);
    if (fetch.chunks.length === 0) return;
    const length = Math.min(to, fetch.end, at + max) - at;
    // With `demand`, the reader is done with a piece when it asks for the next one.
    if (demand === undefined || buffer.length < length) buffer = Buffer.allocUnsafeSlow(length);
    const piece = buffer.subarray(0, length);
    fetch.copy(piece, at);
    at += piece.length;
    yield piece;
  }
}
