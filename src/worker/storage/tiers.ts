/**
 * Opens a worker's tiers and limits their quotas. Also polls their free space, because other
 * programs may use the same disks.
 *
 * Invariant: a MEM tier's quota is at most half of the space available to it (used plus free).
 */
import type { TierConfig } from "../../lib/config/worker-config.ts";
import type { Logger } from "../../lib/logger.ts";
import type { DiskLimits } from "../../lib/os/disk-calls.ts";
import { TierDirectory } from "../tiers/directory.ts";
import { Tier } from "../block-files/block-file.ts";
import { type Clock, sleepOn } from "../../lib/clock.ts";

/**
 * Opens all tier directories. `limits` apply per directory.
 * @throws WeirError if one cannot be opened, after closing the others
 */
export async function openTiers(
  configs: readonly TierConfig[],
  bootId: number,
  limits?: DiskLimits,
): Promise<Tier[]> {
  const opened: TierDirectory[] = [];
  const tiers: Tier[] = [];
  try {
    for (const [level, { medium, directories: paths, quotaBytes }] of configs.entries()) {
      const directories: TierDirectory[] = [];
      for (const path of paths) {
        const directory = await TierDirectory.open(path, medium, bootId, limits);
        opened.push(directory);
        directories.push(directory);
      }
      tiers.push(new Tier({ level, medium, directories, quotaBytes }));
    }
    return tiers;
  } catch (error) {
    await Promise.all(opened.map((directory) => directory.close()));
    throw error;
  }
}

/**
 * Caps each memory tier's quota at half of the space available to it (its usage plus the free
 * space). Until the usage is known, uses the file system's total size instead.
 */
export async function limitMemory(
  tiers: readonly Tier[],
  { isUsageKnown, logger }: { readonly isUsageKnown: boolean; readonly logger: Logger },
): Promise<void> {
  for (const tier of tiers) {
    if (tier.medium !== "MEM") continue;
    const bytesByDevice = new Map<number, number>();
    for (const directory of tier.directories) {
      const { device, totalBytes, freeBytes } = await directory.fileSystem();
      bytesByDevice.set(device, isUsageKnown ? freeBytes : totalBytes);
    }
    const held = isUsageKnown ? tier.usedBytes : 0;
    const limit = Math.floor(
      [...bytesByDevice.values()].reduce((sum, bytes) => sum + bytes, held) / 2,
    );
    if (tier.quotaBytes <= limit) continue;
    logger.warn(
      { quotaBytes: tier.quotaBytes, limit },
      "reduced the MEM tier's quota to half of its file system's free space",
    );
    tier.quotaBytes = limit;
  }
}

const pollIntervalMs = 5000;

export async function refreshFreeSpace(tiers: readonly Tier[]): Promise<void> {
  await Promise.all(tiers.flatMap(({ directories }) => directories.map((each) => each.look())));
}

/** Measures the free space and the quarantine of all tiers periodically, until `signal` aborts. */
export async function watchFreeSpace(
  { tiers, clock }: { readonly tiers: readonly Tier[]; readonly clock: Clock },
  signal: AbortSignal,
): Promise<void> {
  while (!signal.aborted) {
    await refreshFreeSpace(tiers);
    const directories = tiers.flatMap((tier) => tier.directories);
    // A failing disk is reported by other means.
    await Promise.allSettled(directories.map(({ quarantine }) => quarantine.check(clock.wallMs())));
    await sleepOn(clock, pollIntervalMs, signal);
  }
}
