/**
 * Applies the eviction policy to a block store: records reads, admits misses, and nominates block
 * files for a faster tier. A read from a slower tier is a miss of the faster ones, so promotion
 * follows the admission rule too, and a scan does not move data back and forth.
 *
 * Clients report short-circuit reads periodically, so epochs that are shorter than that period can
 * displace data in use.
 */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import type { ShareId } from "../../rpc/protocol/types/cache-shares.ts";
import { type BlockFile, fillingStripe, type Tier } from "../block-files/block-file.ts";
import type { BlockFileIndex } from "../block-files/block-file-index.ts";
import { hashOf } from "../block-files/id-rows.ts";
import type { Capacity } from "./capacity.ts";
import { Admission, type Miss, oneUseMs, type Usage } from "../eviction/eviction-policy.ts";
import { markSecondCopy } from "../block-files/second-copies.ts";

/** `load` is an explicit load, a pin or a replica. `secondCopy` is data that another worker owns. */
export type MissReason = "read" | "prefetch" | "load" | "secondCopy";

export interface CacheUsesOptions {
  readonly tiers: readonly Tier[];
  readonly index: BlockFileIndex;
  readonly space: Capacity;
  readonly protectMs: number;
  readonly clock: Clock;
}

/** Admitted bytes of a block file that are not stored yet. */
interface Expected {
  bytes: number;
  readonly isReused: boolean;
  readonly untilMs: number;
  /** The shares against whose maximum they count. */
  readonly limiters: readonly ShareId[];
}

/** Maximum number of queued promotion candidates. */
const maxPromotionCandidates = 1000;
/** How long an admitted fetch keeps its space, and prefetched data is safe from other prefetches. */
const patienceMs = 30_000;
/**
 * A file larger than a stripe is promoted only after more bytes than this multiple of its size were
 * read. Its upload and one reader, or a few small reads, would not repay the copy.
 */
const readsBeforePromotion = 2;
/** Separates simultaneous uses, so that they are evicted in order. */
const stepMs = 0.001;

export class CacheUses {
  readonly #options: CacheUsesOptions;
  readonly #admission: Admission;
  readonly #promotion: Admission;
  readonly #startMs: number;
  #lastMs: number;
  /** Admitted misses that are not stored yet, by block file name, the oldest first. */
  readonly #expected = new Map<string, Expected>();
  #expectedBytes = 0;
  #refusedBytes = 0;
  /** Block files that may move to a faster tier. The value is true if a reader asked for that. */
  #promotionCandidates = new Map<BlockFile, boolean>();
  /** The bytes that were read of each large block file, since it was last in the fastest tier. */
  readonly #slowBytes = new WeakMap<BlockFile, number>();

  constructor(options: CacheUsesOptions) {
    this.#options = options;
    const { tiers, protectMs, clock } = options;
    const cacheBytes = tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0);
    this.#admission = new Admission({ protectMs, cacheBytes });
    this.#promotion = new Admission({ protectMs, cacheBytes: cacheBytes / 8 });
    this.#startMs = this.#lastMs = clock.monotonicMs();
  }

  /** Bytes that were read but not admitted since startup. */
  get refusedBytes(): number {
    return this.#refusedBytes;
  }

  /** How much more pinned data `admits` accepts. */
  get pinRoomBytes(): number {
    this.#expire(this.#nowMs());
    return Math.max(0, Math.floor(this.#options.space.pinRoomBytes - this.#expectedBytes));
  }

  /** How much more data fits without any eviction. */
  get freeBytes(): number {
    const { tiers, space } = this.#options;
    const roomIn = (tier: Tier) => (tier.isInService ? space.roomIn(tier) : 0);
    return tiers.reduce((sum, tier) => sum + roomIn(tier), -this.#expectedBytes);
  }

  /** Whether the next data to be evicted was not used within `protectMs`. */
  get hasUnused(): boolean {
    const { space, index, protectMs } = this.#options;
    const coldest = space.coldestFor(0);
    return coldest !== undefined && index.usageOf(coldest).usedMs + protectMs < this.#nowMs();
  }

  /**
   * Decides whether to cache a miss, and if so makes room for it. In a stripe, the missing bytes
   * start at `page`. A refused prefetch does not count as a use, because the read follows.
   */
  admits(id: BlockFileId, bytes: number, reason: MissReason, page: number): boolean {
    const { index, space } = this.#options;
    const nowMs = this.#nowMs();
    this.#expire(nowMs);
    const isSecondCopy = reason === "secondCopy";
    const isPinned = space.pinned.has(id.inode) && !isSecondCopy;
    const needed = this.#expectedBytes + bytes;
    const { shares } = space;
    const share = shares.of(id.inode);
    if (isSecondCopy && !shares.hasRoomFor(id.inode, bytes, true)) return false;
    if (isPinned && bytes > shares.pinRoomOf(share, this.pinRoomBytes)) return false;
    // A share at its maximum replaces its own data, however much of the cache is free.
    const isLoad = reason === "load" && !isPinned;
    const replaced = isSecondCopy ? [] : shares.replacedBy(share, bytes, { isLoad });
    const isOwed = !isSecondCopy && shares.isOwed(share, bytes);
    const hasRoom = replaced?.length === 0 && this.hasRoomFor(bytes);
    const coldest = hasRoom ? undefined : (replaced?.[0] ?? space.coldestFor(bytes));
    const hasSpace = hasRoom || coldest !== undefined || space.fitsWithoutEviction(needed);
    const fits = replaced !== undefined && (hasSpace || (isOwed && space.reclaimPins(bytes)));
    if (reason === "load" || isPinned) {
      // Refuse before the download, which the leader would otherwise repeat with every retry.
      // Pins have a limit of their own, which may allow more here than the share has now.
      if (replaced === undefined && !isPinned) return false;
      if (!fits && !hasSpace && !space.fitsWithoutEviction(bytes)) return false;
      for (const victim of replaced ?? []) space.evict(victim);
      this.#expect(id, { bytes, isReused: true }, nowMs);
      return true;
    }
    if (isSecondCopy && !hasRoom && coldest?.isSecondCopy !== true) return false;
    // To a sole copy, the space of a second copy is as good as free. So is all that a minimum promises.
    const isFree = coldest?.isSecondCopy !== isSecondCopy || (isOwed && replaced?.length === 0);
    const rival = isFree ? undefined : coldest;
    const victim = rival && index.usageOf(rival);
    const isEarly = rival?.loaded && rival.readBlocks === 0 && this.#isFresh(victim!, nowMs);
    // The history is lost at a restart, so it is incomplete while recovered data is the coldest.
    const mayBeOld = victim !== undefined && victim.usedMs <= this.#startMs;
    const pageCount = Math.ceil(bytes / pageBytes);
    const missOf = (i: number): Miss => {
      return { key: keyOf(id, page + i), bytes: bytes / pageCount, nowMs, victim, mayBeOld };
    };
    const first = missOf(0);
    const verdict = fits ? this.#admission.judge(first) : "refused";
    if (reason === "prefetch" && (verdict === "refused" || isEarly === true)) return false;
    if (verdict === "refused" && !isSecondCopy && !this.#admission.isRepeated(first))
      this.#refusedBytes += bytes;
    for (let i = 0; i < pageCount; i++) this.#admission.note(missOf(i));
    if (verdict === "refused") return false;
    for (const each of replaced!) space.evict(each);
    const isRoomDue = coldest !== undefined && replaced!.length === 0;
    this.#noteEvicted(
      isRoomDue ? space.evictColdest(coldest.tier, bytes, isSecondCopy) : replaced!,
    );
    this.#expect(id, { bytes, isReused: verdict === "reused" }, nowMs);
    return true;
  }

  /** Returns whether a miss would be cached without evicting anything. */
  hasRoomFor(bytes: number): boolean {
    const { tiers, space } = this.#options;
    return tiers.some((tier) => space.fitsBelowWatermark(tier, this.#expectedBytes + bytes));
  }

  /** Gives back the room of an admitted miss that was not fetched. */
  cancel(id: BlockFileId, bytes: number): void {
    this.#arrived(blockFileName(id), bytes);
  }

  /** Returns the initial usage of a block file that is created with `bytes`. */
  created({ key, bytes }: BlockFile): Usage {
    return { usedMs: this.#nowMs(), isReused: this.#arrived(key, bytes) };
  }

  /** Call when a load asks for a block file that is already cached. */
  reloaded(blockFile: BlockFile): void {
    markSecondCopy(blockFile, false);
    this.reused(blockFile);
  }

  /** Ranks a block file as reused just now. */
  reused(blockFile: BlockFile): void {
    if (blockFile.dropped) return;
    this.#options.index.setUsage(blockFile, { usedMs: this.#nowMs(), isReused: true });
  }

  /** Returns whether a block file was reused, or loaded, within `protectMs`. */
  isProtected(blockFile: BlockFile): boolean {
    const { usedMs, isReused } = this.#options.index.usageOf(blockFile);
    return isReused && this.#nowMs() < usedMs + this.#options.protectMs;
  }

  /** Moves a block file that will be read soon away from eviction. Only that read counts as a use. */
  hinted(blockFile: BlockFile): void {
    const { index } = this.#options;
    const usage = index.usageOf(blockFile);
    const usedMs = Math.max(usage.usedMs, this.#nowMs() - oneUseMs.max);
    index.setUsage(blockFile, { ...usage, usedMs });
  }

  /** Call when a clean block file grows, by bytes that were admitted for the file `admitted`. */
  grown(blockFile: BlockFile, bytes: number, admitted = blockFile.id): void {
    const { index } = this.#options;
    const isReused =
      this.#arrived(blockFileName(admitted), bytes) || index.usageOf(blockFile).isReused;
    index.setUsage(blockFile, { usedMs: this.#nowMs(), isReused });
  }

  /**
   * Returns the initial usage of a block file that was found at startup. Reads are not recorded on
   * disk, so all count as reused just before the start, in the order in which they were written.
   */
  recovered(ageMs: number): Usage {
    return { usedMs: this.#startMs - Math.log1p(Math.max(0, ageMs)), isReused: true };
  }

  /**
   * Records a read of `bytes`. Only a later read of the same block, or page of a stripe, counts as
   * reuse.
   */
  touch(blockFile: BlockFile, blockIndex: number, bytes: number): void {
    if (blockFile.dropped) return;
    const mayPromote = this.#repaysPromotion(blockFile, bytes);
    const { index } = this.#options;
    const nowMs = this.#nowMs();
    const { usedMs, isReused } = index.usageOf(blockFile);
    const bit = 1 << (blockIndex % 32);
    const wasRead = (blockFile.readBlocks & bit) !== 0;
    if (wasRead && this.#admission.isSameUse(usedMs, nowMs)) return;
    index.setUsage(blockFile, { usedMs: nowMs, isReused: isReused || wasRead });
    if (!wasRead) {
      blockFile.readBlocks |= bit;
      blockFile.onChange?.(blockFile);
    } else if (mayPromote && this.#deservesPromotion(blockFile, blockIndex, nowMs)) {
      this.nominate(blockFile, false);
    }
  }

  /** Queues a block file for promotion. `isAsked` means that a reader asked for it. */
  nominate(blockFile: BlockFile, isAsked: boolean): void {
    if (blockFile.tier.level === 0 || blockFile.dropped) return;
    const known = this.#promotionCandidates.get(blockFile);
    if (known === undefined && this.#promotionCandidates.size >= maxPromotionCandidates) return;
    this.#promotionCandidates.set(blockFile, isAsked || known === true);
  }

  /** Drains the queue of `nominate`. */
  takePromotionCandidates(): Iterable<readonly [BlockFile, boolean]> {
    const taken = this.#promotionCandidates;
    this.#promotionCandidates = new Map();
    return taken;
  }

  /** Counts a read, and returns whether the reads so far justify a copy to a faster tier. */
  #repaysPromotion(blockFile: BlockFile, bytes: number): boolean {
    const isSlow = blockFile.tier.level > 0;
    if (blockFile.bytes <= stripeBytes) return isSlow;
    const total = isSlow ? (this.#slowBytes.get(blockFile) ?? 0) + bytes : 0;
    this.#slowBytes.set(blockFile, total);
    return total > readsBeforePromotion * blockFile.bytes;
  }

  #deservesPromotion({ id, tier, bytes }: BlockFile, blockIndex: number, nowMs: number): boolean {
    const { tiers, index, space } = this.#options;
    const faster = tiers.slice(0, tier.level);
    if (faster.some((each) => space.fitsBelowWatermark(each, bytes))) return true;
    const coldest = space.coldestDemotable(faster);
    if (coldest === undefined) return false;
    const victim = index.usageOf(coldest);
    const miss = { key: keyOf(id, blockIndex), bytes, nowMs, victim, mayBeOld: true };
    return this.#promotion.note(miss) === "reused" || !victim.isReused;
  }

  #noteEvicted(victims: readonly BlockFile[]): void {
    for (const { id, blocks } of victims) {
      if (id.stripe === fillingStripe) continue;
      const pages = id.stripe === undefined ? firstPagesOf(blocks.get(0)?.length ?? 0) : blocks;
      for (const [page, { length }] of pages) this.#admission.noteEvicted(keyOf(id, page), length);
    }
  }

  #isFresh({ usedMs }: Usage, nowMs: number): boolean {
    return usedMs > this.#startMs && nowMs < usedMs + patienceMs;
  }

  #expect(id: BlockFileId, miss: { bytes: number; isReused: boolean }, nowMs: number): void {
    const key = blockFileName(id);
    const earlier = this.#expected.get(key);
    const { shares } = this.#options.space;
    const limiters = earlier?.limiters ?? shares.limitersOf(shares.of(id.inode));
    shares.expect(limiters, miss.bytes);
    this.#expected.delete(key);
    this.#expected.set(key, {
      limiters,
      bytes: miss.bytes + (earlier?.bytes ?? 0),
      isReused: miss.isReused || earlier?.isReused === true,
      untilMs: nowMs + patienceMs,
    });
    this.#expectedBytes += miss.bytes;
  }

  /** Ends the wait for `bytes` of a block file, and returns whether they were admitted as reused. */
  #arrived(key: string, bytes: number): boolean {
    const expected = this.#expected.get(key);
    if (expected === undefined) return false;
    const arrived = Math.min(bytes, expected.bytes);
    expected.bytes -= arrived;
    this.#expectedBytes -= arrived;
    this.#options.space.shares.expect(expected.limiters, -arrived);
    if (expected.bytes === 0) this.#expected.delete(key);
    return expected.isReused;
  }

  #expire(nowMs: number): void {
    for (const [key, { untilMs }] of this.#expected) {
      if (untilMs > nowMs) return;
      this.#arrived(key, Infinity);
    }
  }

  #nowMs(): number {
    return (this.#lastMs = Math.max(this.#options.clock.monotonicMs(), this.#lastMs + stepMs));
  }
}

/** Yields the pages that the first stripe of a block with `bytes` would have. */
function* firstPagesOf(bytes: number): Iterable<[number, { length: number }]> {
  for (let at = 0; at < Math.min(bytes, stripeBytes); at += pageBytes) {
    yield [at / pageBytes, { length: Math.min(pageBytes, bytes - at) }];
  }
}

/** A prefetch may get a whole object that a read gets in parts, so both have the same history. */
function keyOf({ inode, writeId, stripe = 0 }: BlockFileId, page: number): number {
  const id = { inode, writeId, stripe };
  return hashOf(id, 2 * page) * 0x10000 + (hashOf(id, 2 * page + 1) & 0xffff);
}
