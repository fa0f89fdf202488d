/**
 * Has the tiers hold what they are best at, ahead of need: above its high watermark a tier is relieved of what is coldest,
 * which goes a tier down, and out of the last one; what is read again in a slower tier goes up, in exchange for colder
 * block files where there is no room; so does what a reader asks for, in exchange for any that are colder.
 *
 * Invariant: it takes a tenth of the process's time at most, and half of the disks'.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import { ownTurn } from "../../lib/turns.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile } from "../storage/block-file.ts";
import { chooseLeavers, isEvictable } from "./eviction.ts";
import type { Tier } from "./tiers.ts";

/** How often the tiers are looked at. */
const lookEveryMs = 250;
/** Until what could not be moved is tried again: its disk may be full, whatever the quota says. */
const retryMs = 60_000;

export interface BalancerOptions {
  readonly blockStore: BlockStore;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class Balancer {
  readonly #options: BalancerOptions;
  readonly #retryAtMs = new WeakMap<BlockFile, number>();

  constructor(options: BalancerOptions) {
    this.#options = options;
  }

  /** Runs until the signal ends it. */
  async run(signal: AbortSignal): Promise<void> {
    const { blockStore, clock } = this.#options;
    // Before that it is not known what is there.
    await blockStore.scanned;
    while (!signal.aborted) {
      await this.round(signal);
      await sleepOn(clock, lookEveryMs, signal);
    }
  }

  /** First what is too much goes down, then what is read again goes up. */
  async round(signal: AbortSignal): Promise<void> {
    const { blockStore, clock } = this.#options;
    for (const tier of blockStore.tiers) {
      const beganMs = clock.monotonicMs();
      const leavers = this.#leaversOf(tier);
      // There may be very many that cannot leave.
      await sleepOn(clock, 10 * (clock.monotonicMs() - beganMs), signal);
      for (const blockFile of leavers) {
        if (signal.aborted) return;
        const isGone = await this.#ended(blockFile, blockStore.placement.leave(blockFile));
        if (!isGone) this.#retryLater(blockFile);
        // Very many may go at once.
        await ownTurn();
      }
    }
    for (const [blockFile, isAsked] of blockStore.takeReadAgain()) {
      if (signal.aborted) return;
      // It may be on its way from the store yet.
      if (isAsked && blockFile.writers > 0) blockStore.promoteSoon(blockFile);
      if (blockFile.writers > 0 || !this.#mayMove(blockFile)) continue;
      const beganMs = clock.monotonicMs();
      await this.#ended(blockFile, blockStore.placement.promote(blockFile, { isAsked }));
      // The disks are there for readers first.
      await sleepOn(clock, clock.monotonicMs() - beganMs, signal);
    }
  }

  #leaversOf(tier: Tier): readonly BlockFile[] {
    const { space, placement, tiers } = this.#options.blockStore;
    const isLast = tier.place === tiers.length - 1;
    const canLeave = (blockFile: BlockFile): boolean =>
      this.#mayMove(blockFile) &&
      (isLast
        ? isEvictable(blockFile) && !space.pinned.has(blockFile.id.inode)
        : !placement.isPinnedHere(blockFile));
    return chooseLeavers(tier.blockFiles, tier.usedBytes, space.watermarksOf(tier), canLeave);
  }

  #mayMove(blockFile: BlockFile): boolean {
    return this.#options.clock.monotonicMs() >= (this.#retryAtMs.get(blockFile) ?? 0);
  }

  #retryLater(blockFile: BlockFile): void {
    this.#retryAtMs.set(blockFile, this.#options.clock.monotonicMs() + retryMs);
  }

  /** Whether a block file was moved. Never rejects. */
  async #ended(blockFile: BlockFile, move: Promise<boolean>): Promise<boolean> {
    try {
      return await move;
    } catch (err) {
      this.#options.logger.debug({ err, blockFile: blockFile.key }, "a block file cannot be moved");
      this.#retryLater(blockFile);
      return false;
    }
  }
}
