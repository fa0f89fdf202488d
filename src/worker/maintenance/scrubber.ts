/**
 * Verifies all replicas in the background, to find corruption while an intact replica still exists.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { Column } from "../../lib/collections/column.ts";
import type { Logger } from "../../lib/logger.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import type { Summary } from "../block-files/block-file-index.ts";

/** Minimum interval between the starts of two scrub rounds. */
const roundMs = 24 * 3600 * 1000;
/** Delay before retrying block files that were being written. */
const writtenMs = 1000;

export interface ScrubberOptions {
  readonly blockStore: BlockStore;
  /** Rate limit; 0 disables scrubbing. */
  readonly bytesPerSecond: number;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** Verifies the checksums of all replicas at most once a day, until `signal` aborts. */
export async function scrub(options: ScrubberOptions, signal: AbortSignal): Promise<void> {
  const { blockStore, bytesPerSecond, clock } = options;
  if (bytesPerSecond === 0) return;
  const failures = new FailureLog("the checksum scan", options, {
    graceMs: 0,
    hint: "Check the disks of this worker's tiers",
  });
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
        if (!signal.aborted && !blockFile.dropped)
          failures.failed(err, { blockFile: blockFile.key });
      });
    };
    // Start with the replicas that were unsynced at a reboot: they are most at risk.
    const unsure = new Column(Uint8Array);
    let rowCount = 0;
    const isUnsure = ({ row, isUnverified }: Summary): boolean => {
      unsure.set(row, Number(isUnverified));
      rowCount = row + 1;
      return isUnverified;
    };
    const isLeft = ({ row }: Summary) => row >= rowCount || unsure.get(row) === 0;
    for (const matches of [isUnsure, isLeft]) {
      for await (const each of blockStore.index.inTurns(matches, signal)) await compare(each);
    }
    // Retry the block files that were skipped because they were being written. Any that stay open
    // for the whole round are left to the next one.
    while (written.length > 0 && !signal.aborted && clock.monotonicMs() < beginMs + roundMs) {
      await sleepOn(clock, writtenMs, signal);
      const left = new Set(written);
      written = [];
      for (const blockFile of left) if (!signal.aborted) await compare(blockFile);
    }
    await sleepOn(clock, beginMs + roundMs - clock.monotonicMs(), signal);
  }
}
