/**
 * Allocates space in the tiers, evicting block files as needed.
 *
 * Invariants
 * 1. An allocation never waits for data to move to another tier; it evicts clean replicas instead.
 *    The balancer does such moves in the background.
 * 2. Pinned replicas are evicted only to make space for dirty data, or to enforce a share of the cache.
 * 3. If there are shares, they decide the order of eviction (cache-shares.ts).
 */
import { assert } from "../../lib/assert.ts";
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { BlockFile, NewBlockFile, Tier } from "../block-files/block-file.ts";
import type { BlockFileIndex } from "../block-files/block-file-index.ts";
import { chooseVictims, isEvictable, isMovable, type Watermarks } from "../eviction/eviction.ts";
import { PinTable } from "../eviction/pin-table.ts";
import { CacheShares } from "./cache-shares.ts";

/**
 * Background eviction starts at the fraction `high` of a tier's quota. Data moves to slower tiers
 * with space down to `low`.
 */
const watermarks = { high: 0.95, low: 0.85 };

/**
 * Pinned data is loaded until it fills this fraction of the tiers, together with dirty data. The rest
 * takes other reads, and writes that would otherwise evict pinned data only to have it loaded again.
 */
const maxPinnedShare = 0.9;

/**
 * Number of block files above which searching a tier for eviction candidates is expensive. After
 * such a search fails, the next one is delayed by ten times its duration. Otherwise every write
 * would rescan a tier that is full of dirty data.
 */
const longSearchCount = 1000;

export interface CapacityOptions {
  readonly tiers: readonly Tier[];
  readonly index: BlockFileIndex;
  readonly clock: Clock;
  readonly dropClean: (blockFile: BlockFile) => void;
  readonly logger: Logger;
}

export class Capacity {
  /** The files pinned in the cache, each with the storage medium that it is pinned to, if any. */
  readonly pinned = new PinTable();
  readonly shares: CacheShares;
  readonly #options: CapacityOptions;
  /** Per tier, the size of the last failed allocation and when eviction may be tried again. */
  readonly #backoff = {
    dirty: new Map<Tier, { bytes: number; untilMs: number }>(),
    cached: new Map<Tier, { bytes: number; untilMs: number }>(),
  };
  #evictions = 0;

  constructor(options: CapacityOptions) {
    this.#options = options;
    this.shares = new CacheShares({ ...options, isPinned: (inode) => this.pinned.has(inode) });
  }

  /** Number of replicas evicted since startup. */
  get evictions(): number {
    return this.#evictions;
  }

  /** What the tiers in service hold at their high watermarks. */
  get capacityBytes(): number {
    const tiers = this.#options.tiers.filter(({ isInService }) => isInService);
    return tiers.reduce((sum, tier) => sum + this.watermarksOf(tier).highBytes, 0);
  }

  get pinnedBytes(): number {
    const { tiers, index } = this.#options;
    return tiers.reduce((sum, tier) => sum + index.heldIn(tier).pinnedBytes, 0);
  }

  /** How much more pinned data may be loaded. Negative if there is too much already. */
  get pinRoomBytes(): number {
    const { tiers, index } = this.#options;
    const roomIn = (tier: Tier) => {
      const { pinnedBytes, dirtyBytes } = index.heldIn(tier);
      return tier.isInService ? maxPinnedShare * tier.limitBytes - pinnedBytes - dirtyBytes : 0;
    };
    return Math.floor(tiers.reduce((sum, tier) => sum + roomIn(tier), 0));
  }

  watermarksOf({ limitBytes }: Tier): Watermarks {
    const { high, low } = watermarks;
    return { highBytes: high * limitBytes, lowBytes: low * limitBytes };
  }

  /** Returns whether a pin of its file protects this replica. */
  isPinned({ id, isSecondCopy }: BlockFile): boolean {
    return !isSecondCopy && this.pinned.has(id.inode);
  }

  /** Returns whether the tier can take `bytes` more without exceeding its high watermark. */
  fitsBelowWatermark(tier: Tier, bytes: number): boolean {
    return tier.isInService && tier.usedBytes + bytes <= this.watermarksOf(tier).highBytes;
  }

  /** Returns how many bytes the tier can take before it reaches its high watermark. */
  roomIn(tier: Tier): number {
    return Math.max(0, this.watermarksOf(tier).highBytes - tier.usedBytes);
  }

  fitsWithoutEviction(bytes: number): boolean {
    return this.#options.tiers.some(
      (tier) => tier.isInService && tier.usedBytes + bytes <= tier.limitBytes,
    );
  }

  /** Returns the replica to evict first for `bytes` of new cached data, if any may be evicted. */
  coldestFor(bytes: number, among = this.#options.tiers): BlockFile | undefined {
    const tiers = among.filter((tier) => bytes <= tier.limitBytes);
    if (!this.shares.any) return this.#coldestOf(tiers, (tier) => this.evictable(tier));
    return this.shares.victims(tiers.filter(({ isInService }) => isInService)).next().value;
  }

  /** Returns the replica to demote first from any of these tiers. */
  coldestDemotable(tiers: readonly Tier[]): BlockFile | undefined {
    return this.#coldestOf(tiers, (tier) => this.demotable(tier));
  }

  /**
   * Evicts a tier's coldest unpinned replicas until they have freed `bytes`, and returns them. If the
   * space is for a second copy, only second copies are evicted.
   */
  evictColdest(tier: Tier, bytes: number, isSecondCopy = false): readonly BlockFile[] {
    const victims: BlockFile[] = [];
    let left = bytes;
    for (const victim of this.evictable(tier)) {
      if (isSecondCopy && !victim.isSecondCopy) break;
      victims.push(victim);
      left -= victim.bytes;
      if (left <= 0) break;
    }
    for (const victim of victims) this.evict(victim);
    return victims;
  }

  /** Yields the replicas that other cached data may displace from a tier, in that order. */
  evictable(tier: Tier): Iterable<BlockFile> {
    if (this.shares.any) return this.shares.victims([tier]);
    const isPinned = (inode: InodeId) => this.pinned.has(inode);
    return this.#options.index.coldestFirst(tier, ["free"], isPinned).filter(isEvictable);
  }

  /** Evicts `bytes` of the pins that are over their share's minimum. Returns whether there were enough. */
  reclaimPins(bytes: number): boolean {
    const tiers = this.#options.tiers.filter(({ isInService }) => isInService);
    return tiers.some((tier) => {
      const victims = chooseVictims(this.shares.surplusPins([tier]), bytes);
      for (const victim of victims ?? []) this.evict(victim);
      return victims !== undefined;
    });
  }

  /** Yields the replicas that may leave a tier for a slower one, the coldest first. */
  *demotable(tier: Tier): Iterable<BlockFile> {
    const isPinnedHere = (inode: InodeId) => this.pinned.get(inode) === tier.medium;
    for (const each of this.#options.index.coldestFirst(tier, ["free", "held"], isPinnedHere)) {
      if (isMovable(each)) yield each;
    }
  }

  /**
   * Picks the tier for a new block file. Prefers the medium that the file is pinned to, then the
   * fastest tier with free space, then for cached data the one with the coldest data, then the
   * fastest in which enough can be evicted. Returns undefined if all are full.
   */
  find(inode: InodeId, options: Omit<NewBlockFile, "loaded">): Tier | undefined {
    const { tiers } = this.#options;
    const { bytes, dirty, isSecondCopy } = options;
    if (isSecondCopy === true) return tiers.find((tier) => this.fitsBelowWatermark(tier, bytes));
    const medium = this.pinned.get(inode);
    // Even an empty file does not fit on a full disk, which may have no inode for it.
    const bytesIn = (tier: Tier) => bytes || (tier.directoryFor()?.freeBytes === 0 ? 1 : 0);
    const canHave = (tier: Tier) => this.make(tier, bytesIn(tier), dirty);
    return (
      tiers.find((tier) => tier.medium === medium && canHave(tier)) ??
      tiers.find((tier) => this.fitsBelowWatermark(tier, bytesIn(tier))) ??
      (dirty ? undefined : this.#cheapestFor(bytesIn, canHave)) ??
      // A write takes unprotected data in a slower tier rather than a share's minimum in a faster one.
      (dirty && this.shares.any
        ? tiers.find((tier) => this.make(tier, bytesIn(tier), false))
        : undefined) ??
      tiers.find(canHave)
    );
  }

  /**
   * Picks the tier in which cached data displaces the least. In the fastest one, a load that outruns
   * the balancer would evict its own first files while a slower tier keeps old data.
   */
  #cheapestFor(bytesIn: (tier: Tier) => number, canHave: (tier: Tier) => boolean) {
    const tiers = this.#options.tiers.filter((tier) => bytesIn(tier) <= tier.limitBytes);
    const hasRoom = (tier: Tier) =>
      tier.isInService && tier.usedBytes + bytesIn(tier) <= tier.limitBytes;
    const tier = tiers.find(hasRoom) ?? this.coldestFor(0, tiers)?.tier;
    return tier !== undefined && canHave(tier) ? tier : undefined;
  }

  /**
   * Evicts replicas until the tier has `bytes` free, and returns whether it succeeded. Set `dirty`
   * if the space is for dirty data, which may displace pinned replicas too.
   */
  make(tier: Tier, bytes: number, dirty: boolean): boolean {
    const { clock } = this.#options;
    const beganMs = clock.monotonicMs();
    const backoff = this.#backoff[dirty ? "dirty" : "cached"];
    const known = backoff.get(tier);
    const isAsMuch = known !== undefined && bytes >= known.bytes;
    const fits = tier.usedBytes + bytes <= tier.limitBytes;
    if (isAsMuch && !fits && beganMs < known.untilMs) return false;
    if (this.#make(tier, bytes, this.#candidates(tier, dirty), dirty)) return true;
    if (this.#options.index.countIn(tier) > longSearchCount) {
      const untilMs = beganMs + 11 * (clock.monotonicMs() - beganMs);
      backoff.set(tier, { bytes, untilMs });
    }
    return false;
  }

  /**
   * Ends the pause that follows a failed eviction search. Call when one of the tier's block files
   * becomes evictable.
   */
  resetBackoff(tier: Tier): void {
    for (const known of Object.values(this.#backoff)) known.delete(tier);
  }

  /**
   * Tries to make room for a block file by evicting only colder ones, or those of a share that is
   * further over its minimum. Examines at most `longSearchCount`, and returns whether it succeeded.
   */
  makeOfColder(tier: Tier, blockFile: BlockFile): boolean {
    const { index } = this.#options;
    const isRival = (other: BlockFile) =>
      this.shares.any && index.shareOf(other) !== index.shareOf(blockFile);
    const colder = this.colderThan(blockFile, this.#candidates(tier, false), isRival);
    return this.#make(tier, blockFile.bytes, firstOf(colder, longSearchCount), false);
  }

  /** Yields the start of `coldestFirst` that is colder than `blockFile`, or gives way anyway. */
  *colderThan(
    blockFile: BlockFile,
    coldestFirst: Iterable<BlockFile>,
    givesWay: (other: BlockFile) => boolean = () => false,
  ): Iterable<BlockFile> {
    const { index } = this.#options;
    for (const other of coldestFirst) {
      if (index.rankOf(other) >= index.rankOf(blockFile) && !givesWay(other)) return;
      yield other;
    }
  }

  evict(blockFile: BlockFile): void {
    assert(blockFile.leases === 0 && blockFile.writers === 0, "a block file in use is evicted");
    this.#evictions += 1;
    this.shares.evicting(blockFile);
    this.#options.logger.debug({ blockFile: blockFile.key, bytes: blockFile.bytes }, "evicted");
    this.#options.dropClean(blockFile);
  }

  #coldestOf(
    tiers: readonly Tier[],
    coldestFirst: (tier: Tier) => Iterable<BlockFile>,
  ): BlockFile | undefined {
    const { index } = this.#options;
    const firsts = tiers.flatMap((tier) => {
      const [first] = tier.isInService ? coldestFirst(tier) : [];
      return first ?? [];
    });
    return firsts.sort((a, b) => index.rankOf(a) - index.rankOf(b))[0];
  }

  /** Yields possible victims in order. Only dirty data may displace pins, or the minimums of shares. */
  *#candidates(tier: Tier, dirty: boolean): Iterable<BlockFile> {
    const { shares } = this;
    if (!shares.any || !dirty) {
      yield* shares.any ? shares.victims([tier]) : this.#byRank(tier, dirty);
      return;
    }
    const seen = new Set<BlockFile>();
    const lists = [shares.victims([tier]), shares.surplusPins([tier]), shares.forced([tier])];
    for (const list of [...lists, this.#byRank(tier, dirty)])
      for (const each of list) if (seen.size < seen.add(each).size) yield each;
  }

  *#byRank(tier: Tier, dirty: boolean): Iterable<BlockFile> {
    const { index } = this.#options;
    yield* index.coldestFirst(tier, ["free"]);
    if (dirty && index.pinnedCount > 0) yield* index.coldestFirst(tier, ["held"]);
  }

  #make(tier: Tier, bytes: number, coldestFirst: Iterable<BlockFile>, dirty: boolean): boolean {
    if (!tier.isInService) return false;
    const { usedBytes, limitBytes } = tier;
    const needed = usedBytes + bytes - limitBytes;
    if (needed <= 0) return true;
    if (bytes > limitBytes) return false;
    const victims = chooseVictims(coldestFirst, needed, {
      // Replicas that the index knows to be pinned already come last.
      isPinned: (each) => this.isPinned(each) && !this.#options.index.isPinned(each),
      giveWay: dirty,
    });
    for (const victim of victims ?? []) this.evict(victim);
    return victims !== undefined;
  }
}

function* firstOf<T>(items: Iterable<T>, count: number): Iterable<T> {
  let left = count;
  for (const item of items) {
    if (left-- === 0) return;
    yield item;
  }
}
