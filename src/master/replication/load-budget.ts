/**
 * Counts the cache space that one load job uses on each worker. Without a limit, a load that exceeds
 * the cache would evict its own first files and report success. The shares of finished files are part
 * of the job's replicated progress, so a new leader continues the count.
 */
import { bytesText } from "../../lib/bytes-text.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { CacheShares } from "../../rpc/protocol/leader-commands.ts";

export class LoadBudget {
  readonly #roomOn: (worker: WorkerId) => number;
  readonly #used = new Map<WorkerId, number>();
  /** The shares of the files in flight. */
  readonly #shares = new Map<InodeId, Map<WorkerId, number>>();

  /** `roomOn` returns the bytes that a worker can cache beside its pinned and dirty data. */
  constructor(roomOn: (worker: WorkerId) => number, finished: CacheShares) {
    this.#roomOn = roomOn;
    for (const { worker, bytes } of finished) this.#used.set(worker, bytes);
  }

  /** Counts bytes of a file that a worker caches. */
  #count(inode: InodeId, worker: WorkerId, bytes: number): void {
    this.#used.set(worker, (this.#used.get(worker) ?? 0) + bytes);
    const shares = this.#shares.get(inode) ?? new Map<WorkerId, number>();
    this.#shares.set(inode, shares.set(worker, (shares.get(worker) ?? 0) + bytes));
  }

  /** Counts bytes that are about to be loaded, unless they do not fit. Returns whether they do. */
  claim(inode: InodeId, worker: WorkerId, bytes: number): boolean {
    if ((this.#used.get(worker) ?? 0) + bytes > this.#roomOn(worker)) return false;
    this.#count(inode, worker, bytes);
    return true;
  }

  /** Returns why a claim on this worker has failed. */
  limitText(worker: WorkerId): string {
    const room = bytesText(Math.max(0, this.#roomOn(worker)));
    return `the job exceeds the ${room} that the worker can cache beside pinned and dirty data`;
  }

  /** Replaces a file's share with the bytes that workers cache of it. */
  recount(inode: InodeId, cached: ReadonlyMap<WorkerId, number>): void {
    for (const [worker, bytes] of this.#shares.get(inode) ?? [])
      this.#used.set(worker, this.#used.get(worker)! - bytes);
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
