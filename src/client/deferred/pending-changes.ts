/** A mount's uncommitted changes and unreported failures, shared by all its callers. */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { timestampAt } from "../../rpc/posix/relatime.ts";
import type { Timestamp } from "../../rpc/protocol/namespace.ts";
import type { BufferedFile } from "./buffered-file.ts";
import { CountedMap, type Effects, Overlay } from "./overlay.ts";
import { CommitQueue } from "./queue.ts";

const maxTracked = 10_000;

export interface DeferralOptions {
  readonly clock: Clock;
  readonly logger: Logger;
  /** See the setting `fuse.writeback`. */
  readonly writeback: boolean;
  readonly operationTimeoutMs: number;
  /** Tells the mount's next process whether this one left changes or failures behind. */
  readonly unsynced?: { readonly inherited: boolean | undefined; set(value: boolean): void };
}

/** The inodes that a call depends on. "all" stands for a change that affects a whole tree. */
export type Scope = readonly InodeId[] | "all";

export class PendingChanges {
  readonly overlay = new Overlay();
  readonly queue: CommitQueue;
  readonly clock: Clock;
  /** The files that have not been committed, and those of them that are not queued yet. */
  readonly files = new Map<InodeId, BufferedFile>();
  readonly buffering = new Set<BufferedFile>();
  /** The number of changes that were made in each directory without a lease. */
  readonly demand = lru<InodeId, number>(maxTracked);
  /** Queued files whose commit failed. They may exist without their data. */
  readonly incomplete = lru<InodeId, WeirError>(maxTracked);
  readonly #options: DeferralOptions;
  readonly #busy = new CountedMap<InodeId | "all", true>();
  readonly #failures = lru<InodeId, WeirError>(maxTracked);
  #unreported: WeirError | undefined;
  #lastFailure: WeirError | undefined;

  constructor(options: DeferralOptions) {
    const { clock, operationTimeoutMs, writeback, unsynced } = options;
    this.#options = options;
    this.clock = clock;
    this.queue = new CommitQueue({
      overlay: this.overlay,
      clock,
      operationTimeoutMs,
      isOrdered: writeback,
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

  now(): Timestamp {
    return timestampAt(this.clock.wallMs());
  }

  /** Returns whether a change of this inode may be deferred now. */
  accepts(inode: InodeId): boolean {
    return !this.queue.hasFailed && (this.#busy.get(inode) ?? this.#busy.get("all")) === undefined;
  }

  /** Queues the open files that are in the scope, or whose directory is. */
  queueOpenFiles(scope: Scope): void {
    for (const file of this.buffering) {
      const { inode, parent } = file.creation.effects.created!;
      if (scope === "all" || scope.includes(inode) || scope.includes(parent)) file.commit("draft");
    }
  }

  /** Commits the changes that rest on a directory's lease, which is about to be released. */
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

  /** Commits the changes that touch an inode, so that the masters can answer a read of it. */
  async settle(inode: InodeId): Promise<void> {
    if (!this.overlay.has(inode)) return;
    this.queueOpenFiles([inode]);
    await this.queue.wait([inode]);
  }

  /** Commits everything that must precede a change of the scope. */
  async barrier(scope: Scope): Promise<void> {
    this.queueOpenFiles(scope);
    await this.queue.wait(scope === "all" || this.queue.isOrdered ? undefined : scope);
  }

  /**
   * Extends invariant 2 of the queue to a call that destroys data after waiting for the queue.
   * Returns a check that throws `Lost` if a change has failed ahead of that call.
   */
  guardRemoval(): () => void {
    const known = this.queue.hasFailed ? undefined : this.#lastFailure;
    return () => {
      if (this.#lastFailure === known) return;
      const text = "Cannot remove or replace a file: an earlier change failed";
      throw new WeirError("Lost", text, { cause: this.#lastFailure });
    };
  }

  /** Defers no change in the scope while `call` runs, since its outcome cannot be predicted. */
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
   * Throws the failure of a queued change. The next fsync on the mount reports it, and so does the
   * first fsync of each inode that it touched, because the former may be another program's.
   */
  report(inode?: InodeId): void {
    const error = (inode && this.#failures.get(inode)) ?? this.#unreported;
    if (error === undefined) return;
    if (inode !== undefined) this.#failures.delete(inode);
    this.#unreported = undefined;
    this.#save();
    throw error;
  }

  #onFailure({ statuses, created }: Effects, error: WeirError): void {
    this.#options.logger.error({ error: error.message }, "a deferred change failed");
    // Without `writeback`, the file is still open and its handle reports the error.
    if (!this.queue.isOrdered) return;
    this.#unreported ??= error;
    this.#lastFailure = error;
    if (created !== undefined) this.incomplete.set(created.inode, error);
    for (const { inode } of statuses) this.#failures.set(inode, error);
  }

  #save(): void {
    const { isOrdered, isEmpty } = this.queue;
    if (isOrdered) this.#options.unsynced?.set(!isEmpty || this.#unreported !== undefined);
  }
}
