/**
 * Takes exclusive leases ahead of a program that removes a tree, so that it does not wait for a log
 * entry in every directory. A wrong guess is cheap: the request recalls no lease of another client,
 * and unused leases are soon downgraded.
 */
import type { InodeId } from "../../lib/ids.ts";
import { maxLeaseBatch, maxLeasesPerSession } from "../../rpc/protocol/directory-leases.ts";
import type { LeaseOptions } from "./unlisted.ts";
import type { LeaseHolder } from "./holder.ts";

/** Removals that need leases on two directories within this time count as the removal of a tree. */
const windowMs = 5000;
/** Limit on the cached names that one search for subdirectories reads. */
const maxSearchedNames = 10_000;
const maxLevels = 3;

export class TreeLeases {
  readonly #options: LeaseOptions;
  readonly #holder: LeaseHolder;
  #missCount = 0;
  #lastMissMs = Number.NEGATIVE_INFINITY;

  constructor(options: LeaseOptions, holder: LeaseHolder) {
    this.#options = options;
    this.#holder = holder;
  }

  /**
   * Leases a listed directory together with the tree of an ancestor, if a tree is being removed. The
   * ancestor is the parent at first, and one level higher whenever the misses have doubled.
   * @throws WeirError if the masters do not respond
   */
  async beforeRemovalIn(directory: InodeId): Promise<void> {
    const { session, clock } = this.#options;
    const { listings, table, demand } = this.#holder;
    const listing = listings.of(directory);
    if (listing === undefined) return;
    if (!this.#isWanted(directory) || table.freshMs(directory) === 0) return;
    const isRepeated = clock.monotonicMs() - this.#lastMissMs < windowMs;
    this.#lastMissMs = clock.monotonicMs();
    this.#missCount = isRepeated ? this.#missCount + 1 : 1;
    if (!isRepeated) return;
    const levels = Math.min(Math.floor(Math.log2(this.#missCount)), maxLevels);
    const inodes: InodeId[] = [];
    for (const each of this.#around(directory, levels)) {
      if (this.#isWanted(each) && inodes.push(each) === maxLeaseBatch) break;
    }
    const command = { kind: "acquireDirectories", inodes, mode: "exclusive" } as const;
    const { leases = [] } = await session.mutate([command]);
    for (const each of leases)
      if (each.mode === "shared") demand.refuse(each.directory, "exclusive");
  }

  #isWanted(directory: InodeId): boolean {
    const { table, demand, loading, acquiring } = this.#holder;
    if (table.remainingMs(directory, "exclusive") > 0) return false;
    if (loading.has(directory) || acquiring.has(directory)) return false;
    const fits = table.has(directory) || table.size < maxLeasesPerSession / 2;
    return fits && !demand.isRefused(directory, "exclusive");
  }

  /** Yields the directories that cached listings show below `start` and `levels` of its ancestors. */
  *#around(start: InodeId, levels: number): Generator<InodeId> {
    const { listings } = this.#holder;
    const found = new Set([start]);
    for (let at = start, level = 0; level < levels; level++) {
      const status = listings.of(at)?.self.status;
      if (status?.parent === undefined || status.mountPoint) break;
      found.add((at = status.parent));
    }
    let namesLeft = maxSearchedNames;
    for (const directory of found) {
      yield directory;
      const listing = listings.of(directory);
      if (listing === undefined || listing.entries.size > namesLeft) continue;
      if (listing.self.status.nlink === 2) continue;
      namesLeft -= listing.entries.size;
      for (const { inode, status } of listing.entries.values()) {
        const isLoaded = status.loaded || listings.of(inode) !== undefined;
        if (status.kind === "directory" && isLoaded && !status.mountPoint) found.add(inode);
      }
    }
  }
}
