/**
 * Capacity accounting and eviction order for a worker's tiers. The block store owns the files.
 *
 * Invariants
 * 1. A tier's usage stays within its quota and known disk space, except for data found at startup.
 * 2. A MEM tier's quota is at most half the sum of its usage and its file system's free space.
 */
import type { TierConfig } from "../../lib/config/config.ts";
import type { Logger } from "../../lib/logger.ts";
import { IndexedHeap } from "../../lib/collections/indexed-heap.ts";
import type { Medium, TierUsage } from "../../rpc/protocol/namespace.ts";
import type { BlockFile } from "../storage/block-file.ts";
import type { DiskLimits } from "../../lib/os/disk-calls.ts";
import { TierDirectory } from "./directory.ts";

export class Tier {
  /** Index of the tier; 0 is the fastest. */
  readonly place: number;
  readonly medium: Medium;
  readonly directories: readonly TierDirectory[];
  quotaBytes: number;
  /** The tier's block files, ordered by eviction score. */
  readonly blockFiles = new IndexedHeap<BlockFile>();

  constructor(options: Pick<Tier, "place" | "medium" | "directories" | "quotaBytes">) {
    this.place = options.place;
    this.medium = options.medium;
    this.directories = options.directories;
    this.quotaBytes = options.quotaBytes;
  }

  get usedBytes(): number {
    return this.directories.reduce((sum, { usedBytes }) => sum + usedBytes, 0);
  }

  /** Effective capacity: the quota, limited by the available disk space. */
  get limitBytes(): number {
    const open = this.directories.filter(({ failure }) => failure === undefined);
    const isFirstOnDisk = ({ device }: TierDirectory, i: number) =>
      device === undefined || open.findIndex((each) => each.device === device) === i;
    const freeBytes = open.filter(isFirstOnDisk).reduce((sum, each) => sum + each.freeBytes, 0);
    return Math.min(this.quotaBytes, this.usedBytes + freeBytes);
  }

  /** Whether at least one directory is usable. */
  get isInService(): boolean {
    return this.directories.some(({ failure }) => failure === undefined);
  }

  /** Returns the least full usable directory without a current or old file of `blockFile`. */
  directoryFor(blockFile?: BlockFile): TierDirectory | undefined {
    const taken = new Set(blockFile?.formerFiles.map(({ directory }) => directory));
    if (blockFile !== undefined) taken.add(blockFile.directory);
    const open = this.directories.filter((each) => each.failure === undefined && !taken.has(each));
    const isEmptier = (one: TierDirectory, other: TierDirectory) =>
      fullness(one) - fullness(other) || one.usedBytes - other.usedBytes;
    return open.sort(isEmptier)[0];
  }
}

/** Returns the used fraction of a directory's capacity, or 0 if the capacity is unknown. */
function fullness({ usedBytes, freeBytes }: TierDirectory): number {
  return freeBytes === 0 ? 1 : usedBytes / (usedBytes + freeBytes);
}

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

/**
 * Caps each MEM tier's quota at half of the space available to it (its usage plus free space).
 * Until its usage is known, the cap is half of the file system's total size.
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
      "quota of the MEM tier cut to half of what its file system has free",
    );
    tier.quotaBytes = limit;
  }
}

export function usageOf(tiers: readonly Tier[]): TierUsage[] {
  return tiers.map(({ medium, quotaBytes, usedBytes }) => ({ medium, quotaBytes, usedBytes }));
}
