/**
 * Counts the cache space that each `weir fs load --from-list` uses on this worker. A list that exceeds
 * the cache would otherwise evict its own first files and report success. The leader does the same for
 * data jobs (master/replication/load-budget.ts), but it does not see the loads of a list.
 */
import { LRUCache } from "lru-cache";
import { type BlockRange, blockFileName } from "../../blocks/types.ts";
import type { BlockStore } from "../storage/block-store.ts";

interface Load {
  bytes: number;
  /** The counted ranges, because a list may name a file again. The cache's size bounds them. */
  readonly ranges: Set<string>;
}

export class ListLoads {
  readonly #blockStore: BlockStore;
  /** A client does not announce the end of its list, so an idle load is forgotten. */
  readonly #loads = new LRUCache<string, Load>({
    max: 64,
    ttl: 600_000,
    ttlAutopurge: true,
    updateAgeOnGet: true,
  });

  constructor(blockStore: BlockStore) {
    this.#blockStore = blockStore;
  }

  /** Counts a range, unless loading it would evict other data of the load. Then returns false. */
  claim(loadId: string, range: BlockRange): boolean {
    const { space, tiers, dirtyBytes } = this.#blockStore;
    const { blockFile, blockIndex, offset, length } = range;
    // Pinned data has a limit of its own.
    if (space.pinned.has(blockFile.inode)) return true;
    let load = this.#loads.get(loadId);
    if (load === undefined) this.#loads.set(loadId, (load = { bytes: 0, ranges: new Set() }));
    const key = `${blockFileName(blockFile)}/${blockIndex}/${offset}`;
    if (load.ranges.has(key)) return true;
    const capacityBytes = tiers
      .filter(({ isInService }) => isInService)
      .reduce((sum, tier) => sum + space.watermarksOf(tier).highBytes, 0);
    // A range that is cached already is no exception. The ranges before it fill the cache, so those that
    // are still loading will evict it, or another that has been reported as loaded.
    if (load.bytes + length > capacityBytes - space.pinnedBytes - dirtyBytes) return false;
    load.bytes += length;
    load.ranges.add(key);
    return true;
  }
}
