/**
 * In which tier a block file lies, from its beginning on: one that outgrows its tier, that is pinned elsewhere, whose disk
 * fails, that is hardly used or used much, moves as a whole. Readers do not notice: they read on in the former file.
 */
import { hasCode } from "../../lib/errors.ts";
import type { Medium } from "../../rpc/protocol/namespace.ts";
import type { BlockFile } from "../storage/block-file.ts";
import type { BlockFileMoves } from "../storage/moves.ts";
import type { ReplicaChecks } from "../integrity/replica-checks.ts";
import { isFullDisk } from "../integrity/disk-errors.ts";
import { isEvictable, isMovable } from "./eviction.ts";
import { isClearlyWarmer } from "./eviction-order.ts";
import { colderThan, type Capacity } from "./capacity.ts";
import type { Tier } from "./tiers.ts";

export interface PlacementOptions {
  readonly tiers: readonly Tier[];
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
   * Moves a block file that has outgrown its disk or its tier to where there is room for `bytes` more, which are charged then: another
   * disk of the tier, else a slower tier, else a faster one. The caller is the only one that adds to it. The former file stays as
   * long as it is leased. False when no tier has the room.
   */
  async outgrow(blockFile: BlockFile, bytes: number): Promise<boolean> {
    const own = blockFile.tier;
    const faster = this.#options.tiers.slice(0, own.place);
    return await this.#moveToFirst([own, ...this.#below(blockFile), ...faster], blockFile, bytes);
  }

  /**
   * Moves a block file from memory to the fastest disk tier with space, evicting cache if needed.
   * The caller must be its only writer. Returns false if no disk tier has space.
   */
  async moveToDisk(blockFile: BlockFile): Promise<boolean> {
    const disks = this.#options.tiers.filter(({ medium }) => medium !== "MEM");
    return await this.#moveToFirst(disks, blockFile, 0);
  }

  async #moveToFirst(
    inOrder: readonly Tier[],
    blockFile: BlockFile,
    bytes: number,
  ): Promise<boolean> {
    const { space, moves } = this.#options;
    const { kept } = blockFile;
    const all = blockFile.bytes + bytes;
    // What was never synced was not promised to survive a start of the machine.
    const mayLieIn = (tier: Tier) =>
      tier.directoryFor(blockFile) !== undefined &&
      (blockFile.syncedRevision === 0 || canLieIn(blockFile, tier.medium));
    const hasSpace = (tier: Tier) =>
      mayLieIn(tier) &&
      space.make(tier, all, kept) &&
      (tier.directoryFor(blockFile)?.freeBytes ?? 0) >= all;
    for (const tier of inOrder) {
      while (hasSpace(tier)) {
        try {
          await this.alone(blockFile, () => moves.move(blockFile, tier, { bytes, salvage: false }));
          return true;
        } catch (error) {
          // That disk is known to be full now.
          if (!isFullDisk(error)) throw error;
        }
      }
    }
    return false;
  }

  /**
   * The medium that a copy is pinned in, if it is to go there: it does not lie there, and may. What has to be kept never goes from a
   * disk to memory.
   */
  mediumFor(blockFile: BlockFile): Medium | undefined {
    const medium = this.#options.space.pinned.get(blockFile.id.inode);
    const isFine =
      medium === undefined ||
      // It is to be repaired first.
      blockFile.damaged.size > 0 ||
      medium === blockFile.directory.medium ||
      !canLieIn(blockFile, medium);
    return isFine ? undefined : medium;
  }

  /**
   * Moves a copy to a tier of the medium, before which cached copies that are not pinned give way. False when none has the
   * room; one that is being written or loaded stays for now.
   * @throws WeirError `Corrupt` when it turns out to be damaged: it stays where it is
   */
  async place(blockFile: BlockFile, medium: Medium): Promise<boolean> {
    // It may have been moved there meanwhile.
    const isDone = blockFile.dropped || blockFile.tier.medium === medium;
    if (blockFile.writers > 0 || isDone) return true;
    const { tiers, space } = this.#options;
    const tier = tiers.find(
      (each) =>
        each.medium === medium &&
        each.directoryFor(blockFile) !== undefined &&
        space.make(each, blockFile.bytes, false),
    );
    return this.#moveTo(tier, blockFile);
  }

  /**
   * Moves what is kept off a disk that fails, as far as that gives it. False when no tier has the room; one that is being
   * written stays for now.
   */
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
   * Moves a block file to a slower tier, where at most colder copies go for it. False when it is colder than all that lies
   * there, or cannot be moved.
   * @throws WeirError as `place`
   */
  async demote(blockFile: BlockFile): Promise<boolean> {
    if (!isMovable(blockFile) || blockFile.dropped) return false;
    const { space } = this.#options;
    const { bytes } = blockFile;
    const evictionScore = blockFile.tier.blockFiles.rankOf(blockFile)!;
    const tier = this.#below(blockFile)
      .filter((each) => this.#canTake(each, blockFile))
      .find((each) => space.isThere(each, bytes) || space.makeOfColder(each, bytes, evictionScore));
    return this.#moveTo(tier, blockFile);
  }

  /**
   * Moves a block file to the fastest tier that has room for it, or where it is clearly warmer than others that can change
   * places with it; `isAsked`: than others that are colder at all. False when it is not worth it.
   * @throws WeirError as `place`
   */
  async promote(blockFile: BlockFile, { isAsked } = { isAsked: false }): Promise<boolean> {
    const { tiers, space } = this.#options;
    for (const tier of tiers) {
      const isWorthIt = () =>
        tier.place < blockFile.tier.place &&
        blockFile.writers === 0 &&
        !blockFile.dropped &&
        // Where it is pinned in a medium, others have it lie there.
        space.pinned.get(blockFile.id.inode) === undefined &&
        this.#canTake(tier, blockFile);
      if (!isWorthIt()) continue;
      if (!space.isThere(tier, blockFile.bytes)) await this.#clear(tier, blockFile, isAsked);
      // Somebody may have begun to write to it meanwhile, or have moved it.
      if (isWorthIt() && space.isThere(tier, blockFile.bytes)) return this.#moveTo(tier, blockFile);
    }
    return false;
  }

  /** Runs what has to be the only one that changes the files of a block file. */
  async alone(blockFile: BlockFile, action: () => Promise<void>): Promise<void> {
    blockFile.writers += 1;
    const acting = action();
    blockFile.stillness = acting.catch(() => undefined);
    try {
      await acting;
    } finally {
      // Both at once: who waited for the one looks at the other.
      blockFile.writers -= 1;
      blockFile.stillness = undefined;
      // All of it turned out to be damaged meanwhile, and went.
      if (blockFile.blocks.size === 0 && blockFile.writers === 0) this.#options.drop(blockFile);
    }
  }

  /** Whether copies of the file are to lie where this one lies. */
  isPinnedHere({ id, tier }: BlockFile): boolean {
    return this.#options.space.pinned.get(id.inode) === tier.medium;
  }

  /** Makes room for a block file in a tier of those that are clearly colder, or `anyColder`, if they are enough. */
  async #clear(tier: Tier, blockFile: BlockFile, anyColder: boolean): Promise<void> {
    const { space } = this.#options;
    const evictionScore = blockFile.tier.blockFiles.rankOf(blockFile)!;
    const { highBytes } = space.watermarksOf(tier);
    let left = tier.usedBytes + blockFile.bytes;
    const leaving: BlockFile[] = [];
    for (const other of colderThan(tier, evictionScore)) {
      const isWorthIt = anyColder || isClearlyWarmer(evictionScore, tier.blockFiles.rankOf(other)!);
      if (left <= highBytes || !isWorthIt) break;
      if (!isMovable(other) || this.isPinnedHere(other)) continue;
      leaving.push(other);
      left -= other.bytes;
    }
    if (left > highBytes) return;
    for (const other of leaving) await this.leave(other);
  }

  /**
   * Has a block file give way: to a slower tier, or for good where nothing colder lies there and it need not be kept. False when
   * it stays.
   */
  async leave(blockFile: BlockFile): Promise<boolean> {
    const { space } = this.#options;
    if (await this.demote(blockFile)) return true;
    if (!isEvictable(blockFile) || space.pinned.has(blockFile.id.inode)) return false;
    if (!blockFile.dropped) space.evict(blockFile);
    return true;
  }

  #canTake(tier: Tier, blockFile: BlockFile): boolean {
    return canLieIn(blockFile, tier.medium) && tier.directoryFor(blockFile) !== undefined;
  }

  #below({ tier }: BlockFile): readonly Tier[] {
    return this.#options.tiers.slice(tier.place + 1);
  }

  async #moveTo(
    tier: Tier | undefined,
    blockFile: BlockFile,
    { salvage } = { salvage: false },
  ): Promise<boolean> {
    if (tier === undefined) return false;
    const { moves, checks, changed } = this.#options;
    try {
      await this.alone(blockFile, () => moves.move(blockFile, tier, { bytes: 0, salvage }));
    } catch (error) {
      if (hasCode(error, "Corrupt")) await checks.check(blockFile);
      throw error;
    }
    changed(blockFile);
    return true;
  }
}

/** What nobody else has must survive a start of the machine where it did before. */
function canLieIn({ kept, directory }: BlockFile, medium: Medium): boolean {
  return !kept || medium !== "MEM" || directory.medium === "MEM";
}
