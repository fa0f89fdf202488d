/**
 * Counts the cache space that one load job uses on each worker. Without a limit, a load that exceeds
 * the cache would evict its own first files and report success. The shares of finished files are part
 * of the job's replicated progress, so a new leader continues the count.
 *
 * A share of the cache limits the job's files in it likewise. A new leader takes all finished files for
 * part of the share that has the job's root.
 */
import { bytesText } from "../../lib/bytes-text.ts";
import { addCount } from "../../lib/collections/counts.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { CacheShares } from "../../rpc/protocol/leader-commands.ts";
import type { ShareId } from "../../rpc/protocol/types/cache-shares.ts";

export interface LoadLimits {
  /** Returns the bytes that a worker can cache beside its pinned and dirty data. */
  readonly roomOn: (worker: WorkerId) => number;
  readonly shares?: {
    of(inode: InodeId): ShareId;
    loadRoomOn(worker: WorkerId, share: ShareId): number;
  };
}

export class LoadBudget {
  readonly #limits: LoadLimits;
  readonly #used = new Map<WorkerId, number>();
  readonly #usedInShares = new Map<ShareId | undefined, Map<WorkerId, number>>();
  /** The shares of the files in flight. */
  readonly #shares = new Map<InodeId, Map<WorkerId, number>>();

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

  #shareRoomOn(worker: WorkerId, inode: InodeId): number {
    const { shares } = this.#limits;
    return shares?.loadRoomOn(worker, shares.of(inode)) ?? Infinity;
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
    const usedBytes = this.#usedAround(inode).get(worker) ?? 0;
    if (usedBytes + bytes > this.#shareRoomOn(worker, inode)) return false;
    this.#count(inode, worker, bytes);
    return true;
  }

  /** Returns why a claim on this worker has failed. */
  limitText(worker: WorkerId, inode: InodeId): string {
    const [inShare, onWorker] = [this.#shareRoomOn(worker, inode), this.#limits.roomOn(worker)];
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
