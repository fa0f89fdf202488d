/**
 * In which tier a container lies, from its beginning on: one that outgrows its tier, that is pinned elsewhere, whose disk
 * fails, that is hardly used or used much, moves as a whole. Readers do not notice: they read on in the former file.
 */
import { hasCode } from "../../lib/errors.ts";
import type { Medium } from "../../rpc/protocol/namespace.ts";
import type { Container } from "../storage/block-file.ts";
import type { ContainerMoves } from "../storage/moves.ts";
import type { CopyChecks } from "../integrity/replica-checks.ts";
import { isFullDisk } from "../integrity/disk-errors.ts";
import { isEvictable, isMovable } from "./eviction.ts";
import { isClearlyWarmer } from "./eviction-order.ts";
import { colderThan, type Room } from "./capacity.ts";
import type { Tier } from "./tiers.ts";

export interface PlacementOptions {
  readonly tiers: readonly Tier[];
  readonly room: Room;
  readonly moves: ContainerMoves;
  readonly checks: CopyChecks;
  readonly changed: (container: Container) => void;
  readonly drop: (container: Container) => void;
}

export class Placement {
  readonly #options: PlacementOptions;

  constructor(options: PlacementOptions) {
    this.#options = options;
  }

  /**
   * Moves a container that has outgrown its disk or its tier to where there is room for `bytes` more, which are charged then: another
   * disk of the tier, else a slower tier, else a faster one. The caller is the only one that adds to it. The former file stays as
   * long as it is leased. False when no tier has the room.
   */
  async outgrow(container: Container, bytes: number): Promise<boolean> {
    const own = container.tier;
    const faster = this.#options.tiers.slice(0, own.place);
    return await this.#moveToFirst([own, ...this.#below(container), ...faster], container, bytes);
  }

  /**
   * Moves a container from memory to the fastest disk tier with space, evicting cache if needed.
   * The caller must be its only writer. Returns false if no disk tier has space.
   */
  async moveToDisk(container: Container): Promise<boolean> {
    const disks = this.#options.tiers.filter(({ medium }) => medium !== "MEM");
    return await this.#moveToFirst(disks, container, 0);
  }

  async #moveToFirst(
    inOrder: readonly Tier[],
    container: Container,
    bytes: number,
  ): Promise<boolean> {
    const { room, moves } = this.#options;
    const { kept } = container;
    const all = container.bytes + bytes;
    // What was never synced was not promised to survive a start of the machine.
    const mayLieIn = (tier: Tier) =>
      tier.directoryFor(container) !== undefined &&
      (container.syncedRevision === 0 || canLieIn(container, tier.medium));
    const hasRoom = (tier: Tier) =>
      mayLieIn(tier) &&
      room.make(tier, all, kept) &&
      (tier.directoryFor(container)?.freeBytes ?? 0) >= all;
    for (const tier of inOrder) {
      while (hasRoom(tier)) {
        try {
          await this.alone(container, () => moves.move(container, tier, { bytes, salvage: false }));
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
  mediumFor(container: Container): Medium | undefined {
    const medium = this.#options.room.pinned.get(container.id.inode);
    const isFine =
      medium === undefined ||
      // It is to be repaired first.
      container.damaged.size > 0 ||
      medium === container.directory.medium ||
      !canLieIn(container, medium);
    return isFine ? undefined : medium;
  }

  /**
   * Moves a copy to a tier of the medium, before which cached copies that are not pinned give way. False when none has the
   * room; one that is being written or loaded stays for now.
   * @throws WeirError `Corrupt` when it turns out to be damaged: it stays where it is
   */
  async place(container: Container, medium: Medium): Promise<boolean> {
    // It may have been moved there meanwhile.
    const isDone = container.dropped || container.tier.medium === medium;
    if (container.writers > 0 || isDone) return true;
    const { tiers, room } = this.#options;
    const tier = tiers.find(
      (each) =>
        each.medium === medium &&
        each.directoryFor(container) !== undefined &&
        room.make(each, container.bytes, false),
    );
    return this.#moveTo(tier, container);
  }

  /**
   * Moves what is kept off a disk that fails, as far as that gives it. False when no tier has the room; one that is being
   * written stays for now.
   */
  async rescue(container: Container): Promise<boolean> {
    if (container.writers > 0 || container.dropped) return false;
    const { tiers, room } = this.#options;
    const tier = tiers.find(
      (each) =>
        (each.medium !== "MEM" || each === container.tier) &&
        each.directoryFor(container) !== undefined &&
        room.make(each, container.bytes, true),
    );
    return this.#moveTo(tier, container, { salvage: true });
  }

  /**
   * Moves a container to a slower tier, where at most colder copies go for it. False when it is colder than all that lies
   * there, or cannot be moved.
   * @throws WeirError as `place`
   */
  async demote(container: Container): Promise<boolean> {
    if (!isMovable(container) || container.dropped) return false;
    const { room } = this.#options;
    const { bytes } = container;
    const warmth = container.tier.containers.rankOf(container)!;
    const tier = this.#below(container)
      .filter((each) => this.#canTake(each, container))
      .find((each) => room.isThere(each, bytes) || room.makeOfColder(each, bytes, warmth));
    return this.#moveTo(tier, container);
  }

  /**
   * Moves a container to the fastest tier that has room for it, or where it is clearly warmer than others that can change
   * places with it; `isAsked`: than others that are colder at all. False when it is not worth it.
   * @throws WeirError as `place`
   */
  async promote(container: Container, { isAsked } = { isAsked: false }): Promise<boolean> {
    const { tiers, room } = this.#options;
    for (const tier of tiers) {
      const isWorthIt = () =>
        tier.place < container.tier.place &&
        container.writers === 0 &&
        !container.dropped &&
        // Where it is pinned in a medium, others have it lie there.
        room.pinned.get(container.id.inode) === undefined &&
        this.#canTake(tier, container);
      if (!isWorthIt()) continue;
      if (!room.isThere(tier, container.bytes)) await this.#clear(tier, container, isAsked);
      // Somebody may have begun to write to it meanwhile, or have moved it.
      if (isWorthIt() && room.isThere(tier, container.bytes)) return this.#moveTo(tier, container);
    }
    return false;
  }

  /** Runs what has to be the only one that changes the files of a container. */
  async alone(container: Container, action: () => Promise<void>): Promise<void> {
    container.writers += 1;
    const acting = action();
    container.stillness = acting.catch(() => undefined);
    try {
      await acting;
    } finally {
      // Both at once: who waited for the one looks at the other.
      container.writers -= 1;
      container.stillness = undefined;
      // All of it turned out to be damaged meanwhile, and went.
      if (container.blocks.size === 0 && container.writers === 0) this.#options.drop(container);
    }
  }

  /** Whether copies of the file are to lie where this one lies. */
  isPinnedHere({ id, tier }: Container): boolean {
    return this.#options.room.pinned.get(id.inode) === tier.medium;
  }

  /** Makes room for a container in a tier of those that are clearly colder, or `anyColder`, if they are enough. */
  async #clear(tier: Tier, container: Container, anyColder: boolean): Promise<void> {
    const { room } = this.#options;
    const warmth = container.tier.containers.rankOf(container)!;
    const { highBytes } = room.watermarksOf(tier);
    let left = tier.usedBytes + container.bytes;
    const leaving: Container[] = [];
    for (const other of colderThan(tier, warmth)) {
      const isWorthIt = anyColder || isClearlyWarmer(warmth, tier.containers.rankOf(other)!);
      if (left <= highBytes || !isWorthIt) break;
      if (!isMovable(other) || this.isPinnedHere(other)) continue;
      leaving.push(other);
      left -= other.bytes;
    }
    if (left > highBytes) return;
    for (const other of leaving) await this.leave(other);
  }

  /**
   * Has a container give way: to a slower tier, or for good where nothing colder lies there and it need not be kept. False when
   * it stays.
   */
  async leave(container: Container): Promise<boolean> {
    const { room } = this.#options;
    if (await this.demote(container)) return true;
    if (!isEvictable(container) || room.pinned.has(container.id.inode)) return false;
    if (!container.dropped) room.evict(container);
    return true;
  }

  #canTake(tier: Tier, container: Container): boolean {
    return canLieIn(container, tier.medium) && tier.directoryFor(container) !== undefined;
  }

  #below({ tier }: Container): readonly Tier[] {
    return this.#options.tiers.slice(tier.place + 1);
  }

  async #moveTo(
    tier: Tier | undefined,
    container: Container,
    { salvage } = { salvage: false },
  ): Promise<boolean> {
    if (tier === undefined) return false;
    const { moves, checks, changed } = this.#options;
    try {
      await this.alone(container, () => moves.move(container, tier, { bytes: 0, salvage }));
    } catch (error) {
      if (hasCode(error, "Corrupt")) await checks.check(container);
      throw error;
    }
    changed(container);
    return true;
  }
}

/** What nobody else has must survive a start of the machine where it did before. */
function canLieIn({ kept, directory }: Container, medium: Medium): boolean {
  return !kept || medium !== "MEM" || directory.medium === "MEM";
}
