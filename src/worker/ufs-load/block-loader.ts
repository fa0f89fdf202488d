/**
 * Reads blocks through the cache. A miss fetches the requested range, rounded out to pages:
 * read-ahead is the reader's job.
 *
 * Invariants
 * 1. A disk that is full, failing or hung never fails a read of data that is in the UFS.
 * 2. A worker's read, which names no UFS object, never waits for a fetch that is queued or reading
 *    from other workers. Two workers that miss the same page would wait for each other. Only a `follow`
 *    waits for the second kind, in the order that the owner has given (read/chains.ts).
 * 3. For the same reason, a forward never waits for a forwarded fetch, and those have their own lane
 *    in the queue. Two workers may each take the other for the owner.
 */
import { setMaxListeners } from "node:events";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import {
  blockFileName,
  type BlockRead,
  type Demand,
  type Sent,
  type UfsSource,
} from "../../blocks/types.ts";
import { raced } from "../../lib/abort.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import type { MountId } from "../../lib/ids.ts";
import type { Priority } from "../../lib/ufs-rate-limits.ts";
import { noteRateLimit } from "../../lib/waits.ts";
import { markSecondCopy, noteHandover } from "../block-files/second-copies.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import { notHere } from "../storage/block-reads.ts";
import type { Fetch } from "./fetch.ts";
import { Fetcher } from "./fetcher.ts";
import { bypass, follow } from "./follow.ts";
import {
  type Block,
  isForwardable,
  isUnawaitedLoad,
  lookUp,
  type Miss,
  noSpace,
  type Range,
  type Receiver,
  stripeKey,
} from "./miss.ts";
import type { ObjectRights } from "./object-rights.ts";
import { Origins, type OriginsOptions } from "./origins.ts";
import { Overflow } from "./overflow.ts";
import type { Source, UfsReads } from "./ufs-reads.ts";
import { UfsTime } from "./ufs-time.ts";

export interface BlockLoaderOptions extends OriginsOptions {
  readonly throttles?: { isLimited(mount: MountId): boolean };
}

/** How long a short-circuit reader waits for the disk. It then gets the pages from memory. */
const storeWaitMs = 3000;

export class BlockLoader {
  readonly rights: ObjectRights;
  readonly overflow: Overflow;
  readonly #options: BlockLoaderOptions;
  readonly #origins: Origins;
  readonly #fetcher: Fetcher;
  readonly #running = new Set<Promise<unknown>>();
  readonly #isLimited = (mount: MountId) => this.#options.throttles?.isLimited(mount) === true;
  readonly #closing = new AbortController();

  constructor(options: BlockLoaderOptions) {
    this.#options = options;
    this.#origins = new Origins(options);
    this.rights = this.#origins.rights;
    this.overflow = new Overflow(options.blockStore, options.peers);
    this.#fetcher = new Fetcher({
      ...options,
      origins: this.#origins,
      isLimited: this.#isLimited,
      signal: this.#closing.signal,
      onStart: (running) => {
        this.#running.add(running);
        void running.then(() => this.#running.delete(running));
      },
    });
    setMaxListeners(0, this.#closing.signal);
  }

  /** Total bytes that this worker has read from any UFS since it started. */
  get storeBytes(): number {
    return this.#origins.ufs.bytes;
  }

  get earlyReads(): UfsReads["early"] {
    return this.#origins.ufs.early;
  }

  get byMount(): UfsReads["byMount"] {
    return this.#origins.ufs.byMount;
  }

  get byFile(): UfsReads["byFile"] {
    return this.#origins.ufs.byFile;
  }

  /** Bytes read from a UFS because of cache misses, which excludes preloading. */
  get missBytes(): number {
    return this.#origins.ufs.missBytes;
  }

  /** See `Fetcher.isArriving`. */
  isArriving(range: Block & Range): boolean {
    return this.#fetcher.isArriving(range);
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
    let miss: Miss = {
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
          await lookUp(this.#options.blockStore, request, at);
      } catch (error) {
        [failure, failedAt] = [error as Error, at];
      }
      const needsPeers = ufs !== undefined && this.#needsPeers(request, at, stop);
      if (needsPeers) await peers!.refresh();
      if (isCaching && at >= triedUpTo && failedAt !== at) {
        const neighbor = needsPeers ? await this.#offer(request, at, stop, signal) : undefined;
        if (neighbor === undefined) this.#fetcher.start(request, { from: at, to: stop }, ufs, miss);
        else miss = { ...miss, holders: [neighbor] };
        triedUpTo = stop;
      }
      const cached = failedAt === at ? undefined : blockStore.stripes.find(request, at, end);
      const fetch = this.#fetcher.fetchAt(request, at);
      const mayWait =
        ufs === undefined
          ? purpose === "follow" && fetch?.isStarted === true
          : fetch?.isForwarded !== true || isForwardable(miss);
      let pieces: AsyncIterable<Uint8Array | S>;
      if (cached !== undefined) {
        const range = { offset: cached.offset, length: cached.end - at };
        pieces = blockStore.read(cached.blockFile.id, cached.index, range, options.demand);
        if (request.promote === true) blockStore.promoteSoon(cached.blockFile);
        if (ufs !== undefined) this.#claim(cached.blockFile, request, at);
        if (purpose === "handover")
          this.#handOver(cached.blockFile, { ...request, offset: at, length: range.length });
      } else if (fetch !== undefined && (mayWait || fetch.isPastPeers)) {
        if (ufs !== undefined) this.#fetcher.promote(fetch, request, ufs);
        pieces = follow(fetch, { from: at, to: Math.min(end, fetch.to) }, signal, options.demand);
        void this.#noteRead(request, fetch);
      } else {
        // A source that the reader did not know of is not cached: its block length may be outdated.
        source ??= await options.staged?.();
        if (source === undefined) throw failure ?? notHere(request.blockFile, request.blockIndex);
        const to =
          failedAt === at || fetch !== undefined
            ? stop
            : this.#fetcher.missingUpTo(request, at, stop);
        const forwardAs = this.#origins.forwards(request, at, miss) ? "forward" : undefined;
        const others =
          ufs && this.#origins.othersFor(request, ufs, miss, { cache: request.cache, forwardAs });
        const [range, from] = [
          { offset: at, length: to - at },
          { source, others, signal },
        ];
        const read = (receiver: Receiver) =>
          this.#fetcher.gate.stream(this.#origins.read(request, range, { ...from, ...receiver }));
        pieces = bypass(read, range.length, signal, options.demand);
      }
      if (cached === undefined) this.#excuse(signal, source);
      try {
        for await (const piece of pieces) {
          signal.throwIfAborted();
          at += piece.length;
          yield piece;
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
  async cacheRange(range: Block & Range, source: Source, miss: Miss): Promise<void> {
    const block = { ...range, ufs: source };
    const { reason, signal } = miss;
    const counted = { isPreload: reason !== "read", ...source };
    const end = block.offset + block.length;
    const fetches: Fetch[] = [];
    const isLoad = isUnawaitedLoad(counted, miss);
    this.#excuse(signal, source);
    for (let from = block.offset; from < end;) {
      const to = Math.min(end, from - (from % stripeBytes) + stripeBytes);
      await lookUp(this.#options.blockStore, block, from);
      const { blockStore, peers } = this.#options;
      if (this.#needsPeers(block, from, to)) await peers!.refresh();
      if (reason !== "load" && (await this.#offer(block, from, to, signal))) throw noSpace(block);
      if (reason !== "read")
        this.#fetcher.table.release(stripeKey(this.#options.blockStore, block, from));
      const known = blockStore.stripes.find(block, from, from + 1)?.blockFile;
      if (known !== undefined && reason === "load") markSecondCopy(known, false);
      else if (known !== undefined) this.#claim(known, block, from);
      if (isLoad && this.#awaitsSorting(block, from, to)) {
        noteRateLimit(signal);
        await raced(blockStore.space.shares.sorted(), signal);
      }
      const started = this.#fetcher.start(block, { from, to }, counted, miss);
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

  /**
   * Implements `keep: "load"` for a range within one stripe, here or on a neighbor.
   * @throws WeirError as `cacheRange`
   */
  async load(range: BlockRead, ufs: UfsSource, signal: AbortSignal): Promise<void> {
    const { stripes, uses } = this.#options.blockStore;
    const { offset, length, holders, loadId } = range;
    const find = () => stripes.find(range, offset, offset + length);
    const isOffer = range.offeredRoomBytes !== undefined;
    if (isOffer) {
      if (!this.#options.blockStore.isScanned)
        await lookUp(this.#options.blockStore, range, offset);
      // A fetch that was forwarded to the owner waits for the answer to this offer.
      // Any other has accepted the range already, and has taken the room for it.
      const fetch = this.#fetcher.fetchAt(range, offset);
      if (fetch?.isForwarded ?? !this.overflow.accepts(range)) throw noSpace(range);
    } else if (find()?.end !== offset + length) {
      await this.#options.peers?.refresh();
      if (await this.overflow.offer(range, signal)) return;
    }
    if (loadId !== undefined && !this.overflow.loads.claim(loadId, range)) {
      if (await this.overflow.offer(range, signal)) return;
      const operation = `Cannot load "${blockFileName(range.blockFile)}"`;
      throw new WeirError("NoSpace", `${operation}: it would evict other files of its list`);
    }
    // Otherwise the next files of the list could evict what is already cached of this one.
    const cached = find()?.blockFile;
    if (cached !== undefined) uses.reloaded(cached);
    const source = { ...ufs, isPreload: !isOffer || loadId !== undefined };
    await this.cacheRange(range, source, { reason: "load", holders, signal });
  }

  /**
   * Fetches a range within one stripe for a read that follows soon: into free space of the tiers,
   * else into memory, and else in place of cached data if admission allows that.
   * @throws WeirError as `cacheRange`
   */
  async hint(range: BlockRead, ufs: UfsSource, signal: AbortSignal): Promise<void> {
    const { blockStore, peers } = this.#options;
    const { blockFile, offset, length, cache, holders } = range;
    const [key, end] = [stripeKey(this.#options.blockStore, range, offset), offset + length];
    await Promise.all([lookUp(this.#options.blockStore, range, offset), peers?.refresh()]);
    if (this.#origins.hinted.has(key)) return;
    // A page fault causes several reads. The first sends a split hint, and the second overtakes that and
    // fetches its first pages. The rest is still wanted, but memory would get those pages a second time.
    const isSplit = range.requestPages !== undefined && this.#hasRoomFor(range, ufs);
    if (!isSplit && this.#fetcher.fetchAt(range, offset) !== undefined) return;
    if (blockStore.stripes.find(range, offset, end)?.end === end) return;
    this.#excuse(signal, ufs);
    if (cache && (await this.#offer(range, offset, end, signal))) return;
    // The read will not count as a miss, so this does.
    const source = { ...ufs, isPreload: false };
    const miss: Miss = { reason: "prefetch", isBackground: true, holders, signal };
    const parts = partsOf(range);
    const store = () =>
      Promise.all(parts.map((part) => this.cacheRange(part, source, miss))).then(() => true);
    const hasRoom = this.#hasRoomFor(range, ufs);
    // If one part is refused, the others go on. Memory would get them a second time.
    if (hasRoom && parts.length > 1) {
      await store();
      return;
    }
    if (hasRoom && (await store().catch(undefinedOn("NoSpace")))) return;
    const request = {
      mountId: ufs.mountId,
      isForwarded: false,
      inode: blockFile.inode,
      length,
      isBackground: true,
    } as const;
    const others = this.#origins.othersFor(range, ufs, miss);
    const ufsTime = new UfsTime();
    const noteWait = ufsTime.observe(signal);
    const { gate, queue } = this.#fetcher;
    const isKept = await this.#origins.hinted.add(key, range, {
      ufsTime,
      enqueue: (work) => gate.read(() => queue.run(request, ufsTime, work)),
      fetch: async (isAwaited) => {
        const priority = (): Priority => (isAwaited() ? "demand" : "load");
        const from = {
          source: { ...source, priority },
          others,
          signal: this.#closing.signal,
          isHint: true,
          ufsTime,
        };
        const read = (part: Range) => Array.fromAsync(this.#origins.read(range, part, from));
        return Buffer.concat((await Promise.all(parts.map(read))).flat());
      },
    });
    noteWait();
    if (!isKept && !(cache && (await store()))) throw noSpace(range);
  }

  async close(): Promise<void> {
    this.#origins.hinted.clear();
    this.#closing.abort(new WeirError("Unavailable", "The worker is stopping"));
    this.#origins.ufs.early.close();
    await this.settle();
    this.#fetcher.table.close();
  }

  /** Waits until the fetches in flight have ended and their pages are stored. */
  async settle(): Promise<void> {
    await Promise.all(this.#running);
  }

  /** Returns whether a hint would be cached without evicting anything, in its share too. */
  #hasRoomFor({ blockFile: { inode }, length, cache }: BlockRead, ufs: UfsSource): boolean {
    const { uses, space } = this.#options.blockStore;
    if (!cache || !uses.hasRoomFor(length)) return false;
    space.shares.fetching(inode, ufs);
    return space.shares.hasRoomFor(inode, length);
  }

  /** After a restart, a load on a full worker could evict nothing but its own first files. */
  #awaitsSorting(block: Block, from: number, to: number): boolean {
    const { space, uses, stripes } = this.#options.blockStore;
    if (!space.shares.isSorting || uses.hasRoomFor(to - from)) return false;
    return stripes.find(block, from, to)?.end !== to;
  }

  /** Keeps a miss from timing out under a rate limit. Another worker would only fetch it again. */
  #excuse(request: AbortSignal, source: UfsSource | undefined): void {
    if (source !== undefined && this.#isLimited(source.mountId)) noteRateLimit(request);
  }

  /** Offers the neighbors what follows the cached start of a range, unless a fetch has begun it. */
  async #offer(block: Block, from: number, to: number, signal: AbortSignal) {
    const offset = this.#options.blockStore.stripes.find(block, from, to)?.end ?? from;
    if (offset === to || this.#fetcher.fetchAt(block, offset) !== undefined) return undefined;
    // An offer has a worker's rights, so it takes over no other field of a user's request.
    const { blockFile, blockIndex, blockLength, ufs } = block;
    const range = { blockFile, blockIndex, blockLength, ufs, offset, length: to - offset };
    return await this.overflow.offer({ ...range, cache: true }, signal);
  }

  /** Returns whether it matters who owns a range, as it does not for a hit of a sole copy. */
  #needsPeers(block: Block, from: number, to: number): boolean {
    const { blockStore, peers } = this.#options;
    const cached = peers && blockStore.stripes.find(block, from, to);
    return peers !== undefined && (cached?.end !== to || cached.blockFile.isSecondCopy);
  }

  /** Makes a second copy a sole copy, if this worker has since become its owner. */
  #claim(stored: BlockFile, block: Block, offset: number): void {
    if (stored.isSecondCopy && this.#origins.owns(block, offset)) markSecondCopy(stored, false);
  }

  /** Notes that an owner copies a range. A worker in another zone may be an owner as well. */
  #handOver(stored: BlockFile, range: Block & Range): void {
    const { blockStore, peers } = this.#options;
    void peers?.refresh().then(() => {
      if (this.#origins.owns(range, range.offset) || blockStore.space.isPinned(stored)) return;
      noteHandover(stored, range.length);
    });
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
}

/** Divides a hint into the ranges that are fetched concurrently. */
function partsOf(hint: BlockRead): BlockRead[] {
  const { offset, length, requestPages = 0 } = hint;
  if (requestPages === 0) return [hint];
  const [parts, partBytes, end] = [[] as BlockRead[], requestPages * pageBytes, offset + length];
  for (let at = offset - (offset % pageBytes); at < end; at += partBytes) {
    const from = Math.max(at, offset);
    parts.push({ ...hint, offset: from, length: Math.min(at + partBytes, end) - from });
  }
  return parts;
}
