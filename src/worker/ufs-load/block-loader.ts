/**
 * Reads blocks through the cache. A miss fetches the requested range, rounded out to pages:
 * read-ahead is the reader's job.
 *
 * Invariants
 * 1. A page is part of at most one fetch, which all its readers share. A fetch covers adjacent
 *    missing pages of one stripe.
 * 2. Bytes can be served as they arrive, because a UFS read fails rather than return another version
 *    of the object. They are stored only after the read has ended without an error.
 * 3. A disk that is full, failing or hung never fails a read of data that is in the UFS.
 * 4. A worker's read, which names no UFS object, never waits for a fetch that is queued or reading
 *    from other workers. Two workers that miss the same page would wait for each other.
 * 5. For the same reason, a forwarded fetch waits only for fetches with fewer `Hops`, and each number
 *    has its own queue. Two workers may each take the other for the owner or for a relay.
 * 6. No byte is served or stored as part of a public copy before the object's rights allow that.
 */
import { setMaxListeners } from "node:events";
import { buffer } from "node:stream/consumers";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import {
  type BlockRead,
  blockFileName,
  type Demand,
  type Sent,
  type UfsSource,
} from "../../blocks/types.ts";
import { isPublic } from "../../data-sets/rights.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { noteRateLimit, noteUfsWait, waitForUfs } from "../../lib/waits.ts";
import { lru } from "../../lib/collections/lru.ts";
import { toWeirError, undefinedOn, WeirError } from "../../lib/errors.ts";
import { isDataSetId, type MountId, rootMountId, type WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { plainCopyOf } from "../../security/public-copies.ts";
import type { MissReason } from "../eviction/cache-uses.ts";
import { markSecondCopy, noteHandover } from "../eviction/second-copies.ts";
import { type BlockStore, notHere } from "../storage/block-store.ts";
import type { BlockFile } from "../storage/block-file.ts";
import { Fetch, FetchQueue, follow, type Hops } from "./fetch.ts";
import { FetchTable } from "./fetch-table.ts";
import { HintedRanges } from "./hinted-ranges.ts";
import {
  NotPublic,
  ObjectRights,
  type PlainObject,
  requirePublic,
  type Seen,
} from "./object-rights.ts";
import type { Peers } from "./peers.ts";
import { type Source, UfsReads, type UfsReadsOptions } from "./ufs-reads.ts";
import type { Priority } from "../../lib/ufs-rate-limits.ts";

export interface BlockLoaderOptions extends UfsReadsOptions {
  readonly blockStore: BlockStore;
  /** Without peers, this worker owns every stripe. */
  readonly peers?: Pick<Peers, "refresh" | "owns" | "isLikelyRelay" | "read">;
  readonly throttles?: { isLimited(mount: MountId): boolean };
  readonly logger: Logger;
}

/** How long a short-circuit reader waits for the disk. It then gets the pages from memory. */
const storeWaitMs = 3000;
/** Memory for fetches in flight. */
const maxBytes = { own: 512 * 1024 ** 2, forwarded: 256 * 1024 ** 2 };

type Range = Pick<BlockRead, "offset" | "length">;
type Block = Pick<BlockRead, "blockFile" | "blockIndex" | "blockLength">;
/** Reads a range of a block from other workers. The stream may end early. */
export type Others = (range: Range, signal: AbortSignal) => AsyncIterable<Uint8Array>;

interface Miss extends Pick<BlockRead, "holders" | "isRedirected"> {
  readonly reason: Exclude<MissReason, "secondCopy">;
  /** Nobody waits for the bytes yet, so other fetches go first. Default: a load under a rate limit. */
  readonly isBackground?: boolean | undefined;
  /** The read will ask again, so admission treats this miss as a prefetch. */
  readonly isAhead?: boolean | undefined;
  /** Replaces the choice of `Peers`. */
  readonly others?: Others | undefined;
  /** The reader is on this machine, so it has not asked the stripe's owner. */
  readonly mayForward?: boolean | undefined;
  readonly signal: AbortSignal;
  /** The reader takes the bytes from the fetch, not from the disk. */
  readonly isStreamed?: boolean;
}

export class BlockLoader {
  readonly rights: ObjectRights;
  readonly #options: BlockLoaderOptions;
  readonly #fetches = new FetchTable();
  readonly #running = new Set<Promise<unknown>>();
  /** The worker on this host that has taken over the stripes of each object. */
  readonly #joinedAt = lru<string, WorkerId>(65_536);
  /** Refused misses of short-circuit readers, who then stream them. That is no second use. */
  readonly #refused = lru<string, true>(4096);
  readonly #isLimited = (mount: MountId) => this.#options.throttles?.isLimited(mount) === true;
  readonly #queue = new FetchQueue(maxBytes.own, this.#isLimited);
  readonly #forwardQueues = {
    1: new FetchQueue(maxBytes.forwarded, this.#isLimited),
    2: new FetchQueue(maxBytes.forwarded, this.#isLimited),
  };
  readonly #hinted = new HintedRanges();
  readonly #ufs: UfsReads;
  readonly #closing = new AbortController();

  constructor(options: BlockLoaderOptions) {
    this.#options = options;
    this.rights = new ObjectRights(options.mounts);
    this.#ufs = new UfsReads(options, options.blockStore.blockSizeBytes);
    setMaxListeners(0, this.#closing.signal);
  }

  /** Total bytes that this worker has read from any UFS since it started. */
  get storeBytes(): number {
    return this.#ufs.bytes;
  }

  get earlyReads(): UfsReads["early"] {
    return this.#ufs.early;
  }

  get byMount(): UfsReads["byMount"] {
    return this.#ufs.byMount;
  }

  /** Bytes read from a UFS because of cache misses, which excludes preloading. */
  get missBytes(): number {
    return this.#ufs.missBytes;
  }

  /**
   * Reads a range of a block. `staged` looks for a source if the request has none.
   * @throws WeirError UFS errors; `Stale` if the object changed; without a source, `NotFound` or the
   *   error of the local replica
   */
  async *read<S extends Sent = never>(
    request: BlockRead,
    signal: AbortSignal,
    options: Pick<Miss, "mayForward"> & {
      demand?: Demand<S> | undefined;
      staged?: () => Promise<UfsSource | undefined>;
    } = {},
  ): AsyncIterable<Uint8Array | S> {
    const { blockStore, peers } = this.#options;
    const { ufs, holders, purpose, isRedirected } = request;
    const { mayForward } = options;
    const miss: Miss = {
      reason: "read",
      signal,
      isStreamed: true,
      holders,
      mayForward,
      isRedirected,
    };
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
        if (!blockStore.isScanned || blockStore.carryOvers.isFilling(request.blockFile))
          await this.#lookUp(request, at);
      } catch (error) {
        [failure, failedAt] = [error as Error, at];
      }
      if (ufs !== undefined && this.#needsPeers(request, at, stop)) await peers!.refresh();
      if (isCaching && at >= triedUpTo && failedAt !== at) {
        this.#start(request, { from: at, to: stop }, ufs, miss);
        triedUpTo = stop;
      }
      const cached = failedAt === at ? undefined : blockStore.stripes.find(request, at, end);
      const fetch = this.#fetchAt(request, at);
      const mayWait = ufs !== undefined && (fetch?.hops ?? 0) <= maxHopsOf(miss);
      let pieces: AsyncIterable<Uint8Array | S>;
      if (cached !== undefined) {
        const range = { offset: cached.offset, length: cached.end - at };
        pieces = blockStore.read(cached.blockFile.id, cached.index, range, options.demand);
        if (request.promote === true) blockStore.promoteSoon(cached.blockFile);
        if (ufs !== undefined) this.#claim(cached.blockFile, request, at);
        if (purpose === "handover")
          this.#handOver(cached.blockFile, { ...request, offset: at, length: range.length });
      } else if (fetch !== undefined && (mayWait || fetch.isPastPeers)) {
        if (ufs !== undefined) this.#promote(fetch, request, ufs);
        pieces = follow(fetch, { from: at, to: Math.min(end, fetch.to) }, signal, options.demand);
        void this.#noteRead(request, fetch);
      } else {
        // A source that the reader did not know of is not cached: its block length may be outdated.
        source ??= await options.staged?.();
        if (source === undefined) throw failure ?? notHere(request.blockFile, request.blockIndex);
        const to =
          failedAt === at || fetch !== undefined ? stop : this.#missingUpTo(request, at, stop);
        const hops = this.#hopsFor(request, at, miss);
        const others = ufs && this.#othersFor(request, ufs, miss, { cache: request.cache, hops });
        pieces = this.#uncached(
          request,
          { offset: at, length: to - at },
          { source, others, signal },
        );
      }
      if (cached === undefined) this.#excuse(signal, source);
      try {
        let askedMs = performance.now();
        for await (const piece of pieces) {
          if (cached === undefined) noteUfsWait(signal, askedMs);
          signal.throwIfAborted();
          at += piece.length;
          yield piece;
          askedMs = performance.now();
        }
      } catch (error) {
        signal.throwIfAborted();
        if (cached === undefined) throw error;
        // A corrupt page has been dropped, or its stripe joined. Look again, but once for each read.
        const isGone = blockStore.stripes.find(request, at, end)?.blockFile !== cached.blockFile;
        if (failure === undefined && isGone) triedUpTo = 0;
        else failedAt = at;
        failure = error as Error;
      }
    }
  }

  /**
   * Caches a range of a block, reading from other workers first and the remainder from the UFS.
   * @throws WeirError `NoSpace` if the range is not admitted or does not fit; UFS and disk errors
   */
  async hold(block: Block & Range, source: Source, miss: Miss): Promise<void> {
    const { reason, signal } = miss;
    const counted = { isPreload: reason !== "read", ...source };
    const end = block.offset + block.length;
    const fetches: Fetch[] = [];
    this.#excuse(signal, source);
    for (let from = block.offset; from < end;) {
      const to = Math.min(end, from - (from % stripeBytes) + stripeBytes);
      await this.#lookUp(block, from);
      const { blockStore, peers } = this.#options;
      if (this.#needsPeers(block, from, to)) await peers!.refresh();
      if (reason !== "read") this.#fetches.release(this.#stripeKey(block, from));
      const known = blockStore.stripes.find(block, from, from + 1)?.blockFile;
      if (known !== undefined && reason === "load") markSecondCopy(known, false);
      else if (known !== undefined) this.#claim(known, block, from);
      const started = this.#start(block, { from, to }, counted, miss);
      if (started === undefined) throw noSpace(block);
      fetches.push(...started);
      from = to;
    }
    for (const fetch of fetches) {
      const fetched = fetch.until(() => fetch.state !== "running", signal);
      await waitForUfs(signal, fetched);
      const stored = fetch.until(() => fetch.state === "over", signal);
      await (reason === "read" ? waitAtMost(storeWaitMs, stored) : stored);
      if (fetch.refusal !== undefined) throw fetch.refusal;
    }
  }

  /**
   * Fetches a range within one stripe for a read that follows soon: into free space of the tiers,
   * else into memory, and else in place of cached data if admission allows that.
   * @throws WeirError as `hold`
   */
  async hint(range: BlockRead, ufs: UfsSource, signal: AbortSignal): Promise<void> {
    const { blockStore, peers } = this.#options;
    const { blockFile, offset, length, cache, holders } = range;
    const [key, end] = [this.#stripeKey(range, offset), offset + length];
    await Promise.all([this.#lookUp(range, offset), peers?.refresh()]);
    if (this.#hinted.has(key) || this.#fetchAt(range, offset) !== undefined) return;
    if (blockStore.stripes.find(range, offset, end)?.end === end) return;
    this.#excuse(signal, ufs);
    // The read will not count as a miss, so this does.
    const source = { ...ufs, isPreload: false };
    const miss: Miss = { reason: "prefetch", isBackground: true, holders, signal };
    const store = () => this.hold(range, source, miss).then(() => true);
    const hasRoom = cache && blockStore.uses.hasRoomFor(length);
    if (hasRoom && (await store().catch(undefinedOn("NoSpace")))) return;
    const request = { mountId: ufs.mountId, inode: blockFile.inode, length, isBackground: true };
    const others = this.#othersFor(range, ufs, miss, { hops: 0 });
    const isKept = await this.#hinted.add(key, range, {
      enqueue: (work) => this.#queue.run(request, work),
      fetch: async (isAwaited) => {
        const priority = (): Priority => (isAwaited() ? "demand" : "load");
        const chunks: Uint8Array[] = [];
        const from = {
          source: { ...source, priority },
          others,
          signal: this.#closing.signal,
          isHint: true,
        };
        for await (const chunk of this.#uncached(range, { offset, length }, from))
          chunks.push(chunk);
        return Buffer.concat(chunks);
      },
    });
    if (!isKept && !(cache && (await store()))) throw noSpace(range);
  }

  /** Reads a range within one stripe from the cache of another worker. May end early. */
  async *probe(worker: WorkerId, range: Block & Range, signal: AbortSignal) {
    const { peers } = this.#options;
    await peers?.refresh();
    yield* peers?.read({ ...range, holders: [worker], isHandover: false }, signal) ?? [];
  }

  /** Makes later misses of an object ask `worker` first, as if it were a last holder. */
  noteHolder(blockFile: Block["blockFile"], worker: WorkerId): void {
    this.#joinedAt.set(blockFileName(blockFile), worker);
  }

  /** Runs work on the cache that `close` aborts and waits for. */
  async inBackground<T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    this.#closing.signal.throwIfAborted();
    const working = work(this.#closing.signal);
    const ended = working.catch(() => undefined);
    this.#running.add(ended);
    return await working.finally(() => this.#running.delete(ended));
  }

  async close(): Promise<void> {
    this.#hinted.clear();
    this.#closing.abort(new WeirError("Unavailable", "The worker is stopping"));
    this.#ufs.early.close();
    await this.settle();
    this.#fetches.close();
  }

  /** Waits until the fetches in flight have ended and their pages are stored. */
  async settle(): Promise<void> {
    await Promise.all(this.#running);
  }

  /** Keeps a miss from timing out under a rate limit. Another worker would only fetch it again. */
  #excuse(request: AbortSignal, source: UfsSource | undefined): void {
    if (source !== undefined && this.#isLimited(source.mountId)) noteRateLimit(request);
  }

  /** Makes the startup scan and carry-overs provide the files that may have byte `offset` of a block. */
  async #lookUp(block: Block, offset: number): Promise<void> {
    const { blockStore } = this.#options;
    const id = blockStore.stripes.idOf(block, offset);
    await blockStore.carryOvers.fill(block.blockFile, id.stripe!);
    await blockStore.lookUp(block.blockFile);
    await blockStore.lookUp(id);
  }

  /** Returns whether it matters who owns a range, as it does not for a hit of a sole copy. */
  #needsPeers(block: Block, from: number, to: number): boolean {
    const { blockStore, peers } = this.#options;
    const cached = peers && blockStore.stripes.find(block, from, to);
    return peers !== undefined && (cached?.end !== to || cached.blockFile.isSecondCopy);
  }

  #owns({ blockFile, blockIndex }: Block, offset: number): boolean {
    return this.#options.peers?.owns({ blockFile, blockIndex, offset }) ?? true;
  }

  /** Makes a second copy a sole copy, if this worker has since become its owner. */
  #claim(stored: BlockFile, block: Block, offset: number): void {
    if (stored.isSecondCopy && this.#owns(block, offset)) markSecondCopy(stored, false);
  }

  /** Notes that an owner copies a range. A worker in another zone may be an owner as well. */
  #handOver(stored: BlockFile, range: Block & Range): void {
    const { blockStore, peers } = this.#options;
    void peers?.refresh().then(() => {
      if (this.#owns(range, range.offset) || blockStore.space.isPinned(stored)) return;
      noteHandover(stored, range.length);
    });
  }

  /** Decides how far a miss is forwarded. Redirected reads must be able to join a relay's fetch. */
  #hopsFor(block: Block, offset: number, miss: Miss): Hops {
    const hops = maxHopsOf(miss);
    if (hops === 0 || this.#owns(block, offset)) return 0;
    return this.#options.peers!.isLikelyRelay({ ...block, offset, holders: miss.holders })
      ? 1
      : hops;
  }

  /** `isKept` means that this worker stores the bytes, and `cache` that the stripe's owner may. */
  #othersFor(
    block: Block,
    source: UfsSource,
    miss: Miss,
    { cache = true, isKept = false, hops }: { cache?: boolean; isKept?: boolean; hops: Hops },
  ) {
    const { peers } = this.#options;
    if (miss.others !== undefined || peers === undefined) return miss.others;
    const { blockFile, blockIndex, blockLength } = block;
    const { mountId, path, fingerprint, blockOffset } = source;
    const forward = { ufs: { mountId, path, fingerprint, blockOffset }, cache };
    const joinedAt = this.#joinedAt.get(blockFileName(blockFile));
    const holders = joinedAt === undefined ? miss.holders : [joinedAt, ...(miss.holders ?? [])];
    return ({ offset, length }: Range, signal: AbortSignal) => {
      const isOwner = this.#owns(block, offset);
      const isHandover = isOwner && isKept;
      const read = { blockFile, blockIndex, blockLength, holders, offset, length, isHandover };
      const isForwarded = hops > 0 && !isOwner;
      return peers.read(
        isForwarded ? { forward, mayBeRedirected: hops === 2, ...read } : read,
        signal,
      );
    };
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

  #stripeKey(block: Block, offset: number): string {
    return blockFileName(this.#options.blockStore.stripes.idOf(block, offset));
  }

  #fetchAt(block: Block, offset: number): Fetch | undefined {
    if (this.#fetches.isEmpty) return undefined;
    return this.#fetches.at(this.#stripeKey(block, offset), offset);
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
    const end = Math.min(block.blockLength, Math.ceil(range.to / pageBytes) * pageBytes);
    const joined: Fetch[] = [];
    const missing: Fetch[] = [];
    for (let at = range.from - (range.from % pageBytes); at < range.to;) {
      const cachedTo = blockStore.stripes.find(block, at, end)?.end ?? at;
      if (cachedTo >= range.to) break;
      if (cachedTo >= at + pageBytes) at = cachedTo - (cachedTo % pageBytes);
      else {
        const known = this.#fetchAt(block, at);
        const fetch = known ?? new Fetch(at, this.#missingUpTo(block, at, end));
        (known === undefined ? missing : joined).push(fetch);
        fetch.join(miss.signal);
        at = Math.ceil(fetch.to / pageBytes) * pageBytes;
      }
    }
    if (miss.reason === "load") for (const fetch of joined) fetch.reason = "load";
    const isBackground =
      miss.isBackground ?? (miss.reason === "load" && this.#isLimited(source.mountId));
    if (!isBackground) for (const fetch of joined) this.#promote(fetch, block, source);
    if (missing.length === 0) return joined;
    const isSecondCopy = miss.reason !== "load" && !this.#owns(block, range.from);
    const reason = isSecondCopy ? "secondCopy" : miss.isAhead ? "prefetch" : miss.reason;
    const isAdmitted = this.#admits(block, missing, reason, miss);
    const isHot = isSecondCopy && miss.isRedirected === true;
    // Readers of a hot stripe or a small block share one request even if it is not stored.
    if (!isAdmitted && !isHot && !(miss.isStreamed === true && block.blockLength <= pageBytes))
      return undefined;
    // The decision to forward must match the queue, even if the owner changes meanwhile.
    const hops = isSecondCopy ? this.#hopsFor(block, range.from, miss) : 0;
    const others = this.#othersFor(block, source, miss, { isKept: isAdmitted, hops });
    for (const fetch of missing) {
      if (isAdmitted) fetch.reason = reason;
      fetch.hops = hops;
      fetch.isHot = isHot;
      fetch.isBackground = isBackground;
      const running = this.#run(fetch, block, source, others);
      this.#running.add(running);
      void running.then(() => this.#running.delete(running));
    }
    return [...joined, ...missing];
  }

  #promote(fetch: Fetch, { blockFile }: Block, { mountId }: UfsSource): void {
    if (fetch.isBackground) this.#queue.promote(mountId, blockFile.inode);
    fetch.isBackground = false;
  }

  #admits(
    block: Block,
    missing: readonly Fetch[],
    reason: MissReason,
    { isStreamed }: Miss,
  ): boolean {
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
  #fits({ blockFile }: Block, bytes: number, reason: MissReason): boolean {
    const { stripes, tiers, dirtyBytes, space } = this.#options.blockStore;
    const isEvictable = reason === "load" && !space.pinned.has(blockFile.inode);
    const keptBytes =
      dirtyBytes + space.pinnedBytes + (isEvictable ? stripes.bytesOf(blockFile) : 0);
    return keptBytes + bytes <= tiers.reduce((sum, tier) => sum + tier.limitBytes, 0);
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
    this.#fetches.add(key, fetch);
    const length = fetch.to - fetch.from;
    const queue = fetch.hops === 0 ? this.#queue : this.#forwardQueues[fetch.hops];
    const { isBackground } = fetch;
    const request = { mountId: source.mountId, inode: blockFile.inode, length, isBackground };
    await queue.run(request, async () => {
      try {
        if (!fetch.isAbandoned) {
          await this.#fill(fetch, block, source, others);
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
      if (fetch.isHot && fetch.refusal !== undefined) this.#fetches.retain(key, fetch);
      else this.#fetches.remove(key, fetch);
      fetch.state = "over";
      fetch.wake();
    });
  }

  async #fill(fetch: Fetch, block: Block, source: Source, others?: Others): Promise<void> {
    const { signal } = this.#closing;
    signal.throwIfAborted();
    const range = { offset: fetch.from, length: fetch.to - fetch.from };
    const onUfs = () => (fetch.isPastPeers = true);
    const priority = (): Priority => (fetch.isBackground || fetch.isAbandoned ? "load" : "demand");
    const from = { source: { priority, ...source }, others, signal, onUfs };
    for await (const chunk of this.#uncached(block, range, from)) fetch.add(chunk);
  }

  /** Reads a range from a hint, or from other workers as far as they have it and then the UFS. */
  async *#uncached(
    block: Block,
    range: Range,
    from: {
      source: Source;
      others: Others | undefined;
      signal: AbortSignal;
      onUfs?: () => void;
      isHint?: boolean;
    },
  ): AsyncIterable<Uint8Array> {
    const { source, others, signal } = from;
    const { inode } = block.blockFile;
    const hint = !from.isHint && this.#hinted.take(this.#stripeKey(block, range.offset), range);
    const hinted = hint && (await hint);
    if (hinted) {
      yield hinted;
      return;
    }
    const isObject = isDataSetId(inode) && source.mountId !== rootMountId;
    const copy = isObject ? plainCopyOf({ ...block, fingerprint: source.fingerprint }) : undefined;
    const plain = copy && { mountId: source.mountId, path: source.path, ...copy };
    const converted = plain && (await this.#fromPlainCopy(block, range, plain, signal));
    if (converted) {
      yield converted;
      return;
    }
    let got = 0;
    try {
      for await (const chunk of others?.(range, signal) ?? []) {
        got += chunk.length;
        yield chunk;
      }
    } catch (err) {
      signal.throwIfAborted();
      this.#options.logger.debug({ err, inode }, "replica read failed; the UFS supplies the rest");
    }
    from.onUfs?.();
    const offset = source.blockOffset + range.offset + got;
    const isLast = isObject && block.blockLength < this.#options.blockStore.blockSizeBytes;
    const size = isLast ? source.blockOffset + block.blockLength : undefined;
    const rest = { offset, length: range.length - got, size };
    if (!isObject) {
      yield* this.#ufs.read(inode, source, rest, signal);
      return;
    }
    let seen: Seen | undefined;
    const object = plain ?? { ...source, blockFile: block.blockFile };
    const [{ blockFile }, fingerprint] = [object, await this.rights.fingerprintOf(object)];
    const onAttributes = (attributes: Seen) => this.rights.note(blockFile, (seen = attributes));
    const chunks = this.#ufs.read(inode, { ...source, fingerprint, onAttributes }, rest, signal);
    const refused: Uint8Array[] = [];
    for await (const chunk of chunks) {
      const isOpen = !plain || isPublic((seen ??= await this.rights.find(plain, signal)));
      if (isOpen && refused.length === 0) yield chunk;
      else refused.push(chunk);
    }
    if (refused.length === 0) return;
    // If the reader has the right, it asks for the plain copy next, and needs no second download.
    const kept = { offset: range.offset + got, length: rest.length };
    await this.#hinted.add(this.#stripeKey({ ...block, blockFile }, range.offset), kept, {
      enqueue: (work) => work(),
      fetch: () => Promise.resolve(Buffer.concat(refused)),
    });
    throw new NotPublic();
  }

  /**
   * Returns a range of a public copy, if it was cached while its data set was private.
   * @throws NotPublic, also for an object that is known to be private
   */
  async #fromPlainCopy(block: Block, range: Range, plain: PlainObject, signal: AbortSignal) {
    const { blockStore } = this.#options;
    requirePublic(this.rights.known(plain));
    const [own, end] = [{ ...block, blockFile: plain.blockFile }, range.offset + range.length];
    if (!blockStore.isScanned) await this.#lookUp(own, range.offset).catch(() => undefined);
    const cached = blockStore.stripes.find(own, range.offset, end);
    if (cached?.end !== end) return undefined;
    requirePublic(await this.rights.find(plain, signal));
    const { blockFile, index, offset } = cached;
    const read = async () =>
      buffer(blockStore.read(blockFile.id, index, { offset, length: range.length }));
    const bytes = await read().catch(() => undefined);
    if (bytes?.length !== range.length) return undefined;
    if (blockFile.bytes <= range.length) blockStore.dropClean(blockFile);
    return bytes;
  }

  async #store(fetch: Fetch, block: Block): Promise<void> {
    const { blockStore } = this.#options;
    const { chunks, reason, from, to } = fetch;
    if (reason === undefined || !this.#fits(block, to - from, reason)) throw noSpace(block);
    const isSecondCopy = reason === "secondCopy";
    if (!this.#isObject(block, fetch))
      return blockStore.stripes.put({ ...block, isSecondCopy }, from, chunks);
    const bytes = chunks.length === 1 ? chunks[0]! : Buffer.concat(chunks);
    if (await blockStore.put(block.blockFile, bytes, { loaded: true, isSecondCopy })) return;
    const operation = `Cannot cache "${blockFileName(block.blockFile)}"`;
    throw new WeirError("Unavailable", `${operation}: the write to the tier failed`);
  }
}

function maxHopsOf({ mayForward, isRedirected }: Miss): Hops {
  return mayForward === true ? 2 : isRedirected === true ? 1 : 0;
}

function noSpace({ blockFile, blockIndex }: Block): WeirError {
  const operation = `Cannot cache block ${blockIndex} of "${blockFileName(blockFile)}"`;
  return new WeirError("NoSpace", `${operation}: the tiers have no space for it`);
}
