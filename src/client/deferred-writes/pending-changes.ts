/**
 * Tracks the changes that a mount has deferred and not yet committed to the masters, and the commit
 * errors that fsync has yet to report. Shared by all users of the mount.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { timeOfChange } from "../../rpc/inode-rules/change-times.ts";
import { timestampAt } from "../../rpc/inode-rules/relatime.ts";
import type { FileStatus, Timestamp } from "../../rpc/protocol/namespace.ts";
import type { BufferedFile } from "./buffered-file.ts";
import { CountedMap, type Effects, Overlay } from "./overlay.ts";
import { CommitQueue } from "./queue.ts";
import type { RetryLimits } from "../retry-while-busy.ts";

const maxTracked = 10_000;

export interface DeferralOptions extends RetryLimits {
  readonly logger: Logger;
  /**
   * Whether close, mkdir, unlink and rename may return before they are committed
   * (`fuse.deferCommits`).
   */
  readonly deferCommits: boolean;
  /** Whether nothing may be deferred, not even the creation of a file (`fuse.dirSync`). */
  readonly isSynchronous?: boolean;
  /**
   * A flag that survives a restart of the mount process. It is set while there are queued changes
   * or unreported errors. `inherited` is the value that the previous process left.
   */
  readonly unsynced?: { readonly inherited: boolean | undefined; set(value: boolean): void };
}

/** The inodes that a call depends on. "all" stands for a change that affects a whole tree. */
export type Scope = readonly InodeId[] | "all";

export class PendingChanges {
  readonly overlay = new Overlay();
  readonly queue: CommitQueue;
  readonly clock: Clock;
  readonly isSynchronous: boolean;
  /**
   * `files` holds all new files that are not committed yet. `buffering` is the subset that is still
   * collecting writes in memory and has not entered the commit queue.
   */
  readonly files = new Map<InodeId, BufferedFile>();
  readonly buffering = new Set<BufferedFile>();
  /**
   * Counts the changes made in each unleased directory, to decide when a lease is worth acquiring.
   */
  readonly demand = lru<InodeId, number>(maxTracked);
  /** New files whose queued commit failed. They may exist on the masters without their data. */
  readonly incomplete = lru<InodeId, WeirError>(maxTracked);
  /** The directory at the mount point. */
  top: InodeId = rootInodeId;
  readonly #options: DeferralOptions;
  readonly #busy = new CountedMap<InodeId | "all", true>();
  readonly #failures = lru<InodeId, WeirError>(maxTracked);
  #unreported: WeirError | undefined;
  #lastFailure: WeirError | undefined;
  /**
   * Becomes false when a deferred change fails, and true again once an fsync of an affected inode
   * or of the mount point has reported the error. While it is false, `guardRemoval` refuses
   * removals.
   */
  #isAcknowledged = true;

  constructor(options: DeferralOptions) {
    const { clock, deferCommits, unsynced } = options;
    this.#options = options;
    this.clock = clock;
    this.isSynchronous = options.isSynchronous === true;
    this.queue = new CommitQueue({
      ...options,
      overlay: this.overlay,
      isOrdered: deferCommits,
      onFailure: (effects, error) => this.#onFailure(effects, error),
      onEmptyChanged: () => this.#save(),
    });
    if (unsynced?.inherited !== true) return;
    const text = "Cannot sync: queued changes may have been lost when the mount's process ended";
    this.#onFailure(
      { statuses: [], names: [] },
      new WeirError("Lost", text, { outcome: "unknown" }),
    );
  }

  /** Returns the timestamp for a change to these inodes. */
  now(...changed: FileStatus[]): Timestamp {
    return timeOfChange(timestampAt(this.clock.wallMs()), ...changed);
  }

  /** Returns whether a change of this inode may be deferred now. */
  accepts(inode: InodeId): boolean {
    return !this.queue.hasFailed && (this.#busy.get(inode) ?? this.#busy.get("all")) === undefined;
  }

  /**
   * Queues the commit of each file still buffered in memory, if `scope` includes it or its parent.
   */
  queueOpenFiles(scope: Scope): void {
    for (const file of this.buffering) {
      const { inode, parent } = file.creation.effects.created!;
      if (scope === "all" || scope.includes(inode) || scope.includes(parent)) file.commit("draft");
    }
  }

  /**
   * Commits the changes that were deferred under a directory's lease, before the lease is released.
   */
  async beforeRelease(directory: InodeId): Promise<void> {
    for (const file of this.buffering) {
      if (this.#isNewBelow(file.status.inode, directory)) file.commit("visible");
    }
    await this.barrier([directory]);
  }

  #isNewBelow(inode: InodeId, directory: InodeId): boolean {
    const parent = this.overlay.originOf(inode)?.parent;
    return parent !== undefined && (parent === directory || this.#isNewBelow(parent, directory));
  }

  /** Commits the deferred changes to an inode, so that a read from the masters will see them. */
  async settle(inode: InodeId): Promise<void> {
    if (!this.overlay.has(inode)) return;
    this.queueOpenFiles([inode]);
    await this.queue.wait([inode]);
  }

  /**
   * Commits the deferred changes to the inodes in `scope`. With `fuse.deferCommits`, waits for the
   * whole queue, to keep changes in order.
   */
  async barrier(scope: Scope): Promise<void> {
    this.queueOpenFiles(scope);
    await this.queue.wait(scope === "all" || this.queue.isOrdered ? undefined : scope);
  }

  /**
   * Returns a check to run just before an unlink, truncate or rename. It throws `Lost` if a queued
   * change has failed since this call, or earlier without being acknowledged by an fsync. This
   * keeps a program from destroying the original of a file whose new copy was never stored.
   * @param target The file to be removed or replaced. If its own commit failed, it may be removed
   *   without an fsync first.
   */
  guardRemoval(target?: InodeId): () => void {
    const isExempt = target !== undefined && this.incomplete.has(target);
    const isClear = !this.queue.hasFailed && (this.#isAcknowledged || isExempt);
    const known = isClear ? this.#lastFailure : undefined;
    return () => {
      if (this.#lastFailure === known) return;
      const text =
        "Cannot remove or replace a file: an earlier change failed; check the files that were written last, then run `sync MOUNTPOINT`";
      throw new WeirError("Lost", text, { cause: this.#lastFailure });
    };
  }

  /**
   * Runs `call`, and meanwhile prevents changes to the inodes in `scope` from being deferred.
   * Deferring needs their current state, which is unknown until `call` returns.
   */
  async excluding<T>(scope: Scope, call: () => Promise<T>): Promise<T> {
    const keys = scope === "all" ? [scope] : scope;
    for (const key of keys) this.#busy.add(key, true);
    try {
      return await call();
    } finally {
      for (const key of keys) this.#busy.remove(key);
    }
  }

  /**
   * Called by fsync to throw the error of a failed deferred change. The next fsync anywhere on the
   * mount gets the error. That fsync may come from an unrelated program, so the first fsync of each
   * affected inode gets the error too.
   */
  report(inode?: InodeId): void {
    const ofMount = inode === this.top && !this.#isAcknowledged ? this.#lastFailure : undefined;
    const own = (inode && this.#failures.get(inode)) ?? ofMount;
    const error = own ?? this.#unreported;
    if (error === undefined) return;
    // After a crash of the mount process, `#failures` is empty because the affected inodes are
    // unknown. Any fsync then counts as having reported the loss.
    if (own !== undefined || this.#failures.size === 0) this.#isAcknowledged = true;
    if (inode !== undefined) this.#failures.delete(inode);
    this.#unreported = undefined;
    this.#save();
    throw error;
  }

  #onFailure({ statuses, created }: Effects, error: WeirError): void {
    this.#options.logger.error({ error: error.message }, "a deferred change failed");
    // Without `deferCommits`, the file is still open and its handle reports the error.
    if (!this.queue.isOrdered) return;
    this.#unreported ??= error;
    this.#lastFailure = error;
    this.#isAcknowledged = false;
    if (created !== undefined) this.incomplete.set(created.inode, error);
    for (const { inode } of statuses) this.#failures.set(inode, error);
  }

  #save(): void {
    const { isOrdered, isEmpty } = this.queue;
    if (isOrdered) this.#options.unsynced?.set(!isEmpty || !this.#isAcknowledged);
  }
}
