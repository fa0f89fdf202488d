/**
 * Empties directories on failing disks: drops clean replicas and moves dirty ones to other
 * directories. Dirty replicas that cannot move are reported as endangered, so that the leader
 * re-replicates them. A hung disk may recover, so its dirty replicas are only reported.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { isHang } from "../tiers/disk-errors.ts";
import type { TierDirectory } from "../tiers/directory.ts";

/** Interval between checks for failed directories, and between retries of failed moves. */
const checkIntervalMs = 5000;

export interface FailingDisksOptions {
  readonly blockStore: BlockStore;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** Periodically moves block files off failing disks, until `signal` aborts. */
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
        if (known.delete(directory)) logger.warn({ path }, "a tier directory is back in service");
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
        "no local space for the dirty replicas of a failing disk; other workers must take them",
      );
    }
    await sleepOn(clock, checkIntervalMs, signal);
  }
}

/** Empties a directory. Returns the number of block files that did not fit elsewhere. */
async function empty(
  directory: TierDirectory,
  { blockStore, logger }: FailingDisksOptions,
  signal: AbortSignal,
): Promise<number> {
  let left = 0;
  const here = blockStore.index.inTurns((each) => each.directory === directory, signal);
  for await (const blockFile of here) {
    if (blockFile.directory !== directory || blockFile.writers > 0) continue;
    if (!blockFile.dirty) {
      blockStore.dropClean(blockFile);
      continue;
    }
    try {
      const isMoved = await blockStore.placement.rescue(blockFile);
      if (isMoved || blockFile.dropped || blockFile.writers > 0) continue;
      left++;
    } catch (err) {
      logger.warn(
        { err, blockFile: blockFile.key },
        "failed to move a dirty replica off a failing disk",
      );
      // Verify the replica, so that any unreadable blocks are reported to the masters for repair.
      if (!isHang(err)) await blockStore.checks.check(blockFile).catch(() => undefined);
    }
    if (!blockFile.isStranded) blockStore.tracked.strand(blockFile);
  }
  return left;
}
