/**
 * Allocates space in the tiers, evicting block files as needed.
 *
 * Invariants
 * 1. An allocation never waits for data to move to another tier; it evicts clean replicas instead.
 *    The balancer does such moves in the background.
 * 2. Pinned replicas are evicted only to make space for dirty data.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Medium } from "../../rpc/protocol/namespace.ts";
import type { BlockFile, Tier } from "../storage/block-file.ts";
import { chooseVictims, type Watermarks } from "../eviction/eviction.ts";

/** Fractions of a tier's capacity. Above `high`, space is freed until usage reaches `low`. */
export interface WatermarkParts {
  readonly high: number;
  readonly low: number;
}

/**
 * Number of block files above which searching a tier for eviction candidates is expensive. After
 * such a search fails, the next one is delayed by ten times its duration. Otherwise every write
 * would rescan a tier that is full of dirty data.
 */
const longSearchCount = 1000;

export interface CapacityOptions {
  readonly tiers: readonly Tier[];
  readonly watermarks: WatermarkParts;
  readonly clock: Clock;
  readonly drop: (blockFile: BlockFile) => void;
  readonly logger: Logger;
}

export class Capacity {
  /** The files pinned in the cache, each with the storage medium that it is pinned to, if any. */
  readonly pinned = new Map<InodeId, Medium | undefined>();
  readonly #options: CapacityOptions;
  /** Per tier, the size of the last failed allocation and when eviction may be tried again. */
  readonly #backoff = {
    kept: new Map<Tier, { bytes: number; untilMs: number }>(),
    cached: new Map<Tier, { bytes: number; untilMs: number }>(),
  };
  #evictions = 0;

  constructor(options: CapacityOptions) {
    this.#options = options;
  }

  /** Number of replicas evicted since startup. */
  get evictions(): number {
    return this.#evictions;
  }

  watermarksOf({ limitBytes }: Tier): Watermarks {
    const { high, low } = this.#options.watermarks;
    return { highBytes: high * limitBytes, lowBytes: low * limitBytes };
  }

  /** Returns whether the tier can take `bytes` more without exceeding its high watermark. */
  fitsBelowWatermark(tier: Tier, bytes: number): boolean {
    return tier.isInService && tier.usedBytes + bytes <= this.watermarksOf(tier).highBytes;
  }

  /**
   * Picks the tier for a new block file. Prefers the medium that the file is pinned to, then the
   * fastest tier with free space, then the fastest in which enough can be evicted. Returns
   * undefined if all are full.
   */
  find(inode: InodeId, { bytes, kept }: { bytes: number; kept: boolean }): Tier | undefined {
    const { tiers } = this.#options;
    const medium = this.pinned.get(inode);
    const canHave = (tier: Tier) => this.make(tier, bytes, kept);
    return (
      tiers.find((tier) => tier.medium === medium && canHave(tier)) ??
      tiers.find((tier) => this.fitsBelowWatermark(tier, bytes)) ??
      tiers.find(canHave)
    );
  }

  /**
   * Evicts replicas until the tier has `bytes` free, and returns whether it succeeded. Set `kept`
   * if the space is for dirty data, which may displace pinned replicas too.
   */
  make(tier: Tier, bytes: number, kept: boolean): boolean {
    const { clock } = this.#options;
    const beganMs = clock.monotonicMs();
    const backoff = this.#backoff[kept ? "kept" : "cached"];
    const known = backoff.get(tier);
    const isAsMuch = known !== undefined && bytes >= known.bytes;
    const fits = tier.usedBytes + bytes <= tier.limitBytes;
    if (isAsMuch && !fits && beganMs < known.untilMs) return false;
    if (this.#make(tier, bytes, tier.blockFiles, kept)) return true;
    if (tier.blockFiles.size > longSearchCount) {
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
   * Tries to make room for `bytes` by evicting only block files that are colder than
   * `evictionScore`. Examines at most `longSearchCount` of them, and returns whether it succeeded.
   */
  makeOfColder(tier: Tier, bytes: number, evictionScore: number): boolean {
    const colder = firstOf(colderThan(tier, evictionScore), longSearchCount);
    return this.#make(tier, bytes, colder, false);
  }

  evict(blockFile: BlockFile): void {
    this.#evictions += 1;
    this.#options.logger.debug({ blockFile: blockFile.key, bytes: blockFile.bytes }, "evicted");
    this.#options.drop(blockFile);
  }

  #make(tier: Tier, bytes: number, coldestFirst: Iterable<BlockFile>, kept: boolean): boolean {
    if (!tier.isInService) return false;
    const { usedBytes, limitBytes } = tier;
    const needed = usedBytes + bytes - limitBytes;
    if (needed <= 0) return true;
    if (bytes > limitBytes) return false;
    const victims = chooseVictims(coldestFirst, needed, {
      isPinned: ({ id }) => this.pinned.has(id.inode),
      giveWay: kept,
    });
    for (const victim of victims ?? []) this.evict(victim);
    return victims !== undefined;
  }
}

/** The block files of a tier that are colder than `evictionScore`, the coldest first. */
export function* colderThan({ blockFiles }: Tier, evictionScore: number): Iterable<BlockFile> {
  for (const blockFile of blockFiles) {
    if (blockFiles.rankOf(blockFile)! >= evictionScore) return;
    yield blockFile;
  }
}

function* firstOf<T>(items: Iterable<T>, count: number): Iterable<T> {
  let left = count;
  for (const item of items) {
    if (left-- === 0) return;
    yield item;
  }
}
