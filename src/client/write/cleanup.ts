/**
 * Tracks the work that a client's writers leave unfinished when they fail or close. It outlives
 * those writers, because the next writer of the same file must not interfere with it.
 */
import { addCount } from "../../lib/collections/counts.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";

export class WriterCleanup {
  readonly #spent = new Set<WriteId>();
  /** The number of running rollbacks of failed overwrites, by file. */
  readonly #rollbacks = new Map<InodeId, number>();
  readonly #background = new Set<Promise<void>>();

  /** Returns whether a write id belongs to a failed writer, and so must not be used again. */
  isSpent(writeId: WriteId): boolean {
    return this.#spent.has(writeId);
  }

  /**
   * Bars a failed writer's write id until `release`, the request that ends its lease, is answered.
   * Until then the session may still hold that lease, and the masters would give the next writer the
   * same id. Any response, even a rejection, means that the lease has ended.
   */
  spend(writeId: WriteId, release: Promise<unknown>): void {
    this.#spent.add(writeId);
    release.then(() => this.#spent.delete(writeId)).catch(() => undefined);
  }

  /** Makes `requireNoRollback` fail for the file, until the returned function is called. */
  beginRollback(inode: InodeId): () => void {
    addCount(this.#rollbacks, inode, 1);
    return () => addCount(this.#rollbacks, inode, -1);
  }

  /** @throws WeirError `Busy` during the rollback of a failed overwrite, which ends the lease */
  requireNoRollback(inode: InodeId): void {
    if (!this.#rollbacks.has(inode)) return;
    const reason = "a failed overwrite is still being rolled back; try again";
    throw new WeirError("Busy", `Cannot write inode ${inode}: ${reason}`);
  }

  /** Registers a task for `settled` to await. It must not reject. */
  inBackground(work: Promise<void>): void {
    this.#background.add(work);
    void work.finally(() => this.#background.delete(work));
  }

  async settled(): Promise<void> {
    await Promise.all(this.#background);
  }
}
