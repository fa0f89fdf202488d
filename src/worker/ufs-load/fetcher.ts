/**
 * Starts fetches for missing pages, if admission allows it, and stores their bytes.
 *
 * Invariants
 * 1. A page is part of at most one fetch, which all its readers share. A fetch covers adjacent
 *    missing pages of one stripe.
 * 2. Bytes can be served as they arrive, because a UFS read fails rather than return another version
 *    of the object. They are stored only after the read has ended without an error.
 */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { blockFileName, type UfsSource } from "../../blocks/types.ts";
import { systemClock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { MountId } from "../../lib/ids.ts";
import type { Priority } from "../../lib/ufs-rate-limits.ts";
import type { MissReason } from "../storage/cache-uses.ts";
import { Fetch } from "./fetch.ts";
import { FetchQueue } from "./fetch-queue.ts";
import { FetchTable } from "./fetch-table.ts";
import { LoadGate } from "./load-gate.ts";
import { readMemory } from "./memory.ts";
import {
  type Block,
  isUnawaitedLoad,
  type Miss,
  noSpace,
  type Others,
  type Range,
  stripeKey,
} from "./miss.ts";
import type { Origins, OriginsOptions } from "./origins.ts";
import type { Source } from "./ufs-reads.ts";

interface FetcherOptions extends Pick<OriginsOptions, "blockStore" | "logger"> {
  readonly origins: Origins;
  readonly isLimited: (mount: MountId) => boolean;
  /** Ends all fetches. */
  readonly signal: AbortSignal;
  /** Receives each fetch that starts, as a promise that never rejects. */
  readonly onStart: (running: Promise<void>) => void;
}

const stalledAfterMs = 3000;

export class Fetcher {
  readonly table = new FetchTable();
  readonly queue: FetchQueue;
  readonly gate = new LoadGate(readMemory("fetches"), systemClock);
  readonly #options: FetcherOptions;
  /** Refused misses of short-circuit readers, who then stream them. That is no second use. */
  readonly #refused = lru<string, true>(4096);
  readonly #arrivedAtMs = lru<MountId, number>(1024);

  constructor(options: FetcherOptions) {
    this.#options = options;
    this.queue = new FetchQueue(readMemory("fetches"), options.isLimited);
  }

  /** Returns whether a range waits for a fetch, while the fetches of its mount make progress. */
  isArriving(range: Block & Range): boolean {
    const { ufs, offset, length } = range;
    const arrivedAtMs = (ufs && this.#arrivedAtMs.get(ufs.mountId)) ?? Number.NEGATIVE_INFINITY;
    if (performance.now() - arrivedAtMs > stalledAfterMs) return false;
    for (let at = offset - (offset % pageBytes); at < offset + length; at += pageBytes)
      if (this.fetchAt(range, at)?.state === "running") return true;
    return false;
  }

  fetchAt(block: Block, offset: number): Fetch | undefined {
    if (this.table.isEmpty) return undefined;
    return this.table.at(stripeKey(this.#options.blockStore, block, offset), offset);
  }

  /** Returns where the run of pages ends that starts at `from` and is neither cached nor coming. */
  missingUpTo(block: Block, from: number, limit: number): number {
    const { stripes } = this.#options.blockStore;
    for (let at = from - (from % pageBytes) + pageBytes; at < limit; at += pageBytes) {
      const to = Math.min(limit, at + pageBytes);
      if (this.fetchAt(block, at) !== undefined || stripes.find(block, at, to)?.end === to)
        return at;
    }
    return limit;
  }

  /**
   * Starts to fetch the missing pages of a range within one stripe. Returns all fetches that the
   * range waits for, or undefined if the pages are not admitted.
   */
  start(block: Block, range: { from: number; to: number }, source: Source, miss: Miss) {
    const { blockStore, origins, onStart } = this.#options;
    const end = Math.min(block.blockLength, Math.ceil(range.to / pageBytes) * pageBytes);
    const joined: Fetch[] = [];
    const missing: Fetch[] = [];
    for (let at = range.from - (range.from % pageBytes); at < range.to;) {
      const cachedTo = blockStore.stripes.find(block, at, end)?.end ?? at;
      if (cachedTo >= range.to) break;
      if (cachedTo >= at + pageBytes) at = cachedTo - (cachedTo % pageBytes);
      else {
        const known = this.fetchAt(block, at);
        const fetch = known ?? new Fetch(at, this.missingUpTo(block, at, end));
        (known === undefined ? missing : joined).push(fetch);
        fetch.join(miss.signal);
        at = Math.ceil(fetch.to / pageBytes) * pageBytes;
      }
    }
    if (miss.reason === "load") for (const fetch of joined) fetch.reason = "load";
    const isBackground =
      miss.isBackground ?? (miss.reason === "load" && this.#options.isLimited(source.mountId));
    const isLoad = isUnawaitedLoad(source, miss);
    if (!isBackground && !isLoad) for (const fetch of joined) this.promote(fetch, block, source);
    if (missing.length === 0) return joined;
    if (!isLoad) this.gate.noteRead();
    blockStore.space.shares.fetching(block.blockFile.inode, source);
    const isSecondCopy = miss.reason !== "load" && !origins.owns(block, range.from);
    const reason = isSecondCopy ? "secondCopy" : miss.reason;
    const isAdmitted = this.#admits(block, missing, reason, miss);
    const isHot = isSecondCopy && miss.isRedirected === true;
    // Readers of a hot stripe or a small block share one request even if it is not stored.
    if (!isAdmitted && !isHot && !(miss.isStreamed === true && block.blockLength <= pageBytes))
      return undefined;
    // The decision to forward must match the queue, even if the owner changes meanwhile.
    const isForwarded = isSecondCopy && origins.forwards(block, range.from, miss);
    const forwardAs = isForwarded ? "copy" : undefined;
    const others = origins.othersFor(block, source, miss, { isKept: isAdmitted, forwardAs });
    for (const fetch of missing) {
      if (isAdmitted) fetch.reason = reason;
      fetch.isForwarded = isForwarded;
      fetch.isHot = isHot;
      fetch.isBackground = isBackground;
      onStart(this.#run(fetch, block, { source, others, isLoad }));
    }
    return [...joined, ...missing];
  }

  promote(fetch: Fetch, { blockFile }: Block, { mountId }: UfsSource): void {
    this.gate.release(fetch, mountId);
    if (fetch.isBackground) this.queue.promote(mountId, fetch.isForwarded, blockFile.inode);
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
  #run(
    fetch: Fetch,
    block: Block,
    { source, others, isLoad }: { source: Source; others: Others | undefined; isLoad: boolean },
  ): Promise<void> {
    const key = stripeKey(this.#options.blockStore, block, fetch.from);
    this.table.add(key, fetch);
    const work = () => this.#runQueued(fetch, block, { key, source, others });
    if (!isLoad) return this.gate.read(work);
    // Under a rate limit, loads already get only the tokens that readers leave.
    if (fetch.isBackground) return work();
    return this.gate.load(fetch, { mountId: source.mountId, length: fetch.to - fetch.from }, work);
  }

  async #runQueued(
    fetch: Fetch,
    block: Block,
    { key, source, others }: { key: string; source: Source; others: Others | undefined },
  ): Promise<void> {
    const { blockStore, logger } = this.#options;
    const { blockFile } = block;
    const length = fetch.to - fetch.from;
    const { isForwarded, isBackground } = fetch;
    const request = {
      mountId: source.mountId,
      isForwarded,
      inode: blockFile.inode,
      length,
      isBackground,
    };
    await this.queue.run(request, fetch.ufsTime, async () => {
      try {
        if (!fetch.isAbandoned) {
          await this.#fill(fetch, block, source, others);
          fetch.ufsTime.stop();
          fetch.state = "fetched";
          fetch.wake();
          blockStore.space.shares.fetching(blockFile.inode, source);
          await this.#store(fetch, block);
        }
      } catch (thrown) {
        const err = toWeirError(thrown, `Cannot load "${key}"`);
        logger.debug({ err }, "load failed");
        if (fetch.state === "running") fetch.failure = err;
        else fetch.refusal = err;
      }
      if (fetch.state === "running") blockStore.uses.cancel(this.#targetOf(block, fetch), length);
      if (fetch.isHot && fetch.refusal !== undefined) this.table.retain(key, fetch);
      else this.table.remove(key, fetch);
      fetch.state = "over";
      fetch.wake();
    });
  }

  async #fill(fetch: Fetch, block: Block, source: Source, others?: Others): Promise<void> {
    const { origins, signal } = this.#options;
    signal.throwIfAborted();
    fetch.isStarted = true;
    const range = { offset: fetch.from, length: fetch.to - fetch.from };
    const onUfs = () => (fetch.isPastPeers = true);
    const priority = (): Priority => (fetch.isBackground || fetch.isAbandoned ? "load" : "demand");
    const receiver = { into: fetch.isShared ? fetch.memoryAt : undefined, ufsTime: fetch.ufsTime };
    const from = { source: { priority, ...source }, others, signal, onUfs, ...receiver };
    for await (const chunk of origins.read(block, range, from)) {
      fetch.add(chunk);
      this.#arrivedAtMs.set(source.mountId, performance.now());
    }
  }

  async #store(fetch: Fetch, block: Block): Promise<void> {
    const { blockStore } = this.#options;
    const { reason, from, to } = fetch;
    if (reason === undefined || !this.#fits(block, to - from, reason)) throw noSpace(block);
    const isSecondCopy = reason === "secondCopy";
    const bytes = fetch.bytes();
    if (!this.#isObject(block, fetch))
      return blockStore.stripes.put({ ...block, isSecondCopy }, from, [bytes]);
    if (await blockStore.put(block.blockFile, bytes, { loaded: true, isSecondCopy })) return;
    const operation = `Cannot cache "${blockFileName(block.blockFile)}"`;
    throw new WeirError("Unavailable", `${operation}: the write to the tier failed`);
  }
}
