/**
 * Counts the cache space that one load job uses on each worker. Without a limit, a load that exceeds
 * the cache would evict its own first files and report success. The shares of finished files are part
 * of the job's replicated progress, so a new leader continues the count.
 *
 * A share of the cache limits the job's files in it likewise. A new leader takes all finished files for
 * part of the share that has the job's root.
 *
 * Each worker has an even part of a share's maximum, within which a load replaces the share's older data.
 * Large files do not divide evenly, so a worker may *borrow* beyond its part while the whole job fits in
 * the share's free space. From then on, the job must stay within that space: a share that exceeds its
 * maximum is trimmed on the worker that has the most, which would evict the borrowed files.
 */
import { bytesText } from "../../lib/bytes-text.ts";
import { addCount } from "../../lib/collections/counts.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { CacheShares } from "../../rpc/protocol/leader-commands.ts";
import { noShare, type ShareId } from "../../rpc/protocol/types/cache-shares.ts";

export interface LoadLimits {
  /** Returns the bytes that a worker can cache beside its pinned and dirty data. */
  readonly roomOn: (worker: WorkerId) => number;
  readonly shares?: {
    of(inode: InodeId): ShareId;
    loadRoomOn(worker: WorkerId, share: ShareId, options?: { isFree: boolean }): number;
    freeBytesIn(share: ShareId): number;
  };
}

export class LoadBudget {
  readonly #limits: LoadLimits;
  readonly #used = new Map<WorkerId, number>();
  readonly #usedInShares = new Map<ShareId | undefined, Map<WorkerId, number>>();
  /** The shares of the files in flight. */
  readonly #shares = new Map<InodeId, Map<WorkerId, number>>();
  /** Each share's free space at the job's first claim in it. Later reports include the job's own data. */
  readonly #free = new Map<ShareId, { readonly bytes: number; hasBorrowed: boolean }>();
  /** In all shares, because they may be nested in one maximum. */
  #claimedBytes = 0;

  constructor(limits: LoadLimits, root: InodeId, finished: CacheShares) {
    this.#limits = limits;
    for (const { worker, bytes } of finished) this.#add(root, worker, bytes);
  }

  #usedAround(inode: InodeId): Map<WorkerId, number> {
    return this.#usedInShares.getOrInsert(this.#limits.shares?.of(inode), new Map());
  }

  #add(inode: InodeId, worker: WorkerId, bytes: number): void {
    for (const used of [this.#used, this.#usedAround(inode)]) addCount(used, worker, bytes);
  }

  #claimInShare(inode: InodeId, worker: WorkerId, bytes: number): boolean {
    const { shares } = this.#limits;
    if (shares === undefined) return true;
    const share = shares.of(inode);
    const free = this.#free.getOrInsertComputed(share, () => ({
      bytes: shares.freeBytesIn(share),
      hasBorrowed: false,
    }));
    const neededBytes = (this.#usedAround(inode).get(worker) ?? 0) + bytes;
    if (!free.hasBorrowed && neededBytes <= shares.loadRoomOn(worker, share)) return true;
    // Others may have filled the share meanwhile.
    const leftBytes = Math.min(free.bytes - this.#claimedBytes, shares.freeBytesIn(share));
    if (bytes > leftBytes || neededBytes > shares.loadRoomOn(worker, share, { isFree: true }))
      return false;
    free.hasBorrowed = true;
    return true;
  }

  /** Counts bytes of a file that a worker caches. */
  #count(inode: InodeId, worker: WorkerId, bytes: number): void {
    this.#add(inode, worker, bytes);
    const shares = this.#shares.get(inode) ?? new Map<WorkerId, number>();
    this.#shares.set(inode, shares.set(worker, (shares.get(worker) ?? 0) + bytes));
  }

  /** Counts bytes that are about to be loaded, unless they do not fit. Returns whether they do. */
  claim(inode: InodeId, worker: WorkerId, bytes: number): boolean {
    if ((this.#used.get(worker) ?? 0) + bytes > this.#limits.roomOn(worker)) return false;
    if (!this.#claimInShare(inode, worker, bytes)) return false;
    this.#claimedBytes += bytes;
    this.#count(inode, worker, bytes);
    return true;
  }

  /** Returns why a claim on this worker has failed. */
  limitText(worker: WorkerId, inode: InodeId): string {
    const { shares, roomOn } = this.#limits;
    const share = shares?.of(inode) ?? noShare;
    const [inShare, onWorker] = [shares?.loadRoomOn(worker, share) ?? Infinity, roomOn(worker)];
    const free = this.#free.get(share);
    if (free?.hasBorrowed === true && free.bytes < onWorker)
      return `the job exceeds the ${bytesText(free.bytes)} that the shares of the cache had free for it, see weir fs shares`;
    const room = bytesText(Math.max(0, Math.min(inShare, onWorker)));
    if (inShare < Math.floor(onWorker))
      return `the job exceeds the ${room} that the shares of the cache leave it on the worker, see weir fs shares`;
    return `the job exceeds the ${room} that the worker can cache beside pinned and dirty data`;
  }

  /** Replaces a file's share with the bytes that workers cache of it. */
  recount(inode: InodeId, cached: ReadonlyMap<WorkerId, number>): void {
    for (const [worker, bytes] of this.#shares.get(inode) ?? []) this.#add(inode, worker, -bytes);
    this.#shares.delete(inode);
    for (const [worker, bytes] of cached) this.#count(inode, worker, bytes);
  }

  /** Makes a file's share final, and returns it. */
  finish(inode: InodeId): CacheShares {
    const shares = this.#shares.get(inode) ?? [];
    this.#shares.delete(inode);
    return [...shares].map(([worker, bytes]) => ({ worker, bytes }));
  }
}
