/**
 * Moves block files between tiers in the background. Above its high watermark, a tier demotes its
 * coldest block files; the last tier evicts them. Block files that are re-read or explicitly
 * requested are promoted, displacing colder ones. A disk that is short of inodes sheds its coldest
 * block files in the same way. A share of the cache that exceeds its maximum is trimmed by eviction.
 *
 * Invariant: balancing uses at most a tenth of the process's time and half of the disks' time.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import type { Logger } from "../../lib/logger.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile, Tier } from "../block-files/block-file.ts";
import { slotCount } from "../../blocks/pack-slots.ts";
import { maxDataBytes } from "../block-files/packs/pack.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import { chooseDemotions, isMovable, type Watermarks } from "../eviction/eviction.ts";

const roundIntervalMs = 250;
/** Block files selected per search. */
const batchSize = 1000;
/** Backoff after a failed move. The disk may be full even though the quota is not. */
const retryMs = 60_000;
/** Inodes to keep free on a disk: about 5 % of those that its tier uses, within limits. */
const reservedInodes = { perBlockFile: 0.1, min: 16, max: 4096 };

export interface BalancerOptions {
  readonly blockStore: BlockStore;
  readonly clock: Clock;
  readonly logger: Logger;
  /** False after a start, while pinned replicas still look like the oldest of the cache. */
  readonly knowsPins?: () => boolean;
}

export class Balancer {
  readonly #options: BalancerOptions;
  readonly #failures: FailureLog;
  readonly #retryAtMs = new WeakMap<BlockFile, number>();
  /** Tiers full of pins in which a search found nothing to move, with their usage at that time. */
  readonly #resting = new Map<Tier, { usage: string; untilMs: number }>();

  constructor(options: BalancerOptions) {
    this.#options = options;
    this.#failures = new FailureLog("the move of a block file between tiers", options, {
      hint: "Check the disks of this worker's tiers",
    });
  }

  /** Rebalances the tiers periodically, until `signal` aborts. */
  async run(signal: AbortSignal): Promise<void> {
    const { blockStore, clock } = this.#options;
    // Tier usage is unknown until the startup scan ends.
    await blockStore.scanned;
    while (!signal.aborted) {
      await this.round(signal);
      await sleepOn(clock, roundIntervalMs, signal);
    }
  }

  /** Runs one round of demotions, followed by promotions. */
  async round(signal: AbortSignal): Promise<void> {
    const { blockStore, clock, knowsPins } = this.#options;
    // Trimming can wait, because a write evicts the bytes that it needs. It cannot free inodes itself.
    const mayTrim = knowsPins?.() !== false;
    if (mayTrim) await this.#trimShares(signal);
    for (const tier of blockStore.tiers) {
      for (const directory of tier.directories) await this.#freeInodes(tier, directory, signal);
      if (mayTrim) await this.#trim(tier, signal);
    }
    for (const [blockFile, isAsked] of blockStore.uses.takePromotionCandidates()) {
      if (signal.aborted) return;
      // The block file may still be loading; retry in the next round.
      if (isAsked && blockFile.writers > 0) blockStore.promoteSoon(blockFile);
      if (blockFile.writers > 0 || !this.#mayMove(blockFile)) continue;
      const beganMs = clock.monotonicMs();
      await this.#awaitMove(blockFile, blockStore.placement.promote(blockFile, { isAsked }));
      // Pause for as long as the move took, so that readers get at least half of the disk's time.
      await sleepOn(clock, clock.monotonicMs() - beganMs, signal);
    }
  }

  async #trimShares(signal: AbortSignal): Promise<void> {
    const { blockStore, clock } = this.#options;
    const { space } = blockStore;
    while (!signal.aborted) {
      const beganMs = clock.monotonicMs();
      const victims = space.shares.excess(batchSize);
      if (victims.length === 0) return;
      for (const victim of victims) space.evict(victim);
      const tookMs = clock.monotonicMs() - beganMs;
      // The rest waits for the next round, because writers may keep a share above its maximum.
      await sleepOn(clock, 10 * tookMs, signal);
      if (victims.length < batchSize) return;
    }
  }

  /** Demotes or evicts the coldest block files of a tier that is above its high watermark. */
  async #trim(tier: Tier, signal: AbortSignal): Promise<void> {
    const { blockStore, clock } = this.#options;
    const { space, tiers } = blockStore;
    const { highBytes, lowBytes } = space.watermarksOf(tier);
    if (tier.usedBytes <= highBytes) return;
    const { pinnedBytes, dirtyBytes } = blockStore.index.heldIn(tier);
    const usage = `${tier.usedBytes} ${pinnedBytes} ${dirtyBytes}`;
    const rest = this.#resting.get(tier);
    if (rest?.usage === usage && clock.monotonicMs() < rest.untilMs) return;
    // Go on toward the low watermark only as far as slower tiers have room. Evicting that much
    // would just leave part of the cache empty.
    const slower = tiers.slice(tier.level + 1).filter(({ isInService }) => isInService);
    const roomBytes = slower.reduce((sum, each) => sum + space.roomIn(each), 0);
    const goalBytes = Math.max(lowBytes, Math.min(highBytes, tier.usedBytes - roomBytes));
    for (let startBytes = highBytes, isMore = true; isMore; startBytes = goalBytes) {
      const beganMs = clock.monotonicMs();
      const leavers = this.#leaversOf(tier, { highBytes: startBytes, lowBytes }, goalBytes);
      if (leavers.length === 0 && pinnedBytes > lowBytes)
        this.#resting.set(tier, { usage, untilMs: beganMs + retryMs });
      // An allocation may evict a large file while the batch waits, or a promotion may take a leaver.
      const isDue = (each: BlockFile) => each.tier === tier && tier.usedBytes > goalBytes;
      isMore = (await this.#shed(leavers, beganMs, signal, isDue)) && leavers.length === batchSize;
    }
  }

  /** Demotes or evicts the coldest block files of a disk that is short of inodes. */
  async #freeInodes(tier: Tier, directory: TierDirectory, signal: AbortSignal): Promise<void> {
    const { blockStore, clock } = this.#options;
    const { perBlockFile, min, max } = reservedInodes;
    const wanted = Math.min(max, Math.max(min, perBlockFile * blockStore.index.countIn(tier)));
    let missing = await directory.missingInodes(wanted);
    if (missing === 0) return;
    const beganMs = clock.monotonicMs();
    const leavers: BlockFile[] = [];
    for (const each of this.#coldestFirst(tier)) {
      if (each.directory !== directory || !isMovable(each) || !this.#mayMove(each)) continue;
      // A data file and its sidecar, or a share of a pack.
      missing -= each.record ? Math.max(1 / slotCount, each.bytes / maxDataBytes) : 2;
      if (leavers.push(each) === batchSize || missing <= 0) break;
    }
    await this.#shed(leavers, beganMs, signal);
  }

  /** Demotes or evicts the result of a search that began at `beganMs`. Returns false if one cannot leave. */
  async #shed(
    leavers: readonly BlockFile[],
    beganMs: number,
    signal: AbortSignal,
    isDue: (blockFile: BlockFile) => boolean = () => true,
  ) {
    const { blockStore, clock } = this.#options;
    // Sleep ten times as long as the search took, to limit its CPU use. The search is slow in a
    // tier with many block files that cannot be moved.
    await sleepOn(clock, 10 * (clock.monotonicMs() - beganMs), signal);
    let haveAllLeft = true;
    for (const blockFile of leavers) {
      if (signal.aborted) return false;
      if (!isDue(blockFile)) continue;
      if (!(await this.#awaitMove(blockFile, blockStore.placement.leave(blockFile)))) {
        this.#retryLater(blockFile);
        haveAllLeft = false;
      }
      // Yield to the event loop during mass evictions.
      await ownLoopIteration();
    }
    return haveAllLeft;
  }

  #coldestFirst(tier: Tier): Iterable<BlockFile> {
    const { space, tiers } = this.#options.blockStore;
    return tier.level === tiers.length - 1 ? space.evictable(tier) : space.demotable(tier);
  }

  #leaversOf(tier: Tier, watermarks: Watermarks, goalBytes: number): readonly BlockFile[] {
    const all = this.#coldestFirst(tier);
    const evicts = tier.level === this.#options.blockStore.tiers.length - 1;
    const mayMove = (blockFile: BlockFile) => this.#mayMove(blockFile);
    const leavers: BlockFile[] = [];
    let left = tier.usedBytes;
    // Eviction stops at a file that is too large to leave now. Going on would keep that cold file and
    // drop hotter ones, such as the start of a running load. The allocation that needs its space evicts it.
    function* coldestFirst(): Iterable<BlockFile> {
      for (const blockFile of all) {
        if (evicts && left - blockFile.bytes < watermarks.lowBytes) return;
        yield blockFile;
      }
    }
    for (const blockFile of chooseDemotions(coldestFirst(), left, watermarks, mayMove)) {
      left -= blockFile.bytes;
      if (leavers.push(blockFile) === batchSize || left <= goalBytes) break;
    }
    return leavers;
  }

  #mayMove(blockFile: BlockFile): boolean {
    return this.#options.clock.monotonicMs() >= (this.#retryAtMs.get(blockFile) ?? 0);
  }

  #retryLater(blockFile: BlockFile): void {
    this.#retryAtMs.set(blockFile, this.#options.clock.monotonicMs() + retryMs);
  }

  /** Awaits a move and returns whether it succeeded. Never rejects. */
  async #awaitMove(blockFile: BlockFile, move: Promise<boolean>): Promise<boolean> {
    try {
      const isMoved = await move;
      if (isMoved) this.#failures.succeeded(blockFile.key);
      return isMoved;
    } catch (err) {
      this.#failures.failed(err, { blockFile: blockFile.key }, blockFile.key);
      this.#retryLater(blockFile);
      return false;
    }
  }
}
