/**
 * Has the tiers hold what they are best at, ahead of need: above its high watermark a tier is relieved of what is coldest,
 * which goes a tier down, and out of the last one; what is read again in a slower tier goes up, in exchange for colder
 * containers where there is no room; so does what a reader asks for, in exchange for any that are colder.
 *
 * Invariant: it takes a tenth of the process's time at most, and half of the disks'.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import { ownTurn } from "../../lib/turns.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { Container } from "../storage/block-file.ts";
import { chooseLeavers, isEvictable } from "./eviction.ts";
import type { Tier } from "./tiers.ts";

/** How often the tiers are looked at. */
const lookEveryMs = 250;
/** Until what could not be moved is tried again: its disk may be full, whatever the quota says. */
const retryMs = 60_000;

export interface BalancerOptions {
  readonly store: BlockStore;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class Balancer {
  readonly #options: BalancerOptions;
  readonly #retryAtMs = new WeakMap<Container, number>();

  constructor(options: BalancerOptions) {
    this.#options = options;
  }

  /** Runs until the signal ends it. */
  async run(signal: AbortSignal): Promise<void> {
    const { store, clock } = this.#options;
    // Before that it is not known what is there.
    await store.scanned;
    while (!signal.aborted) {
      await this.round(signal);
      await sleepOn(clock, lookEveryMs, signal);
    }
  }

  /** First what is too much goes down, then what is read again goes up. */
  async round(signal: AbortSignal): Promise<void> {
    const { store, clock } = this.#options;
    for (const tier of store.tiers) {
      const beganMs = clock.monotonicMs();
      const leavers = this.#leaversOf(tier);
      // There may be very many that cannot leave.
      await sleepOn(clock, 10 * (clock.monotonicMs() - beganMs), signal);
      for (const container of leavers) {
        if (signal.aborted) return;
        const isGone = await this.#ended(container, store.placement.leave(container));
        if (!isGone) this.#retryLater(container);
        // Very many may go at once.
        await ownTurn();
      }
    }
    for (const [container, isAsked] of store.takeReadAgain()) {
      if (signal.aborted) return;
      // It may be on its way from the store yet.
      if (isAsked && container.writers > 0) store.promoteSoon(container);
      if (container.writers > 0 || !this.#mayMove(container)) continue;
      const beganMs = clock.monotonicMs();
      await this.#ended(container, store.placement.promote(container, { isAsked }));
      // The disks are there for readers first.
      await sleepOn(clock, clock.monotonicMs() - beganMs, signal);
    }
  }

  #leaversOf(tier: Tier): readonly Container[] {
    const { room, placement, tiers } = this.#options.store;
    const isLast = tier.place === tiers.length - 1;
    const canLeave = (container: Container): boolean =>
      this.#mayMove(container) &&
      (isLast
        ? isEvictable(container) && !room.pinned.has(container.id.inode)
        : !placement.isPinnedHere(container));
    return chooseLeavers(tier.containers, tier.usedBytes, room.watermarksOf(tier), canLeave);
  }

  #mayMove(container: Container): boolean {
    return this.#options.clock.monotonicMs() >= (this.#retryAtMs.get(container) ?? 0);
  }

  #retryLater(container: Container): void {
    this.#retryAtMs.set(container, this.#options.clock.monotonicMs() + retryMs);
  }

  /** Whether a container was moved. Never rejects. */
  async #ended(container: Container, move: Promise<boolean>): Promise<boolean> {
    try {
      return await move;
    } catch (err) {
      this.#options.logger.debug({ err, container: container.key }, "a container cannot be moved");
      this.#retryLater(container);
      return false;
    }
  }
}
