/**
 * Chooses a new tier for a block file that grows, is pinned, is on a failing disk, or becomes hot
 * or cold. Files move whole, and open readers continue on the old file.
 */
import { hasCode } from "../../lib/errors.ts";
import type { Medium } from "../../rpc/protocol/types/workers.ts";
import type { BlockFile, Tier } from "../block-files/block-file.ts";
import type { BlockFileMoves, MoveOptions, Rewrite } from "./moves.ts";
import type { ReplicaChecks } from "../block-files/replica-checks.ts";
import { isFullDisk } from "../tiers/disk-errors.ts";
import { isEvictable, isMovable } from "../eviction/eviction.ts";
import type { BlockFileIndex } from "../block-files/block-file-index.ts";
import type { Capacity } from "./capacity.ts";

export interface PlacementOptions {
  readonly tiers: readonly Tier[];
  readonly index: BlockFileIndex;
  readonly space: Capacity;
  readonly moves: BlockFileMoves;
  readonly checks: ReplicaChecks;
  readonly changed: (blockFile: BlockFile) => void;
  readonly drop: (blockFile: BlockFile) => void;
}

export class Placement {
  readonly #options: PlacementOptions;

  constructor(options: PlacementOptions) {
    this.#options = options;
  }

  /**
   * Moves a growing block file and reserves `bytes` more. Tries the tier's other disks, then slower
   * tiers, then faster ones. The caller must be the only writer. Returns false if all are full.
   */
  async outgrow(blockFile: BlockFile, bytes: number): Promise<boolean> {
    const own = blockFile.tier;
    const faster = this.#options.tiers.slice(0, own.level);
    return await this.#moveToFirst([own, ...this.#below(blockFile), ...faster], blockFile, {
      bytes,
    });
  }

  /**
   * Moves a block file from memory to the fastest disk tier with space, evicting cache if needed.
   * The caller must be its only writer. Returns false if no disk tier has space.
   * @param options.pack Stores it in a pack file. It must be small and complete.
   */
  async moveToDisk(blockFile: BlockFile, { pack = false } = {}): Promise<boolean> {
    return await this.#moveToFirst(this.#disks, blockFile, { bytes: 0, pack });
  }

  /**
   * Like `moveToDisk`, for a block file that will grow by `bytes`, which it reserves. It does not
   * sync, so the block file may return to memory if the disk fills up.
   */
  async continueOnDisk(blockFile: BlockFile, bytes: number): Promise<boolean> {
    const isPinned = this.#options.space.pinned.get(blockFile.id.inode) === "MEM";
    if (blockFile.directory.persistent || isPinned) return false;
    return await this.#moveToFirst(this.#disks, blockFile, { bytes, isLazy: true });
  }

  /** Returns the fastest disk tier with space for `bytes` of dirty data, evicting cache if needed. */
  diskFor(bytes: number): Tier | undefined {
    return this.#disks.find(
      (tier) =>
        this.#options.space.make(tier, bytes, true) &&
        (tier.directoryFor()?.freeBytes ?? 0) >= bytes,
    );
  }

  get #disks(): readonly Tier[] {
    return this.#options.tiers.filter(({ medium }) => medium !== "MEM");
  }

  async #moveToFirst(
    inOrder: readonly Tier[],
    blockFile: BlockFile,
    options: Pick<MoveOptions, "bytes" | "pack" | "isLazy">,
  ): Promise<boolean> {
    const { space, moves } = this.#options;
    const { dirty } = blockFile;
    const all = blockFile.bytes + options.bytes;
    // Dirty data that was synced to disk must not move to memory. Data that was never synced may,
    // because nobody relies on it surviving a reboot.
    const isAllowed = (tier: Tier) =>
      tier.directoryFor(blockFile) !== undefined &&
      (blockFile.syncedRevision === 0 || isAllowedMedium(blockFile, tier.medium));
    const hasSpace = (tier: Tier) =>
      isAllowed(tier) &&
      space.make(tier, all, dirty) &&
      (tier.directoryFor(blockFile)?.freeBytes ?? 0) >= all;
    for (const tier of inOrder) {
      while (hasSpace(tier)) {
        try {
          await this.exclusively(blockFile, () =>
            moves.move(blockFile, tier, { ...options, salvage: false }),
          );
          return true;
        } catch (error) {
          // If the target disk was full, the failed move has recorded that, so the next iteration
          // picks another disk.
          if (!isFullDisk(error)) throw error;
        }
      }
    }
    return false;
  }

  /**
   * If the file is pinned to another medium (such as SSD) and this replica may move there, returns
   * that medium.
   */
  mediumFor(blockFile: BlockFile): Medium | undefined {
    const medium = this.#options.space.pinned.get(blockFile.id.inode);
    const isFine =
      medium === undefined ||
      blockFile.isSecondCopy ||
      // Do not move a corrupt replica until it is repaired, because the copy would fail.
      blockFile.damaged.size > 0 ||
      medium === blockFile.directory.medium ||
      !isAllowedMedium(blockFile, medium);
    return isFine ? undefined : medium;
  }

  /**
   * Moves a replica to `medium`, evicting unpinned cache if needed. Skips one that has writers.
   * Returns false if there is no space.
   * @throws WeirError `Corrupt`, leaving the replica in place
   */
  async place(blockFile: BlockFile, medium: Medium): Promise<boolean> {
    // The block file may have been deleted, or moved to this medium, since the caller checked.
    const isDone = blockFile.dropped || blockFile.tier.medium === medium;
    if (blockFile.writers > 0 || isDone) return true;
    const { tiers, space } = this.#options;
    const tier = tiers.find(
      (each) =>
        each.medium === medium &&
        this.#canTake(each, blockFile) &&
        space.make(each, blockFile.bytes, false),
    );
    return this.#moveTo(tier, blockFile);
  }

  /** Moves a dirty replica off a failing disk. Returns false if it has writers or fits nowhere. */
  async rescue(blockFile: BlockFile): Promise<boolean> {
    if (blockFile.writers > 0 || blockFile.dropped) return false;
    const { tiers, space } = this.#options;
    const tier = tiers.find(
      (each) =>
        (each.medium !== "MEM" || each === blockFile.tier) &&
        each.directoryFor(blockFile) !== undefined &&
        space.make(each, blockFile.bytes, true),
    );
    return this.#moveTo(tier, blockFile, { salvage: true });
  }

  /**
   * Moves a block file to a slower tier, evicting only colder ones. Returns whether it moved.
   * @throws WeirError as `place`
   */
  async demote(blockFile: BlockFile): Promise<boolean> {
    if (!isMovable(blockFile) || blockFile.dropped) return false;
    const { space } = this.#options;
    const { bytes } = blockFile;
    const tier = this.#below(blockFile)
      .filter((each) => this.#canTake(each, blockFile))
      .find((each) => space.fitsBelowWatermark(each, bytes) || space.makeOfColder(each, blockFile));
    return this.#moveTo(tier, blockFile);
  }

  /**
   * Moves a block file to the fastest tier where it fits, displacing colder files if it has been
   * reused or a reader asked for the move (`isAsked`). Returns whether it moved.
   * @throws WeirError as `place`
   */
  async promote(blockFile: BlockFile, { isAsked } = { isAsked: false }): Promise<boolean> {
    const { tiers, index, space } = this.#options;
    for (const tier of tiers) {
      const isWorthIt = () =>
        tier.level < blockFile.tier.level &&
        blockFile.writers === 0 &&
        !blockFile.dropped &&
        // Do not promote a replica that is pinned to a medium. The `Pins` class decides its tier.
        space.pinned.get(blockFile.id.inode) === undefined &&
        this.#canTake(tier, blockFile);
      if (!isWorthIt()) continue;
      const mayDisplace = isAsked || index.usageOf(blockFile).isReused;
      if (mayDisplace && !space.fitsBelowWatermark(tier, blockFile.bytes))
        await this.#clear(tier, blockFile);
      // Check again: a write or another move may have started meanwhile.
      if (isWorthIt() && space.fitsBelowWatermark(tier, blockFile.bytes))
        return this.#moveTo(tier, blockFile);
    }
    return false;
  }

  /**
   * Moves a block file into a new place in a pack file, or into a file of its own, in the same
   * directory. Works even if the tier is full. The caller must be its only writer.
   * @throws WeirError as `BlockFileMoves.move`
   */
  async rewrite(blockFile: BlockFile, rewrite: Rewrite): Promise<void> {
    const { moves } = this.#options;
    // "unpack" gives the block file its own data file so that a writer can append to it. Allow that
    // move even if some data is corrupt, because it can be repaired later.
    const options = { bytes: 0, salvage: rewrite === "unpack", rewrite };
    await this.exclusively(blockFile, () => moves.move(blockFile, blockFile.tier, options));
  }

  /** Runs `action` with exclusive write access to a block file. */
  async exclusively(blockFile: BlockFile, action: () => Promise<void>): Promise<void> {
    blockFile.writers += 1;
    const acting = action();
    blockFile.exclusiveLock = acting.catch(() => undefined);
    try {
      await acting;
    } finally {
      // Decrement `writers` in the same step as releasing the lock. Otherwise a task that waited
      // for the lock would still see a writer.
      blockFile.writers -= 1;
      blockFile.exclusiveLock = undefined;
      // The action may have dropped every block as corrupt. Delete the block file if it is now
      // empty.
      if (blockFile.blocks.size === 0 && blockFile.writers === 0) this.#options.drop(blockFile);
    }
  }

  /**
   * Makes space in `tier` for `blockFile` by demoting or evicting colder block files. Does nothing if
   * that would not free enough.
   */
  async #clear(tier: Tier, blockFile: BlockFile): Promise<void> {
    const { space } = this.#options;
    const { highBytes } = space.watermarksOf(tier);
    let left = tier.usedBytes + blockFile.bytes;
    const leaving: BlockFile[] = [];
    if (blockFile.bytes > highBytes) return;
    for (const other of space.colderThan(blockFile, space.demotable(tier))) {
      if (left <= highBytes) break;
      leaving.push(other);
      left -= other.bytes;
    }
    if (left > highBytes) return;
    for (const other of leaving) await this.leave(other);
  }

  /** Demotes a block file, or else evicts it if allowed. Returns false if it stays. */
  async leave(blockFile: BlockFile): Promise<boolean> {
    const { space } = this.#options;
    if (await this.demote(blockFile)) return true;
    if (!isEvictable(blockFile) || space.isPinned(blockFile)) return false;
    if (space.shares.protects(blockFile)) return false;
    if (!blockFile.dropped) space.evict(blockFile);
    return true;
  }

  #canTake(tier: Tier, blockFile: BlockFile): boolean {
    return isAllowedMedium(blockFile, tier.medium) && tier.directoryFor(blockFile) !== undefined;
  }

  #below({ tier }: BlockFile): readonly Tier[] {
    return this.#options.tiers.slice(tier.level + 1);
  }

  async #moveTo(
    tier: Tier | undefined,
    blockFile: BlockFile,
    { salvage } = { salvage: false },
  ): Promise<boolean> {
    if (tier === undefined) return false;
    const { moves, checks, changed } = this.#options;
    try {
      await this.exclusively(blockFile, () => moves.move(blockFile, tier, { bytes: 0, salvage }));
    } catch (error) {
      if (hasCode(error, "Corrupt")) await checks.check(blockFile);
      throw error;
    }
    changed(blockFile);
    return true;
  }
}

/** Dirty data on disk must not move to memory, where a reboot would destroy it. */
function isAllowedMedium({ dirty, directory }: BlockFile, medium: Medium): boolean {
  return !dirty || medium !== "MEM" || directory.medium === "MEM";
}
