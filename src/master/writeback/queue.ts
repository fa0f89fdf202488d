/**
 * Loads queued write-back operations and decides when they start; attempts.ts executes them.
 * Runs for one leader term. The queue itself is replicated, and mount-queue.ts orders it.
 *
 * Invariant: an attempt starts only when no earlier attempt of the same operation is running,
 * whether for this leader or an earlier one.
 */
import { assert } from "../../lib/assert.ts";
import type { InodeId, LineageId, MountId, TreeOpId, WritebackOpId } from "../../lib/ids.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import { type WritebackOp, type WritebackOpAction, writebackOp } from "../state/core/model.ts";
import type { StateEvent } from "../state/context/context.ts";
import { targetPathOf } from "../state/writeback/base-versions.ts";
import { isSuperseded } from "../state/writeback/superseded.ts";
import { fileRemovedBy, inodeOf, mountOf, mountsOf, touchesPath } from "../state/core/queries.ts";
import {
  type AttemptOptions,
  type MountProgress,
  producerOf,
  WritebackAttempts,
} from "./attempts.ts";
import { ExpeditedOps } from "./expedited.ts";
import { untilSearched } from "./lost-uploads.ts";
import { isStillRead } from "./task-builder.ts";
import { isSmall, opsPerBatch } from "./small-batch.ts";
import { pendingWritebackOpsPage } from "../reads/listings.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { capabilitiesOf, writeCapabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { deletesPerTask, DeleteWindow } from "./delete-window.ts";
import { isFileDelete, MountQueue, type PendingWriteback, type StuckOps } from "./mount-queue.ts";

/** Maximum operations in flight per mount. */
const inFlightPerMount = 64;
/** Concurrent delete tasks per mount. */
const removalsPerMount = 4;
/** Concurrent batches of small operations per mount. */
const batchesPerMount = 8;
/** The in-flight limit for an unreachable UFS, so that it does not tie up the workers. */
const inFlightUnreachable = 4;
/** Delay at the start of a leader term, so that waiting clients are served first. */
const startupDelayMs = 100;
/** Polling interval while operations are still running for earlier leaders. */
const fencePauseMs = 50;
/** Interval and batch size for checking whether stuck operations have been superseded. */
const stuckCheckIntervalMs = 1000;
const stuckPerCheck = 500;
/**
 * Delay before deleting an object from a non-local UFS. It gives clients time to report that they
 * have the file open, in which case the object is kept at a hidden path for them.
 */
const deleteDelayMs = 2000;
/** Interval for rechecking deletes that wait for a larger batch. */
const heldDeletesPauseMs = 100;
const reloadDelayMs = 1000;

/** The current leader's progress on an operation. */
export interface WritebackProgress {
  readonly isInFlight: boolean;
  /** Failed attempts in this leader term. */
  readonly attempts: number;
  readonly error: string | undefined;
  readonly refusal: PendingWriteback["refusal"];
}

interface MountState extends MountProgress {
  /** False if the metastore may have operations that are not loaded yet. */
  complete: boolean;
  /**
   * Operations that were queued while a page of the queue was being loaded from the metastore.
   * Undefined when no page is loading.
   */
  late: WritebackOpId[] | undefined;
  readonly expedited: ExpeditedOps;
  /** Number of batch delete tasks in flight. */
  removals: number;
  /** Only for a bucket, where a batch saves requests. */
  readonly deletes: DeleteWindow | undefined;
  /** Number of batches of small operations in flight. */
  batches: number;
  /** When to check next whether later changes have made any failing operations obsolete. */
  lookMs: number;
}

export interface WritebackQueueOptions extends AttemptOptions {
  /** Returns the operations still running for earlier leaders, or undefined if not known yet. */
  readonly endingElsewhere: () => ReadonlySet<WritebackOpId> | undefined;
}

export class WritebackQueue {
  readonly #options: WritebackQueueOptions;
  readonly #queues = new Map<MountId, MountState>();
  readonly #attempts: WritebackAttempts;
  /**
   * Whether a scheduling round is pending. It starts as true, so that no round is scheduled during
   * the startup delay.
   */
  #roundPlanned = true;
  #cancelTimer: (() => void) | undefined;
  /** Monotonic time for which the last round has set the timer. */
  #nextRoundMs = Infinity;

  constructor(options: WritebackQueueOptions) {
    this.#options = options;
    this.#attempts = new WritebackAttempts(options, this.#queues, () => this.#planRound());
    for (const mount of mountsOf(options.reader)) this.#queueOf(mount.id);
    options.leaderTerm.signal.addEventListener("abort", () => this.#cancelTimer?.());
    this.#cancelTimer = options.clock.after(startupDelayMs, () => {
      this.#roundPlanned = false;
      this.#planRound();
    });
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "writebackOpQueued") {
        this.#queued(event.mount, event.op);
      } else if (event.kind === "writebackOpChanged") {
        this.#changed(event.mount, event.op);
      } else if (event.kind === "writebackOpDone") {
        this.#queues.get(event.mount)?.writeback.delete(event.op);
        this.#queues.get(event.mount)?.expedited.delete(event.op);
        this.#planRound();
      } else if (event.kind === "persistRequested") {
        this.#options.pacer?.hurry();
      } else if (event.kind === "restoreWaits") {
        this.#options.pacer?.hurry();
        this.#queues.get(event.mount)?.writeback.wake(event.op);
        this.#planRound();
      } else if (event.kind === "mountUpdated") {
        // The mount's options changed, so retry the operations that were failing with the old ones.
        this.retryNow(event.mount);
      } else if (event.kind === "workerRegistered") {
        // Retry the failing uploads, because the returning worker may have data that seemed lost.
        for (const mount of this.#queues.keys()) this.retryNow(mount);
      } else if (event.kind === "unmounted") {
        this.#queues.delete(event.mount);
        this.#options.pacer?.unmounted(event.mount);
      } else if (event.kind === "treeOpCancelled") {
        this.#cancelMigrations(event.treeOp);
      }
    }
  }

  #cancelMigrations(treeOp: TreeOpId): void {
    for (const { writeback } of this.#queues.values()) {
      for (const { op, cancel } of writeback.started) {
        if (op.action.kind === "migrate" && op.action.treeOp === treeOp) cancel?.abort();
      }
    }
  }

  /** Schedules the operations that were postponed during a burst of client activity. */
  resume(): void {
    this.#planRound();
  }

  /** Runs a queued operation ahead of a backlog, because a caller waits for it. */
  expedite({ mountId, id }: WritebackOp): void {
    // In a short queue, concurrent writers gain more from sharing a batch.
    if ((mountOf(this.#options.reader, mountId)?.pendingOps ?? 0) <= opsPerBatch) return;
    if (this.#queueOf(mountId).expedited.add(id)) this.#planRound();
  }

  /** Rechecks a delayed operation immediately. */
  wake({ mountId, id }: WritebackOp): void {
    this.#queues.get(mountId)?.writeback.wake(id);
    this.#planRound();
  }

  /** Waits a few seconds at most while a file that seems lost may yet be found in the UFS. */
  untilSearched(inode: InodeId): Promise<void> {
    return untilSearched(this.#options, inode, (op) => {
      if (this.#queues.get(op.mountId)?.writeback.get(op.id)?.isLost === true) return false;
      this.wake(op);
      return true;
    });
  }

  /** Retries a mount's failing operations now, typically because its UFS is reachable again. */
  retryNow(mount: MountId): void {
    this.#queues.get(mount)?.writeback.tryAgain();
    this.#planRound();
  }

  /** Returns an operation's progress, or undefined if it is not loaded yet. */
  progressOf(mount: MountId, op: WritebackOpId): WritebackProgress | undefined {
    const pending = this.#queues.get(mount)?.writeback.get(op);
    if (pending === undefined) return undefined;
    const { phase, attempts, error, refusal } = pending;
    return { isInFlight: phase === "inFlight", attempts, error, refusal };
  }

  /** Returns the newest loaded operation on exactly this path. */
  latestAt(mount: MountId, path: string): WritebackOp | undefined {
    return this.#queues.get(mount)?.writeback.latestAt(path);
  }

  /** Returns whether the UFS keeps denying an operation below the directory `path`. */
  isDeniedBelow(mount: MountId, path: string): boolean {
    return this.#queues.get(mount)?.writeback.isDeniedBelow(path) === true;
  }

  /** Counts a mount's operations that failed permanently or keep failing. */
  stuck(mount: MountId): StuckOps {
    return this.#queues.get(mount)?.writeback.stuck() ?? { count: 0, examples: [] };
  }

  /** Returns whether a mount's backlog is caused by failing operations rather than a slow UFS. */
  isBacklogStuck(mount: MountId): boolean {
    const queue = this.#queues.get(mount);
    if (queue === undefined || queue.isUfsUnreachable || !queue.complete) return false;
    return queue.writeback.hasStuck && !queue.writeback.isFull;
  }

  /** Counts the jobs whose outputs were lost before write-back and are not recomputed yet. */
  lostJobs(mount: MountId): number {
    const jobs = new Set<LineageId>();
    for (const { op, isLost } of this.#queues.get(mount)?.writeback.all() ?? []) {
      const producer = isLost ? producerOf(this.#options.reader, op) : undefined;
      if (producer !== undefined) jobs.add(producer);
    }
    return jobs.size;
  }

  /**
   * Returns how long the oldest upload in flight has been running, optionally for one file only.
   * Returns 0 if there is none.
   */
  persistingMs(inode?: InodeId): number {
    const now = this.#options.clock.monotonicMs();
    return [...this.#queues.values()]
      .flatMap(({ writeback }) => [...writeback.started, ...writeback.startedInBatches])
      .filter(
        ({ op: { action } }) =>
          action.kind === "persist" && (inode === undefined || action.inode === inode),
      )
      .reduce((max, { beganMs }) => Math.max(max, now - beganMs), 0);
  }

  /** Returns the time since the mount's last successful operation. */
  quietMs(mount: MountId): number {
    const now = this.#options.clock.monotonicMs();
    return Math.floor(now - (this.#queues.get(mount)?.endedMs ?? now));
  }

  #queued(mount: MountId, id: WritebackOpId): void {
    const queue = this.#queueOf(mount);
    const { reader, pacer } = this.#options;
    const op = reader.read(writebackOp, writebackOpKey(mount, id));
    pacer?.queued(mount, {
      id,
      isMergeable: op?.mergeable !== undefined,
      size: op?.action.kind === "persist" ? (inodeOf(reader, op.action.inode)?.size ?? 0) : 0,
      pendingOps: mountOf(reader, mount)?.pendingOps ?? 0,
    });
    // Its client waits, and so for the creation of its directory too.
    if (op?.isConditional === true) {
      pacer?.hurry();
      this.expedite(op);
    }
    if (op !== undefined) this.#cancelSuperseded(queue, op);
    if (queue.late === undefined) this.#append(queue, op);
    else queue.late.push(id);
    this.#planRoundFor(mount, id);
  }

  /** Plans a round, unless the operation yields until after the next one. */
  #planRoundFor(mount: MountId, id: WritebackOpId): void {
    if (this.#roundPlanned) return;
    const pending = this.#queueOf(mount).writeback.get(id);
    const mayYield =
      pending === undefined || pending.isBatchable || pending.op.mergeable !== undefined;
    const hold = mayYield ? this.#options.pacer?.yieldOf(mount) : undefined;
    if (hold === undefined || id < hold.from || this.#nextRoundMs > hold.untilMs) this.#planRound();
  }

  /**
   * Adds a newly queued operation to the in-memory queue. If that is full, or earlier operations
   * are not loaded yet, leaves it in the metastore to be loaded later.
   */
  #append(queue: MountState, op: WritebackOp | undefined): void {
    if (!queue.complete || queue.writeback.isFull) queue.complete = false;
    else if (op !== undefined) this.#add(queue, op);
  }

  /** Reloads an operation that changed, for example by failing or being retried by an operator. */
  #changed(mount: MountId, id: WritebackOpId): void {
    const { writeback } = this.#queueOf(mount);
    const op = this.#options.reader.read(writebackOp, writebackOpKey(mount, id));
    const former = writeback.get(id);
    // An operation that hides an object takes the id of one that has just ended.
    if (op !== undefined && id <= (writeback.lastId ?? 0)) {
      const staysBatched = former?.isBatchable === true && isSmall(this.#options.reader, op);
      writeback.put(op, this.#notBeforeMs(op), staysBatched);
    }
    this.#planRoundFor(mount, id);
  }

  /**
   * Cancels the uploads that a new operation makes obsolete. Once a change to a file has cancelled
   * an upload, the next upload is allowed to finish. Otherwise a constantly written file would
   * never be persisted. For the same reason, a saved file's successor does not cancel its upload.
   */
  #cancelSuperseded(queue: MountState, later: WritebackOp): void {
    for (const { op, cancel } of queue.writeback.started) {
      if (cancel === undefined || op.action.kind !== "persist") continue;
      if (!touchesPath(later, op.action.path) || !isSuperseded(this.#options.reader, op)) continue;
      if (isChangeOf(op.action.inode, later.action)) {
        if (queue.interrupted.has(op.action.inode)) continue;
        queue.interrupted.add(op.action.inode);
      } else if (standsForRename(op) && later.action.kind !== "delete") continue;
      cancel.abort();
    }
  }

  #queueOf(mount: MountId): MountState {
    let queue = this.#queues.get(mount);
    if (queue === undefined) {
      const writeback = new MountQueue();
      queue = {
        writeback,
        expedited: new ExpeditedOps(writeback),
        complete: false,
        late: undefined,
        isUfsUnreachable: false,
        removals: 0,
        deletes: writeCapabilitiesOf(mountOf(this.#options.reader, mount)).deletesInBatches
          ? new DeleteWindow()
          : undefined,
        batches: 0,
        lookMs: 0,
        endedMs: this.#options.clock.monotonicMs(),
        interrupted: new Set(),
      };
      this.#queues.set(mount, queue);
    }
    return queue;
  }

  #add({ writeback, deletes }: MountState, op: WritebackOp): void {
    if (writeback.get(op.id) !== undefined) return;
    assert(op.id > (writeback.lastId ?? 0), "a write-back operation is loaded after a later one");
    const { pacer, reader } = this.#options;
    const isBusy =
      pacer !== undefined &&
      (pacer.isInBurst || (mountOf(reader, op.mountId)?.pendingOps ?? 0) > inFlightPerMount);
    const dueMs = this.#notBeforeMs(op);
    if (op.action.kind === "delete") deletes?.expect(dueMs);
    // If a file is saved often, the next save would supersede every upload that waits for a batch.
    const previous = writeback.latestAt(targetPathOf(op));
    const isSavedAgain =
      previous !== undefined &&
      ([previous, op].some(standsForRename) ||
        (previous.action.kind === "setAttributes" && !writeback.get(previous.id)!.isBatchable));
    writeback.put(op, dueMs, isBusy && !isSavedAgain && isSmall(reader, op));
  }

  #notBeforeMs(op: WritebackOp): number {
    const { queuedMs, mountId, isConditional } = op;
    const { reader, clock, clusterTimeMs } = this.#options;
    const takesObject = fileRemovedBy(op) !== undefined;
    if (!takesObject || queuedMs === undefined || isConditional === true) return 0;
    // A local UFS needs no delay. It always moves a deleted file to a hidden path, where clients
    // that have it open can still read it.
    if (capabilitiesOf(mountOf(reader, mountId)).retainsDeleted) return 0;
    return clock.monotonicMs() + Math.max(0, queuedMs + deleteDelayMs - clusterTimeMs());
  }

  #planRound(): void {
    if (this.#roundPlanned || this.#options.leaderTerm.signal.aborted) return;
    this.#roundPlanned = true;
    setImmediate(() => {
      this.#roundPlanned = false;
      if (!this.#options.leaderTerm.signal.aborted) this.#round();
    });
  }

  #round(): void {
    const { clock, endingElsewhere, pacer } = this.#options;
    const now = clock.monotonicMs();
    const ending = endingElsewhere();
    // Poll, because no event signals when workers finish the operations that an earlier leader
    // started.
    let nextMs = ending === undefined || ending.size > 0 ? now + fencePauseMs : Infinity;
    for (const [mount, queue] of this.#queues) {
      const { from = Infinity, untilMs = Infinity } = pacer?.yieldOf(mount) ?? {};
      const dueMs = this.#start(queue, now, ending, Math.min(from, pacer?.heldFrom ?? Infinity));
      // Each delete of a burst is due at its own time, which would cost a round that starts nothing.
      const earliestMs = from === Infinity ? now : now + heldDeletesPauseMs;
      nextMs = Math.min(
        nextMs,
        untilMs,
        Math.max(dueMs, earliestMs),
        this.#startSuperseded(queue, now),
      );
      if (queue.writeback.hasUnchecked) this.#planRound();
      const { complete, writeback, expedited } = queue;
      if (!complete && (writeback.isLow || (expedited.hasUnloaded && writeback.space > 0)))
        void this.#refill(mount, queue);
    }
    this.#cancelTimer?.();
    this.#nextRoundMs = nextMs;
    this.#cancelTimer =
      nextMs === Infinity ? undefined : clock.after(nextMs - now, () => this.#planRound());
  }

  /** Starts the ready operations and returns the time at which the next delayed one is due. */
  #start(
    queue: MountState,
    now: number,
    ending: ReadonlySet<WritebackOpId> | undefined,
    heldFrom: number,
  ): number {
    const { writeback, isUfsUnreachable } = queue;
    const max =
      ending === undefined ? 0 : isUfsUnreachable ? inFlightUnreachable : inFlightPerMount;
    const barred = ending ?? new Set();
    if (ending !== undefined && !isUfsUnreachable)
      for (const pending of queue.expedited.start(barred)) void this.#attempts.execute(pending);
    for (const pending of writeback.startReady(now, max, barred, heldFrom))
      void this.#attempts.execute(pending);
    if (ending === undefined) return writeback.pausedUntilMs;
    const deletesMs = this.#startDeletes(queue, now, barred, heldFrom);
    this.#startSmall(queue, now, barred, heldFrom);
    return Math.min(deletesMs, writeback.pausedUntilMs);
  }

  #startSmall(
    queue: MountState,
    now: number,
    barred: ReadonlySet<WritebackOpId>,
    heldFrom: number,
  ): void {
    while (queue.batches < batchesPerMount) {
      const batch = queue.writeback.startSmall(now, opsPerBatch, barred, heldFrom);
      if (batch.length === 0) return;
      this.#runSmall(queue, batch, now, "batches");
    }
  }

  #runSmall(
    queue: MountState,
    batch: readonly PendingWriteback[],
    now: number,
    counter: "batches" | "removals",
  ): void {
    if (queue.isUfsUnreachable) {
      for (const pending of batch) queue.writeback.separate(pending);
      this.#planRound();
      return;
    }
    for (const pending of batch) pending.beganMs = now;
    queue[counter]++;
    void this.#attempts.executeSmall(queue, batch).finally(() => {
      queue[counter]--;
      this.#planRound();
    });
  }

  /** Starts batches of deletes. Returns when to check again on those that wait for a larger one. */
  #startDeletes(
    queue: MountState,
    now: number,
    barred: ReadonlySet<WritebackOpId>,
    heldFrom: number,
  ): number {
    const { writeback } = queue;
    const { pacer } = this.#options;
    while (queue.removals < removalsPerMount) {
      const { count, oldest } = writeback.readyDeletes;
      const maxWaitMs = (oldest && pacer?.deleteWindowMs(oldest)) ?? 0;
      if (queue.deletes?.holds(now, { count, maxWaitMs }, queue.removals > 0) === true)
        return now + heldDeletesPauseMs;
      const started = writeback.startDeletes(now, deletesPerTask, barred, heldFrom);
      if (started.length === 0) break;
      const directories = started.filter(({ op }) => !isFileDelete(op));
      for (const batch of batchesOf(directories, opsPerBatch))
        this.#runSmall(queue, batch, now, "removals");
      // Do not batch the deletion of a file that is still open. Its object may first have to be
      // copied to a hidden path for the readers, which is slow.
      const isHeld = ({ op }: PendingWriteback) =>
        isFileDelete(op) && isStillRead(this.#options, op);
      for (const pending of started.filter(isHeld)) writeback.separate(pending);
      const files = started.filter(({ op, isBatchable }) => isBatchable && isFileDelete(op));
      queue.removals++;
      void this.#attempts.removeFiles(queue, files).finally(() => {
        queue.removals--;
        this.#planRound();
      });
    }
    return Infinity;
  }

  /**
   * Removes failing operations that later changes have made obsolete. Returns when to check again.
   */
  #startSuperseded(queue: MountState, now: number): number {
    const { writeback, lookMs } = queue;
    if (!writeback.hasStuck) return Infinity;
    if (now < lookMs) return lookMs;
    queue.lookMs = now + stuckCheckIntervalMs;
    for (const pending of writeback.nextStuck(stuckPerCheck)) {
      if (!isSuperseded(this.#options.reader, pending.op)) continue;
      if (pending.phase === "paused") {
        writeback.tryAgain([pending]);
        this.#planRound();
      } else {
        writeback.start(pending);
        void this.#attempts.execute(pending);
      }
    }
    return queue.lookMs;
  }

  async #refill(mount: MountId, queue: MountState): Promise<void> {
    if (queue.late !== undefined) return;
    const { reader, logger, clock } = this.#options;
    const late: WritebackOpId[] = [];
    queue.late = late;
    try {
      const { lastId: after, space: limit } = queue.writeback;
      const page = await pendingWritebackOpsPage(reader, mount, { after, limit });
      queue.complete = page.length < limit;
      for (const op of page) {
        // Re-read: the operation may have finished or changed while the page was loading.
        const now = reader.read(writebackOp, writebackOpKey(mount, op.id));
        if (now !== undefined) this.#add(queue, now);
      }
      for (const id of late)
        this.#append(queue, reader.read(writebackOp, writebackOpKey(mount, id)));
    } catch (thrown) {
      queue.complete = false;
      logger.error({ mount, error: String(thrown) }, "cannot read queued operations");
      clock.after(reloadDelayMs, () => this.#planRound());
      return;
    } finally {
      queue.late = undefined;
    }
    this.#planRound();
  }
}

/** Whether an operation uploads a file that was written under another name. */
function standsForRename({ formerPaths = [] }: WritebackOp): boolean {
  return formerPaths.length > 0;
}

/** Whether an operation updates the file's content or attributes. */
function isChangeOf(inode: InodeId, action: WritebackOpAction): boolean {
  return (action.kind === "persist" || action.kind === "setAttributes") && action.inode === inode;
}
