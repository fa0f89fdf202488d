/**
 * Sums what the workers cache of a Dataset. The operator cannot use `WeirClient.cache`, because it also
 * manages clusters of format 17, and need not be able to read a data set's index from the workers.
 */
import type { InodeId, WorkerId } from "../../../lib/ids.ts";
import type { MasterConnection } from "../../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";

const stepTimeoutMs = 15_000;

/**
 * Walks a tree one page per `step` call. The totals are not a consistent snapshot, and count a file
 * once per hard link.
 */
export class CacheSurvey {
  readonly root: InodeId;
  bytes = 0;
  /** Bytes cached on at least one live worker. Holes in sparse files count as cached. */
  cachedBytes = 0;
  readonly bytesByWorker = new Map<WorkerId, number>();
  /** False if the totals omit directories that have not been listed from the UFS. */
  isListed = true;
  readonly #pending: { directory: InodeId; after: string | undefined }[];

  constructor(root: InodeId) {
    this.root = root;
    this.#pending = [{ directory: root, after: undefined }];
  }

  get isDone(): boolean {
    return this.#pending.length === 0;
  }

  /** Adds one page of files to the totals. A failed step changes nothing and can be repeated. */
  async step(masters: MasterConnection): Promise<void> {
    const at = this.#pending.at(-1);
    if (at === undefined) return;
    const options = { deadlineMs: stepTimeoutMs, idempotent: true };
    const page = await masters.call(masterApi.cacheUsage, at, options);
    at.after = page.next;
    if (page.next === undefined) this.#pending.pop();
    for (const directory of page.subdirectories)
      this.#pending.push({ directory, after: undefined });
    this.bytes += page.bytes;
    this.cachedBytes += page.cachedBytes;
    this.isListed &&= page.loaded;
    for (const { worker, bytes } of page.workers) {
      this.bytesByWorker.set(worker, (this.bytesByWorker.get(worker) ?? 0) + bytes);
    }
  }
}
