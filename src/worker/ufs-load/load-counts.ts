/**
 * Counts the cache space that each `weir fs load --from-list` uses on this worker, and the overflow that
 * it takes of a data set's load. A load that exceeds the cache would otherwise evict its own first files
 * and report success. The leader counts all other loads (master/replication/load-budget.ts).
 */
import { LRUCache } from "lru-cache";
import { type BlockRange, blockFileName } from "../../blocks/types.ts";
import { addCount } from "../../lib/collections/counts.ts";
import { noShare, type ShareId } from "../../rpc/protocol/types/cache-shares.ts";
import type { BlockStore } from "../storage/block-store.ts";

interface Load {
  bytes: number;
  /** The counted ranges, because a list may name a file again. The cache's size bounds them. */
  readonly ranges: Set<string>;
  /** `bytes` by share of the cache. */
  readonly inShares: Map<ShareId, number>;
  /** Returns what the worker's own share of a data set leaves of the leader's budget. */
  limitBytes?: () => number;
}

export class LoadCounts {
  readonly #blockStore: BlockStore;
  /** A client does not announce the end of its list, so an idle load is forgotten. */
  readonly #loads = new LRUCache<string, Load>({
    max: 64,
    ttl: 600_000,
    ttlAutopurge: true,
    updateAgeOnGet: true,
    memoMethod: () => ({ bytes: 0, ranges: new Set(), inShares: new Map() }),
  });

  constructor(blockStore: BlockStore) {
    this.#blockStore = blockStore;
  }

  limit(loadId: string, limitBytes: () => number): void {
    this.#loads.memo(loadId).limitBytes = limitBytes;
  }

  /** Returns how many more bytes a load can have without evicting its own. */
  roomFor(loadId: string): number {
    const { space, dirtyBytes } = this.#blockStore;
    const { bytes, limitBytes } = this.#loads.memo(loadId);
    return (limitBytes?.() ?? space.capacityBytes - space.pinnedBytes - dirtyBytes) - bytes;
  }

  /** Counts a range, unless loading it would evict other data of the load. Then returns false. */
  claim(loadId: string, { blockFile, blockIndex, offset, length, ufs }: BlockRange): boolean {
    const [load, key] = [
      this.#loads.memo(loadId),
      `${blockFileName(blockFile)}/${blockIndex}/${offset}`,
    ];
    // Pinned data has a limit of its own.
    if (load.ranges.has(key) || this.#blockStore.space.pinned.has(blockFile.inode)) return true;
    // A range that is cached already is no exception. The ranges before it fill the cache, so those that
    // are still loading will evict it, or another that has been reported as loaded.
    if (length > this.roomFor(loadId)) return false;
    const { shares, capacityBytes } = this.#blockStore.space;
    const share = ufs === undefined ? noShare : shares.ofSource(blockFile.inode, ufs);
    if ((load.inShares.get(share) ?? 0) + length > shares.loadRoomOf(share, capacityBytes))
      return false;
    addCount(load.inShares, share, length);
    load.bytes += length;
    load.ranges.add(key);
    return true;
  }
}
