/**
 * Commits a mount's pending changes to the masters. By default, only concurrent closes are batched.
 * With the `defer_commits` mount option the queue is ordered: changes are sent in order, in
 * batches.
 *
 * Invariants of an ordered queue
 * 1. One batch is in flight at a time, so a crash loses only the newest changes.
 * 2. After a change fails, queued changes that would remove or replace a file are cancelled.
 *    Otherwise `cp a b && rm a` would delete `a` even though the copy was never committed.
 * 3. A link to a file whose creation failed is cancelled too. It would publish an empty file.
 */
import { assert } from "../../lib/assert.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Operation } from "../commit/operations.ts";
import type { InodeClient } from "../inode-client.ts";
import { GroupCommit } from "./group-commit.ts";
import type { Effects, Overlay } from "./overlay.ts";
import { Salvage } from "./salvage.ts";
import { OutageWait } from "../../rpc/leader-discovery/outages.ts";
import type { RetryLimits } from "../retry-while-busy.ts";

/** How long the first change of a batch waits for others. */
const batchDelayMs = 85;
/**
 * A batch with fewer changes than this is held back while more keep arriving, for up to
 * `maxDelayMs`. Otherwise a slow machine would send small batches, whose higher cost per change
 * would slow it down further.
 */
const minBatchChanges = 64;
const maxDelayMs = 750;
/**
 * Limits on the queue's size. They bound memory use, and also how long another client waits when it
 * needs one of our directory leases, since queued changes must be committed first.
 */
const maxChanges = 512;
const maxBytes = 16 * 1024 ** 2;

export interface Change {
  /** The client of the user who made the change. */
  readonly client: InodeClient;
  readonly operation: Operation;
  /** The names and attributes to show locally until the change is committed or fails. */
  readonly effects: Effects;
  /** Commits the operation, if it cannot be part of a batch. */
  readonly commitAlone?: (() => Promise<void>) | undefined;
  readonly onEnded?: (outcome: FileStatus | WeirError | undefined) => void;
}

interface Queued extends Change {
  readonly queuedMs: number;
  readonly ended: Promise<void>;
  readonly end: () => void;
}

interface QueueOptions extends RetryLimits {
  readonly overlay: Overlay;
  readonly isOrdered: boolean;
  readonly onFailure: (effects: Effects, error: WeirError) => void;
  /** Called whenever the value of `isEmpty` changes. */
  readonly onEmptyChanged: () => void;
}

export class CommitQueue {
  readonly isOrdered: boolean;
  readonly #options: QueueOptions;
  /** The uncommitted changes, oldest first, including those being sent. */
  readonly #changes: Queued[] = [];
  readonly #groups = new WeakMap<InodeClient, GroupCommit<Queued>>();
  #bytes = 0;
  #waiters = 0;
  #isCommitting = false;
  #timer: { readonly dueMs: number; readonly cancel: () => void } | undefined;
  /**
   * Rescues the data of new files that could not be committed. In an ordered queue, it is set from
   * the first failure until the queue is empty.
   */
  #salvage: Salvage | undefined;
  /** The inodes whose creation has failed since the queue was last empty. */
  readonly #failedInodes = new Set<InodeId>();

  constructor(options: QueueOptions) {
    this.#options = options;
    this.isOrdered = options.isOrdered;
  }

  get isEmpty(): boolean {
    return this.#changes.length === 0;
  }

  get isFull(): boolean {
    return this.#changes.length >= maxChanges || this.#bytes >= maxBytes;
  }

  /**
   * Whether a change has failed since the queue was last empty. If so, the local view of
   * uncommitted changes may be wrong.
   */
  get hasFailed(): boolean {
    return this.#salvage !== undefined;
  }

  push(change: Change): void {
    const { promise: ended, resolve: end }: PromiseWithResolvers<void> = Promise.withResolvers();
    const queued = { ended, end, queuedMs: this.#options.clock.monotonicMs(), ...change };
    this.#bytes += bytesOf(change);
    if (this.#changes.push(queued) === 1) this.#options.onEmptyChanged();
    if (this.isOrdered) this.#schedule();
    else if (change.commitAlone === undefined) this.#groupsOf(change.client).add(queued);
    else void this.#commit([queued]);
  }

  /**
   * Waits until the queued changes, or those that touch `inodes`, have been committed or failed.
   * @throws WeirError `DeadlineExceeded` if an ordered queue makes no progress; it keeps trying
   */
  wait(inodes?: readonly InodeId[]): Promise<void> {
    const awaited = this.#changes.filter(
      ({ effects }) =>
        inodes === undefined || effects.statuses.some(({ inode }) => inodes.includes(inode)),
    );
    return this.#waitFor(awaited);
  }

  /** Waits until the queue is not full, so that a program can go on while the rest is committed. */
  async waitForRoom(): Promise<void> {
    while (this.isFull) await this.#waitFor(this.#changes.slice(0, 1));
  }

  async #waitFor(awaited: readonly Queued[]): Promise<void> {
    if (!this.isOrdered || awaited.length === 0) {
      for (const { ended } of awaited) await ended;
      return;
    }
    const last = awaited.at(-1)!;
    this.#waiters++;
    this.#schedule();
    const wait = new OutageWait(this.#options.outages);
    try {
      while (this.#changes.includes(last)) {
        const [oldest] = this.#changes;
        await waitAtMost(this.#options.operationTimeoutMs, last.ended, this.#options.clock);
        if (this.#changes[0] !== oldest) continue;
        if (!(await wait.isUfsWaitOver())) continue;
        const text =
          "Cannot commit the mount's queued changes: the cluster has not accepted them yet";
        throw new WeirError("DeadlineExceeded", text, { outcome: "unknown" });
      }
    } finally {
      this.#waiters--;
    }
  }

  #groupsOf(client: InodeClient): GroupCommit<Queued> {
    const create = () => new GroupCommit<Queued>(this.#options.clock, (all) => this.#commit(all));
    return this.#groups.getOrInsertComputed(client, create);
  }

  /** `firedMs` is the due time of a timer that has just fired, perhaps slightly early. */
  #schedule(firedMs = -Infinity): void {
    const { clock } = this.#options;
    const [first] = this.#changes;
    if (first === undefined || this.#isCommitting) return;
    const { queuedMs } = this.#changes.length < minBatchChanges ? this.#changes.at(-1)! : first;
    const dueMs = Math.min(queuedMs + batchDelayMs, first.queuedMs + maxDelayMs);
    const delayMs = Math.ceil(dueMs - clock.monotonicMs());
    const isHalfFull = this.#changes.length >= maxChanges / 2 || this.#bytes >= maxBytes / 2;
    const waits = dueMs > firedMs && delayMs > 0 && !isHalfFull && this.#waiters === 0;
    // Keep a pending timer that fires in time. That costs less than a new one for each change.
    const timer = this.#timer;
    if (waits && timer !== undefined && timer.dueMs > firedMs && timer.dueMs <= dueMs) return;
    timer?.cancel();
    this.#timer = undefined;
    if (waits) {
      this.#timer = { dueMs, cancel: clock.after(delayMs, () => this.#schedule(dueMs)) };
      return;
    }
    this.#isCommitting = true;
    // End the batch before another user's change, because a request carries only one identity.
    const end = this.#changes.findIndex(
      (each) => this.hasFailed || each.client !== first.client || each.commitAlone !== undefined,
    );
    void this.#commit(this.#changes.slice(0, end < 0 ? undefined : Math.max(1, end))).then(() => {
      this.#isCommitting = false;
      this.#schedule();
    });
  }

  /** Commits a batch. In an ordered queue, changes after a failure stay queued. Never rejects. */
  async #commit(batch: readonly Queued[]): Promise<void> {
    const { client, operation, commitAlone } = batch[0]!;
    let done = 0;
    try {
      if (this.hasFailed && removesFile(operation)) {
        throw new WeirError(
          "Cancelled",
          "Cannot remove or replace a file: an earlier change failed",
        );
      }
      if (operation.kind === "link" && this.#failedInodes.has(operation.inode))
        throw new WeirError("Cancelled", `Cannot link "${operation.name}": its creation failed`);
      if (commitAlone !== undefined) {
        await commitAlone();
        this.#end(batch[0]!, undefined);
        return;
      }
      // An ordered queue keeps retrying during an outage, because applications were already told
      // that these changes succeeded.
      const { commits } = this.isOrdered ? client.patient : client;
      const { statuses, error } = await commits.commitInOrder(batch.map((each) => each.operation));
      for (const status of statuses) this.#end(batch[done++]!, status);
      if (error !== undefined) throw error;
    } catch (error) {
      const cause = toWeirError(error, "Cannot commit");
      // One file's error also fails the rest of its batch in two cases: the request may have been
      // applied, or the cluster is unreachable.
      const others = this.isOrdered ? [] : batch.slice(done + 1);
      const isShared =
        cause.outcome === "unknown" || hasCode(cause, "Unavailable", "DeadlineExceeded");
      await Promise.all([
        this.#fail(batch[done]!, cause),
        ...others.map((each) => (isShared ? this.#fail(each, cause) : this.#commit([each]))),
      ]);
    }
  }

  async #fail(change: Queued, cause: WeirError): Promise<void> {
    const { client, operation, effects } = change;
    const salvage = this.isOrdered ? (this.#salvage ??= new Salvage()) : new Salvage();
    if ("reserved" in operation) client.commits.discard(operation.reserved);
    if (effects.created !== undefined) this.#failedInodes.add(effects.created.inode);
    const error = await salvage.keep(this.isOrdered ? client.patient : client, operation, cause);
    this.#options.onFailure(effects, error);
    this.#end(change, error);
  }

  #end(change: Queued, outcome: FileStatus | WeirError | undefined): void {
    const index = this.#changes.indexOf(change);
    assert(index >= 0, "a deferred change ends twice");
    this.#changes.splice(index, 1);
    this.#bytes -= bytesOf(change);
    change.onEnded?.(outcome);
    this.#options.overlay.remove(change.effects);
    change.end();
    if (!this.isEmpty) return;
    this.#salvage = undefined;
    this.#failedInodes.clear();
    this.#options.onEmptyChanged();
  }
}

function bytesOf({ operation }: Change): number {
  return operation.kind === "createFile" ? operation.data.length : 0;
}

function removesFile(operation: Operation): boolean {
  return operation.kind === "unlink" || (operation.kind === "rename" && !operation.noReplace);
}
