/**
 * The tiers of a worker, the fastest first: what they may hold, what they hold, and in which order that would go. Only numbers
 * are moved here; files are the store's.
 *
 * Invariants
 * 1. A tier's used bytes never exceed its quota, but after a start: until it is known what it holds, and where that is more than
 *    it may hold now. Nor do they exceed what its disks have for it, as far as that is known.
 * 2. The quota of a MEM tier is at most half of what its file system has free, with what it holds already.
 */
import type { TierConfig } from "../../lib/config/config.ts";
import type { Logger } from "../../lib/logger.ts";
import { IndexedHeap } from "../../lib/collections/indexed-heap.ts";
import type { Medium, TierUsage } from "../../rpc/protocol/namespace.ts";
import type { BlockFile } from "../storage/block-file.ts";
import type { DiskLimits } from "../../lib/os/disk-calls.ts";
import { TierDirectory } from "./directory.ts";

export class Tier {
  /** 0 is the fastest. */
  readonly place: number;
  readonly medium: Medium;
  readonly directories: readonly TierDirectory[];
  quotaBytes: number;
  /** Those that lie here, by their warmth. */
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

  /** What it may hold: its quota, or less where its disks have not as much for it. */
  get limitBytes(): number {
    const open = this.directories.filter(({ failure }) => failure === undefined);
    const isFirstOnDisk = ({ device }: TierDirectory, i: number) =>
      device === undefined || open.findIndex((each) => each.device === device) === i;
    const freeBytes = open.filter(isFirstOnDisk).reduce((sum, each) => sum + each.freeBytes, 0);
    return Math.min(this.quotaBytes, this.usedBytes + freeBytes);
  }

  /** Whether some disk of it works. */
  get isInService(): boolean {
    return this.directories.some(({ failure }) => failure === undefined);
  }

  /**
   * Where a block file goes that is made or moved here: into the directory in service that is the least full for its size, of those
   * without a file of it, neither the one that it has now nor a former one that somebody still reads. `undefined` when there is none.
   */
  directoryFor(blockFile?: BlockFile): TierDirectory | undefined {
    const taken = new Set(blockFile?.formerFiles.map(({ directory }) => directory));
    if (blockFile !== undefined) taken.add(blockFile.directory);
    const open = this.directories.filter((each) => each.failure === undefined && !taken.has(each));
    const isEmptier = (one: TierDirectory, other: TierDirectory) =>
      fullness(one) - fullness(other) || one.usedBytes - other.usedBytes;
    return open.sort(isEmptier)[0];
  }
}

/** From 0 to 1: the part that is taken of what a disk has for us. 0 while that is not known. */
function fullness({ usedBytes, freeBytes }: TierDirectory): number {
  return freeBytes === 0 ? 1 : usedBytes / (usedBytes + freeBytes);
}

/**
 * Opens the directories of all tiers. `machineRun`: see `TierDirectory`; `limits` are those of each directory.
 * @throws WeirError when one cannot be used; none stays open then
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
 * Cuts the quotas of MEM tiers to half of what their file systems have for them. As long as it is not known what a tier holds
 * already, all of the file system counts.
 */
export async function limitMemory(
  tiers: readonly Tier[],
  { isUsageKnown, logger }: { readonly isUsageKnown: boolean; readonly logger: Logger },
): Promise<void> {
  for (const tier of tiers) {
    if (tier.medium !== "MEM") continue;
    const rooms = new Map<number, number>();
    for (const directory of tier.directories) {
      const { device, totalBytes, freeBytes } = await directory.fileSystem();
      rooms.set(device, isUsageKnown ? freeBytes : totalBytes);
    }
    const held = isUsageKnown ? tier.usedBytes : 0;
    const limit = Math.floor([...rooms.values()].reduce((sum, bytes) => sum + bytes, held) / 2);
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
