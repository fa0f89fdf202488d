/**
 * Enforces this worker's allotments of the shares of the cache (rpc/share-tree.ts). All of that happens
 * at misses and in the background. A hit never looks at a share.
 *
 * Invariants
 * 1. A share never delays or fails a write. Dirty data counts against it, and displaces its clean data.
 * 2. Only dirty data displaces block files of `unknownShare`, so minimums hold from a restart on.
 *    Loads therefore wait for `sorted` unless there is free space.
 */
import { addCount } from "../../lib/collections/counts.ts";
import type { InodeId } from "../../lib/ids.ts";
import {
  type Allotment,
  type LimitedUse,
  noShare,
  type ShareId,
  type ShareReport,
  type ShareTable,
  type ShareUse,
  unknownShare,
} from "../../rpc/protocol/types/cache-shares.ts";
import { type Claim, noUse, ShareTree, sumOfUses } from "../../rpc/share-tree.ts";
import type { BlockFile, Tier } from "../block-files/block-file.ts";
import type { BlockFileIndex } from "../block-files/block-file-index.ts";
import { chooseVictims, isEvictable } from "../eviction/eviction.ts";
import { type ObjectPath, ShareSources } from "../eviction/share-sources.ts";

export interface CacheSharesOptions {
  readonly tiers: readonly Tier[];
  readonly index: BlockFileIndex;
  readonly isPinned: (inode: InodeId) => boolean;
}

type Victims = Generator<BlockFile, undefined>;

export class CacheShares {
  readonly sources = new ShareSources();
  /** Called when shares have appeared, moved or gone. `hadNone` is set for the first ones. */
  onMoved: ((change: { readonly hadNone: boolean }) => void) | undefined;
  /** Whether a load is waiting for `sorted`. */
  isSortingAwaited = false;
  /** Set from the first shares on, until the sweep that they cause has ended. */
  #sorting: PromiseWithResolvers<undefined> | undefined;
  readonly #options: CacheSharesOptions;
  #allotments: readonly Allotment[] = [];
  #tree = new ShareTree([], () => noUse);
  /** Admitted bytes that are not stored yet, by each share whose maximum they count against. */
  readonly #expectedBytes = new Map<ShareId, number>();
  readonly #loadRooms = new Map<ShareId, number>();
  readonly #evictedBytes = new Map<ShareId, number>();

  constructor(options: CacheSharesOptions) {
    this.#options = options;
  }

  /** Whether the cluster has shares. */
  get any(): boolean {
    return this.#allotments.length > 0;
  }

  get ids(): ShareId[] {
    return this.#allotments.map(({ id }) => id);
  }

  /** Describes `noShare`, with `unknownShare`, and the shares of which this worker has or had data. */
  get reports(): ShareReport[] {
    return [noShare, ...this.ids].flatMap((id) => {
      const unknown = id === noShare ? this.#options.index.useOf(unknownShare) : noUse;
      const use = sumOfUses(this.#ownUse(id), unknown);
      const evictedBytes = this.#evictedBytes.get(id) ?? 0;
      const isUnused = id !== noShare && use.bytes + use.copyBytes + evictedBytes === 0;
      return isUnused ? [] : { id, ...use, evictedBytes };
    });
  }

  /** Whether the shares of the block files that were found at startup are still unknown. */
  get isSorting(): boolean {
    return this.#sorting !== undefined && this.#options.index.useOf(unknownShare).bytes > 0;
  }

  /** Waits until `isSorting` is false. */
  async sorted(): Promise<void> {
    this.isSortingAwaited = this.#sorting !== undefined;
    await this.#sorting?.promise;
  }

  /** Call when the masters have named the share of every block file. */
  endSorting(): void {
    this.#sorting?.resolve(undefined);
    [this.#sorting, this.isSortingAwaited] = [undefined, false];
  }

  /** Handles the leader's table. */
  take(table: ShareTable): void {
    const hadNone = !this.any;
    this.#allotments = table.allotments;
    this.#loadRooms.clear();
    this.#tree = new ShareTree(table.allotments, (id) => this.#ownUse(id));
    for (const id of this.#evictedBytes.keys())
      if (!this.#tree.has(id)) this.#evictedBytes.delete(id);
    if (hadNone && this.any) this.#sorting ??= Promise.withResolvers();
    if (!hadNone && !this.any) this.endSorting();
    if (this.sources.take(table) || (hadNone && this.any)) this.onMoved?.({ hadNone });
  }

  /** Returns the share of a request that names its UFS object. */
  ofSource(inode: InodeId, object: ObjectPath): ShareId {
    return this.sources.ofSource(inode, object);
  }

  /** Returns the share for a new block file. */
  of(inode: InodeId): ShareId {
    return this.any ? this.sources.of(inode) : noShare;
  }

  /** See `ShareSources.fetching`. */
  fetching(inode: InodeId, object: ObjectPath): void {
    if (this.any) this.sources.fetching(inode, object);
  }

  /** Returns whether only dirty data may displace a block file. */
  protects(blockFile: BlockFile): boolean {
    if (!this.any || blockFile.isSecondCopy || blockFile.dropped) return false;
    const share = this.#options.index.shareOf(blockFile);
    return share === unknownShare || this.#tree.isWithinMin(share);
  }

  /** Returns whether a share's minimum entitles it to `bytes` more. */
  isOwed(share: ShareId, bytes: number): boolean {
    return this.#tree.isWithinMin(share, bytes);
  }

  /** Returns the shares whose maximum applies to a share's data. */
  limitersOf(share: ShareId): readonly ShareId[] {
    return this.any ? this.#tree.limitersOf(share) : [];
  }

  /** Counts bytes that were admitted, or with a negative number their arrival. */
  expect(limiters: readonly ShareId[], bytes: number): void {
    for (const id of limiters) addCount(this.#expectedBytes, id, bytes);
  }

  /** Returns whether `bytes` more of a file stay below every maximum. */
  hasRoomFor(inode: InodeId, bytes: number, isSecondCopy = false): boolean {
    const use = isSecondCopy ? "copyBytes" : "bytes";
    return this.limitersOf(this.of(inode)).every((id) => bytes <= this.#roomIn(id, use));
  }

  /**
   * Returns the block files that `bytes` more of a share must replace to stay below every maximum, or
   * undefined if too few can be evicted.
   */
  replacedBy(claimant: ShareId, bytes: number, { isLoad = false } = {}): BlockFile[] | undefined {
    const victims = new Set<BlockFile>();
    let freedBytes = 0;
    for (const within of this.limitersOf(claimant)) {
      const roomBytes = this.#roomIn(within, "bytes") + (isLoad ? this.#tree.spareIn(within) : 0);
      // Any excess that was there before is the balancer's business.
      const neededBytes = Math.min(bytes, bytes - roomBytes) - freedBytes;
      const others = this.#ordered(this.#options.tiers, { within, claimant }).filter(
        (each) => !victims.has(each),
      );
      const chosen = chooseVictims(others, neededBytes);
      if (chosen === undefined) return undefined;
      for (const victim of chosen) {
        victims.add(victim);
        freedBytes += victim.bytes;
      }
    }
    return [...victims];
  }

  /** See `ShareTree.pinRoomOf`. */
  pinRoomOf(share: ShareId, roomBytes: number): number {
    if (!this.any) return roomBytes;
    const expected = this.limitersOf(share).map((id) => this.#expectedBytes.get(id) ?? 0);
    const ownBytes = this.#tree.pinRoomOf(share, Infinity) - Math.max(0, ...expected);
    return Math.min(ownBytes, this.#tree.pinRoomOf(share, roomBytes));
  }

  /** See `ShareTree.loadRoomOf`. It is computed once for each table, and infinite without shares. */
  loadRoomOf(share: ShareId, capacityBytes: number): number {
    if (!this.any) return Infinity;
    return this.#loadRooms.getOrInsertComputed(share, () =>
      this.#tree.loadRoomOf(share, capacityBytes),
    );
  }

  /** Yields the unpinned data that no minimum protects, in the order of its eviction. */
  *victims(tiers: readonly Tier[]): Victims {
    yield* this.#secondCopies(tiers);
    yield* this.#ordered(tiers, {});
  }

  /**
   * Yields the pinned data of the shares that are over their minimum. Pins may use the space that is
   * promised to others, but only until those need it.
   */
  surplusPins(tiers: readonly Tier[]): Victims {
    return this.#tree.victims((id) => this.#pinsOf(tiers, id === noShare ? [] : [id]));
  }

  /** Yields the unpinned data of all shares, for dirty data that fits in no other way. */
  forced(tiers: readonly Tier[]): Victims {
    return this.#ordered(tiers, { isForced: true });
  }

  /** Returns up to `maxCount` block files to evict from one of the shares that exceed their maximum. */
  excess(maxCount: number): BlockFile[] {
    const { tiers } = this.#options;
    for (const { id, max } of this.#allotments) {
      for (const use of max?.exceeded ?? []) {
        let excessBytes = -this.#tree.roomIn(id, use);
        if (excessBytes <= 0) continue;
        const victims: BlockFile[] = [];
        const members = this.#tree.membersOf(id);
        const all = {
          bytes: () => this.#ordered(tiers, { within: id, isForced: true }),
          pinnedBytes: () => this.#pinsOf(tiers, members),
          copyBytes: () => this.#secondCopies(tiers, members),
        };
        for (const victim of all[use]()) {
          excessBytes -= victim.bytes;
          if (victims.push(victim) === maxCount || excessBytes <= 0) break;
        }
        if (victims.length > 0) return victims;
      }
    }
    return [];
  }

  /** Call before a block file is evicted. */
  evicting(blockFile: BlockFile): void {
    if (blockFile.dropped) return;
    const share = this.#options.index.shareOf(blockFile);
    addCount(this.#evictedBytes, this.#tree.has(share) ? share : noShare, blockFile.bytes);
  }

  #roomIn(limiter: ShareId, use: LimitedUse): number {
    return this.#tree.roomIn(limiter, use) - (this.#expectedBytes.get(limiter) ?? 0);
  }

  #ordered(tiers: readonly Tier[], claim: Claim): Victims {
    const { index, isPinned } = this.#options;
    const coldestOf = (id: ShareId) =>
      index
        .coldestOf(this.#groupsOf(id), tiers, "free", isPinned)
        .filter((each) => !each.isSecondCopy && isEvictable(each));
    return this.#tree.victims(coldestOf, claim);
  }

  #pinsOf(tiers: readonly Tier[], shares: readonly ShareId[]) {
    const { index } = this.#options;
    // The heap also has all dirty files, which a full worker must not scan for each write.
    const having = shares.filter((id) => index.useOf(id).pinnedBytes > 0);
    return index.coldestOf(having, tiers, "held").filter(isEvictable);
  }

  *#secondCopies(tiers: readonly Tier[], shares = this.#options.index.shares): Victims {
    const { index } = this.#options;
    const having = shares.filter((id) => index.useOf(id).copyBytes > 0);
    for (const each of index.coldestOf(having, tiers, "free")) {
      if (!each.isSecondCopy) return;
      if (isEvictable(each)) yield each;
    }
  }

  /** The data of a share that was removed counts as `noShare`, until its new share is known. */
  #groupsOf(id: ShareId): ShareId[] {
    if (id !== noShare) return [id];
    const isOutside = (each: ShareId) =>
      each === noShare || (each !== unknownShare && !this.#tree.has(each));
    return this.#options.index.shares.filter(isOutside);
  }

  #ownUse(id: ShareId): ShareUse {
    const { index } = this.#options;
    if (id !== noShare) return index.useOf(id);
    return this.#groupsOf(id).reduce((sum, each) => sumOfUses(sum, index.useOf(each)), noUse);
  }
}
