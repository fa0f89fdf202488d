/**
 * Counts the cache space that one load job uses on each worker. Without a limit, a load that exceeds
 * the cache would evict its own first files and report success. The shares of finished files are part
 * of the job's replicated progress, so a new leader continues the count.
 */
import { bytesText } from "../../lib/bytes-text.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { CacheShares } from "../../rpc/protocol/leader-commands.ts";

export class LoadBudget {
  readonly #roomOn: (worker: WorkerId) => number;
  readonly #used = new Map<WorkerId, number>();
  /** The shares of the files in flight. */
  readonly #shares = new Map<InodeId, [WorkerId, number][]>();

  /** `roomOn` returns the bytes that a worker can cache beside its pinned and dirty data. */
  constructor(roomOn: (worker: WorkerId) => number, finished: CacheShares) {
    this.#roomOn = roomOn;
    for (const { worker, bytes } of finished) this.#used.set(worker, bytes);
  }

  fits(worker: WorkerId, bytes: number): boolean {
    return (this.#used.get(worker) ?? 0) + bytes <= this.#roomOn(worker);
  }

  /** Counts bytes of a file that a worker caches. */
  count(inode: InodeId, worker: WorkerId, bytes: number): void {
    this.#used.set(worker, (this.#used.get(worker) ?? 0) + bytes);
    if (!this.#shares.get(inode)?.push([worker, bytes])) this.#shares.set(inode, [[worker, bytes]]);
  }

  /** Like `count`, for bytes that are about to be loaded. @throws WeirError `NoSpace` */
  claim(inode: InodeId, worker: WorkerId, bytes: number): void {
    if (this.fits(worker, bytes)) {
      this.count(inode, worker, bytes);
      return;
    }
    const room = bytesText(Math.max(0, this.#roomOn(worker)));
    const reason = `worker ${worker} has no space for it; the job exceeds the ${room} that the worker can cache beside pinned and dirty data`;
    throw new WeirError("NoSpace", `Cannot load inode ${inode}: ${reason}`);
  }

  /** Takes back a file's share, before it is counted again. */
  reset(inode: InodeId): void {
    for (const [worker, bytes] of this.#shares.get(inode) ?? [])
      this.#used.set(worker, this.#used.get(worker)! - bytes);
    this.#shares.delete(inode);
  }

  /** Makes a file's share final, and returns it. */
  finish(inode: InodeId): CacheShares {
    const shares = this.#shares.get(inode) ?? [];
    this.#shares.delete(inode);
    return shares.map(([worker, bytes]) => ({ worker, bytes }));
  }
}
