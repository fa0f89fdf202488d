/**
 * Compacts packs, the files that each store many small block files as records. Live records are
 * moved to a new pack, and the old pack is deleted once it is empty. The moves are crash-safe. They
 * also ignore the tier's quota, since otherwise a full tier could never reclaim this space.
 *
 * A tier's usage counts only live records, so eviction never waits for compaction. In exchange, a
 * tier of small files can exceed its quota by a seventh, and by more while compaction is behind.
 */
import pMap from "p-map";
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { hasCode } from "../../lib/errors.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { Logger } from "../../lib/logger.ts";
import { isFullDisk } from "../tiers/disk-errors.ts";
import type { BlockFile, Tier } from "../block-files/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { isMovable } from "../eviction/eviction.ts";
import type { Owner, Pack, Packs } from "../block-files/packs/pack.ts";

const roundIntervalMs = 1000;
const packsPerTurn = 50_000;
/**
 * Number of small block files moved concurrently, so that their writes and fsyncs can be batched.
 */
const concurrency = 64;
/**
 * A pack file is compacted once this fraction of its data has been deleted. The lower threshold
 * applies when the tier is short of space.
 */
const threshold = { normal: 1 / 2, short: 1 / 8 };

interface CompactionOptions {
  readonly blockStore: BlockStore;
  readonly failures: FailureLog;
}

/** Periodically reclaims the space of deleted data in pack files, until `signal` aborts. */
export async function watchPacks(
  options: { readonly blockStore: BlockStore; readonly logger: Logger; readonly clock: Clock },
  signal: AbortSignal,
): Promise<void> {
  const { blockStore } = options;
  const failures = new FailureLog("pack compaction", options, {
    hint: "Check the disks of this worker's tiers",
  });
  await blockStore.scanned;
  while (!signal.aborted) {
    await compactPacks({ blockStore, failures }, signal);
    await sleepOn(options.clock, roundIntervalMs, signal);
  }
}

/** Compacts the pack files with enough deleted data, starting with the emptiest. Never rejects. */
export async function compactPacks(options: CompactionOptions, signal: AbortSignal): Promise<void> {
  const { blockStore, failures } = options;
  const move = async (pack: Pack, owner: Owner): Promise<void> => {
    const blockFile =
      typeof owner === "number" ? blockStore.index.at(owner) : blockStore.peek(owner);
    if (signal.aborted || blockFile?.record?.pack !== pack) return;
    const { key } = blockFile;
    await moveOut(blockStore, blockFile).then(
      () => failures.succeeded(key),
      (err: unknown) => failures.failed(err, { blockFile: key }, key),
    );
  };
  for (const tier of blockStore.tiers) {
    for (const directory of tier.directories) {
      const packs = tier.packsIn(directory);
      const candidates = await sparsePacks(packs);
      for (const pack of candidates.sort((a, b) => deadShare(b) - deadShare(a))) {
        if (signal.aborted || directory.failure !== undefined) break;
        const isDue = pack !== packs.current && deadShare(pack) >= threshold.normal;
        if (!isDue && !isShortOfSpace(tier)) continue;
        pack.seal();
        await pMap(pack.owners, (owner) => move(pack, owner), { concurrency });
      }
    }
  }
}

async function sparsePacks({ all }: Packs): Promise<Pack[]> {
  const sparse: Pack[] = [];
  let count = 0;
  for (const pack of all) {
    if (deadShare(pack) >= threshold.short) sparse.push(pack);
    if (++count % packsPerTurn === 0) await ownLoopIteration();
  }
  return sparse;
}

async function moveOut(blockStore: BlockStore, blockFile: BlockFile): Promise<void> {
  const { placement, checks } = blockStore;
  // Skip block files that are in use or corrupt. Moving a block file that a client is reading would
  // free no space, because the client keeps the old pack file open.
  if (!isMovable(blockFile) || blockFile.damaged.size > 0) return;
  try {
    await placement.rewrite(blockFile, "repack");
  } catch (error) {
    if (hasCode(error, "Corrupt")) await checks.check(blockFile);
    // The disk is too full for a copy, so move the block file to a slower tier or evict it.
    else if (isFullDisk(error)) await placement.leave(blockFile);
    else throw error;
  }
}

function deadShare({ deadBytes, dataBytes }: Pack): number {
  return deadBytes / dataBytes;
}

function isShortOfSpace({ usedBytes, deadBytes, limitBytes }: Tier): boolean {
  return usedBytes + deadBytes > limitBytes;
}
