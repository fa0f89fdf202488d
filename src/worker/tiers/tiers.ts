/**
 * Opens a worker's tiers and limits their quotas. The block store owns the files.
 *
 * Invariant: a MEM tier's quota is at most half of its usage plus half of the free space.
 */
import type { TierConfig } from "../../lib/config/config.ts";
import type { Logger } from "../../lib/logger.ts";
import type { TierUsage } from "../../rpc/protocol/namespace.ts";
import type { DiskLimits } from "../../lib/os/disk-calls.ts";
import { TierDirectory } from "./directory.ts";
import { Tier } from "../storage/block-file.ts";

/**
 * Opens all tier directories. `machineRun` is the boot id; `limits` apply per directory.
 * @throws WeirError if one cannot be opened, after closing the others
 */
export async function openTiers(
  configs: readonly TierConfig[],
  machineRun: number,
  limits?: DiskLimits,
): Promise<Tier[]> {
  const opened: TierDirectory[] = [];
  const tiers: Tier[] = [];
  try {
    for (const [place, { medium, directories: paths, quotaBytes }] of configs.entries()) {
      const directories: TierDirectory[] = [];
      for (const path of paths) {
        const directory = await TierDirectory.open(path, medium, machineRun, limits);
        opened.push(directory);
        directories.push(directory);
      }
      tiers.push(new Tier({ place, medium, directories, quotaBytes }));
    }
    return tiers;
  } catch (error) {
    await Promise.all(opened.map((directory) => directory.close()));
    throw error;
  }
}

/** Enforces the invariant. Until usage is known, uses the file system's total size instead. */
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
      "quota of the MEM tier cut to half of what its file system has free",
    );
    tier.quotaBytes = limit;
  }
}

export function usageOf(tiers: readonly Tier[]): TierUsage[] {
  return tiers.map(({ medium, quotaBytes, usedBytes }) => ({ medium, quotaBytes, usedBytes }));
}
