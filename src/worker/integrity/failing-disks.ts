/**
 * Empties directories whose disks fail: what is cached there goes, what is kept goes to others, as far as the disk still
 * gives it. What finds no other place here is endangered: masters are told, and have other workers keep it. Where a disk hangs all
 * stays as it is, since it may answer again, but what is kept there is endangered meanwhile.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { isHang } from "./disk-errors.ts";
import type { TierDirectory } from "../tiers/directory.ts";

/** How often they are looked for, and what found no room elsewhere is tried again. */
const lookEveryMs = 5000;

export interface FailingDisksOptions {
  readonly blockStore: BlockStore;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** Runs until the signal ends it. */
export async function emptyFailingDisks(
  options: FailingDisksOptions,
  signal: AbortSignal,
): Promise<void> {
  const { blockStore, clock, logger } = options;
  const known = new Set<TierDirectory>();
  const stuck = new Set<TierDirectory>();
  while (!signal.aborted) {
    for (const directory of blockStore.tiers.flatMap((tier) => tier.directories)) {
      const { path, failure } = directory;
      if (failure === undefined) {
        if (known.delete(directory)) logger.warn({ path }, "a tier directory is used again");
        continue;
      }
      if (!known.has(directory))
        logger.error({ path, failure }, "a tier directory is out of service");
      known.add(directory);
      if (directory.hangs) continue;
      const left = await empty(directory, options, signal);
      if (left === 0 || stuck.has(directory)) continue;
      stuck.add(directory);
      logger.error(
        { path, left },
        "what is kept on a failing disk has no other place here: other workers are to keep it",
      );
    }
    await sleepOn(clock, lookEveryMs, signal);
  }
}

/** Returns how many block files found no room elsewhere. */
async function empty(
  directory: TierDirectory,
  { blockStore, logger }: FailingDisksOptions,
  signal: AbortSignal,
): Promise<number> {
  let left = 0;
  for (const blockFile of [...blockStore.blockFiles]) {
    if (signal.aborted) return left;
    if (blockFile.directory !== directory || blockFile.writers > 0) continue;
    if (!blockFile.kept) {
      blockStore.drop(blockFile);
      continue;
    }
    try {
      const isMoved = await blockStore.placement.rescue(blockFile);
      if (isMoved || blockFile.dropped || blockFile.writers > 0) continue;
      left++;
    } catch (err) {
      logger.warn({ err, blockFile: blockFile.key }, "what is kept cannot be moved off its disk");
      // Masters are told what cannot be read, and have it copied from others.
      if (!isHang(err)) await blockStore.checks.check(blockFile).catch(() => undefined);
    }
    if (!blockFile.isStranded) blockStore.strand(blockFile);
  }
  return left;
}
