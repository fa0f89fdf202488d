/**
 * Looks for damage before a reader meets it, or the last good copy is lost: reads all copies, one after the other, and
 * compares them with their sums. Nothing else does so for clients that read the files of the tiers themselves.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile } from "../storage/block-file.ts";

/** From the begin of one round to that of the next, at least. */
const roundMs = 24 * 3600 * 1000;
/** Until what was being written is looked at again. */
const writtenMs = 1000;

export interface ScrubberOptions {
  readonly blockStore: BlockStore;
  /** At most; 0: nothing is looked at. */
  readonly bytesPerSecond: number;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** Runs until the signal ends it. */
export async function scrub(options: ScrubberOptions, signal: AbortSignal): Promise<void> {
  const { blockStore, bytesPerSecond, clock, logger } = options;
  if (bytesPerSecond === 0) return;
  await blockStore.scanned;
  const rateLimit = async (bytes: number): Promise<void> => {
    await sleepOn(clock, (bytes / bytesPerSecond) * 1000, signal);
    signal.throwIfAborted();
  };
  while (!signal.aborted) {
    const beginMs = clock.monotonicMs();
    let written: BlockFile[] = [];
    const compare = async (blockFile: BlockFile): Promise<void> => {
      if (blockFile.dropped) return;
      if (blockFile.writers > 0) {
        written.push(blockFile);
        return;
      }
      await blockStore.checks.check(blockFile, rateLimit).catch((err: unknown) => {
        logger.debug({ err, blockFile: blockFile.key }, "a copy was not compared with its sums");
      });
    };
    // Those first that nobody may read directly before.
    const unsure = new WeakSet<BlockFile>();
    for await (const blockFile of blockStore.inTurns(signal)) {
      if (!blockFile.isUnsure) continue;
      unsure.add(blockFile);
      await compare(blockFile);
    }
    for await (const blockFile of blockStore.inTurns(signal)) {
      if (!unsure.has(blockFile)) await compare(blockFile);
    }
    // What is written all the time is left to the next round.
    while (written.length > 0 && !signal.aborted && clock.monotonicMs() < beginMs + roundMs) {
      await sleepOn(clock, writtenMs, signal);
      const left = new Set(written);
      written = [];
      for (const blockFile of left) if (!signal.aborted) await compare(blockFile);
    }
    await sleepOn(clock, beginMs + roundMs - clock.monotonicMs(), signal);
  }
}
