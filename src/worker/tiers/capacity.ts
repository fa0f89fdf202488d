/**
 * Room in the tiers: who gets it, and who gives way for it.
 *
 * Invariants
 * 1. Room that is needed at once is made by dropping cached copies: nobody waits for bytes to be moved. To have some ahead
 *    of need, and to keep what is worth it, is the balancer's part.
 * 2. What is pinned gives way only to bytes that nobody else has.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Medium } from "../../rpc/protocol/namespace.ts";
import type { BlockFile } from "../storage/block-file.ts";
import { chooseVictims, type Watermarks } from "./eviction.ts";
import type { Tier } from "./tiers.ts";

/** Parts of what a tier may hold: above the high one room is made until the low one is reached. */
export interface WatermarkParts {
  readonly high: number;
  readonly low: number;
}

/**
 * Who looked through so many block files of a tier in vain does not look again for ten times as long as it took: a tier may be
 * full of what has to be kept, and is asked for room with each write.
 */
const longLook = 1000;

export interface CapacityOptions {
  readonly tiers: readonly Tier[];
  readonly watermarks: WatermarkParts;
  readonly clock: Clock;
  readonly drop: (blockFile: BlockFile) => void;
  readonly logger: Logger;
}

export class Capacity {
  /** Files whose copies are to stay as long as there is another way, and in which medium if one is said. */
  readonly pinned = new Map<InodeId, Medium | undefined>();
  readonly #options: CapacityOptions;
  /** What could not be had of tiers, and until when it is not looked for again: for what has to be kept, and for the rest. */
  readonly #barren = {
    kept: new Map<Tier, { bytes: number; untilMs: number }>(),
    cached: new Map<Tier, { bytes: number; untilMs: number }>(),
  };
  #evictions = 0;

  constructor(options: CapacityOptions) {
    this.#options = options;
  }

  /** Copies that went for others. */
  get evictions(): number {
    return this.#evictions;
  }

  watermarksOf({ limitBytes }: Tier): Watermarks {
    const { high, low } = this.#options.watermarks;
    return { highBytes: high * limitBytes, lowBytes: low * limitBytes };
  }

  /** Whether `bytes` more leave a tier below its high watermark. */
  isThere(tier: Tier, bytes: number): boolean {
    return tier.isInService && tier.usedBytes + bytes <= this.watermarksOf(tier).highBytes;
  }

  /**
   * The tier for a new block file: the fastest that has the room already, else the fastest in which it can be made; one of
   * the medium that its file is pinned in before all others. `undefined` when the tiers are full.
   */
  find(inode: InodeId, { bytes, kept }: { bytes: number; kept: boolean }): Tier | undefined {
    const { tiers } = this.#options;
    const medium = this.pinned.get(inode);
    const canHave = (tier: Tier) => this.make(tier, bytes, kept);
    return (
      tiers.find((tier) => tier.medium === medium && canHave(tier)) ??
      tiers.find((tier) => this.isThere(tier, bytes)) ??
      tiers.find(canHave)
    );
  }

  /** Makes room in a tier at once; `kept`: for bytes that nobody else has. False when that is not to be had. */
  make(tier: Tier, bytes: number, kept: boolean): boolean {
    const { clock } = this.#options;
    const beganMs = clock.monotonicMs();
    const barren = this.#barren[kept ? "kept" : "cached"];
    const known = barren.get(tier);
    const isAsMuch = known !== undefined && bytes >= known.bytes;
    const isThere = tier.usedBytes + bytes <= tier.limitBytes;
    if (isAsMuch && !isThere && beganMs < known.untilMs) return false;
    if (this.#make(tier, bytes, tier.blockFiles, kept)) return true;
    if (tier.blockFiles.size > longLook) {
      const untilMs = beganMs + 11 * (clock.monotonicMs() - beganMs);
      barren.set(tier, { bytes, untilMs });
    }
    return false;
  }

  /** To be called when a block file of a tier can go that could not before. */
  lookAgain(tier: Tier): void {
    for (const known of Object.values(this.#barren)) known.delete(tier);
  }

  /** As `make`, for a block file that is as warm as `evictionScore`: only colder ones go for it, if they are soon found. */
  makeOfColder(tier: Tier, bytes: number, evictionScore: number): boolean {
    return this.#make(tier, bytes, firstOf(colderThan(tier, evictionScore), longLook), false);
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
