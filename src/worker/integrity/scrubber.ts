/**
 * Looks for damage before a reader meets it, or the last good copy is lost: reads all copies, one after the other, and
 * compares them with their sums. Nothing else does so for clients that read the files of the tiers themselves.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { Container } from "../storage/block-file.ts";

/** From the begin of one round to that of the next, at least. */
const roundMs = 24 * 3600 * 1000;
/** Until what was being written is looked at again. */
const writtenMs = 1000;

export interface ScrubberOptions {
  readonly store: BlockStore;
  /** At most; 0: nothing is looked at. */
  readonly bytesPerSecond: number;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** Runs until the signal ends it. */
export async function scrub(options: ScrubberOptions, signal: AbortSignal): Promise<void> {
  const { store, bytesPerSecond, clock, logger } = options;
  if (bytesPerSecond === 0) return;
  await store.scanned;
  const pace = async (bytes: number): Promise<void> => {
    await sleepOn(clock, (bytes / bytesPerSecond) * 1000, signal);
    signal.throwIfAborted();
  };
  while (!signal.aborted) {
    const beginMs = clock.monotonicMs();
    let written: Container[] = [];
    const compare = async (container: Container): Promise<void> => {
      if (container.dropped) return;
      if (container.writers > 0) {
        written.push(container);
        return;
      }
      await store.checks.check(container, pace).catch((err: unknown) => {
        logger.debug({ err, container: container.key }, "a copy was not compared with its sums");
      });
    };
    // Those first that nobody may read directly before.
    const unsure = new WeakSet<Container>();
    for await (const container of store.inTurns(signal)) {
      if (!container.isUnsure) continue;
      unsure.add(container);
      await compare(container);
    }
    for await (const container of store.inTurns(signal)) {
      if (!unsure.has(container)) await compare(container);
    }
    // What is written all the time is left to the next round.
    while (written.length > 0 && !signal.aborted && clock.monotonicMs() < beginMs + roundMs) {
      await sleepOn(clock, writtenMs, signal);
      const left = new Set(written);
      written = [];
      for (const container of left) if (!signal.aborted) await compare(container);
    }
    await sleepOn(clock, beginMs + roundMs - clock.monotonicMs(), signal);
  }
}
