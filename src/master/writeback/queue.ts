/**
 * Dispatches queued write-back operations to workers, retries failures and commits the results.
 * Runs for one leader term. The queue itself is replicated, and mount-queue.ts orders it.
 *
 * Invariant: an attempt starts only when no earlier attempt of the same operation is running,
 * whether for this leader or an earlier one.
 */
import { sleepOn } from "../../lib/clock.ts";
import { toWeirError, type WeirError, type ErrorCode } from "../../lib/errors.ts";
import type { InodeId, LineageId, MountId, TreeOpId, WritebackOpId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import { type FileLayout, replacedSource } from "../../rpc/protocol/namespace.ts";
import type { UfsAction } from "../../rpc/protocol/tasks.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import {
  type Mount,
  type WritebackOp,
  type WritebackOpAction,
  writebackOp,
} from "../state/core/model.ts";
import type { StateEvent } from "../state/core/context.ts";
import { isSuperseded, takesLaterVersion } from "../state/writeback/superseded.ts";
import { inodeOf, mountOf, mountsOf, mountTargetOf, touchesPath } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { conflictCommand } from "./conflicts.ts";
import {
  type WritebackWork,
  attemptOf,
  done,
  isStillRead,
  laterVersion,
  workOf,
} from "./task-builder.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { WritebackPacer } from "./pacer.ts";
import { executeBatch, isSmall, opsPerBatch } from "./small-batch.ts";
import { deleteFileBatch } from "./batch-delete.ts";
import { pendingWritebackOpsPage } from "../reads/listings.ts";
import { MountQueue, pathsOf, type PendingWriteback, type StuckOps } from "./mount-queue.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { batchesOf } from "../../lib/collections/batches.ts";

/** Maximum operations in flight per mount. */
const inFlightPerMount = 64;
/**
 * Files per delete task, and concurrent delete tasks per mount. Deleting a file can remove up to
 * four S3 keys, so a task needs at most two DeleteObjects requests of 1,000 keys each.
 */
const filesPerDeleteTask = 320;
const removalsPerMount = 4;
/** Concurrent batches of small operations per mount. */
const batchesPerMount = 8;
/** Maximum write-back results per log entry. Kept small, because applying blocks the event loop. */
const resultsPerEntry = 64;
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
const initialBackoffMs = 1000;
const maxBackoffMs = 60_000;
/** UFS errors that no retry can fix. */
const permanentCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  "InvalidArgument",
  "NotSupported",
  "NameTooLong",
  "ReadOnly",
  "TooLarge",
]);
/** Attempts before an operation with a permanent error is marked as failed. */
const permanentErrorAttempts = 5;
/** Delay before recomputing a lost file, since a restarting worker may still have its data. */
const recomputeDelayMs = 5000;
/**
 * After this many failed attempts to move a file between union layers, give up until the data
 * policy runs again.
 */
const migrationAttempts = 3;
/** The current leader's progress on an operation. */
export interface WritebackProgress {
  readonly isInFlight: boolean;
  /** Failed attempts in this leader term. */
  readonly attempts: number;
  readonly error: string | undefined;
}

interface MountState {
  readonly writeback: MountQueue;
  /** False if the metastore may have operations that are not loaded yet. */
  complete: boolean;
  /**
   * Operations that were queued while a page of the queue was being loaded from the metastore.
   * Undefined when no page is loading.
   */
  late: WritebackOpId[] | undefined;
  isUfsUnreachable: boolean;
  /** Number of batch delete tasks in flight. */
  removals: number;
  /** Number of batches of small operations in flight. */
  batches: number;
  /** When to check next whether later changes have made any failing operations obsolete. */
  lookMs: number;
  /** Time of the last successful operation, or the start of the leader term. */
  endedMs: number;
  /** Files whose upload was cancelled by a newer change and that have not been persisted since. */
  readonly interrupted: Set<InodeId>;
}

/** Interval for rechecking a delayed operation. */
const awaitedPauseMs = 500;

export interface WritebackQueueOptions extends LeaderContext {
  readonly dispatcher: TaskDispatcher;
  /**
   * Postpones and batches write-back during bursts of client activity. Without it, operations are
   * not postponed, and only file deletions are batched.
   */
  readonly pacer?: WritebackPacer | undefined;
  /**
   * Returns the layout to persist, or undefined if the file is gone. Throws `Lost` for lost data.
   */
  readonly layoutOf: (op: WritebackOp) => Promise<FileLayout | undefined>;
  /** Recomputes a lost file from lineage. Rejects if that is impossible. */
  readonly recompute: (inode: InodeId) => Promise<unknown>;
  /**
   * Whether to postpone the operation, to coalesce writes or because a job needs the old object.
   */
  readonly isAwaited: (op: WritebackOp) => boolean;
  /** Whether recorded jobs need the content of a deleted file. */
  readonly isNeeded: (inode: InodeId) => boolean;
  /** Returns the operations still running for earlier leaders, or undefined if not known yet. */
  readonly endingElsewhere: () => ReadonlySet<WritebackOpId> | undefined;
  /** Starts a background sync of one path with the UFS. */
  readonly resync: (mount: MountId, path: string) => void;
  readonly clusterTimeMs: () => number;
}

/** Verbs for error messages. */
const verbs: Readonly<Record<WritebackOpAction["kind"], string>> = {
  persist: "persist",
  delete: "delete",
  rename: "rename",
  mkdir: "create directory",
  symlink: "create symbolic link",
  migrate: "move between layers",
  setAttributes: "set attributes of",
};

export class WritebackQueue {
  readonly #options: WritebackQueueOptions;
  readonly #queues = new Map<MountId, MountState>();
  /** Files being recomputed. */
  readonly #recomputing = new Set<InodeId>();
  /**
   * Whether a scheduling pass is pending. Starts as true, so that none runs during the startup
   * delay.
   */
  #roundPlanned = true;
  #cancelTimer: (() => void) | undefined;

  constructor(options: WritebackQueueOptions) {
    this.#options = options;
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

  /** Rechecks a delayed operation immediately. */
  wake({ mountId, id }: WritebackOp): void {
    this.#queues.get(mountId)?.writeback.wake(id);
    this.#planRound();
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
    const { phase, attempts, error } = pending;
    return { isInFlight: phase === "inFlight", attempts, error };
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
    this.#options.pacer?.queued(id);
    const queue = this.#queueOf(mount);
    const op = this.#options.reader.read(writebackOp, writebackOpKey(mount, id));
    if (op !== undefined) this.#cancelSuperseded(queue, op);
    if (queue.late === undefined) this.#append(queue, op);
    else queue.late.push(id);
    this.#planRound();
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
    if (op !== undefined && writeback.get(id) !== undefined)
      writeback.put(op, this.#notBeforeMs(op));
    this.#planRound();
  }

  /**
   * Cancels the uploads that a new operation makes obsolete. Once a change to a file has cancelled
   * an upload, the next upload is allowed to finish. Otherwise a constantly written file would
   * never be persisted.
   */
  #cancelSuperseded(queue: MountState, later: WritebackOp): void {
    for (const { op, cancel } of queue.writeback.started) {
      if (cancel === undefined || op.action.kind !== "persist") continue;
      if (!touchesPath(later, op.action.path) || !isSuperseded(this.#options.reader, op)) continue;
      if (isChangeOf(op.action.inode, later.action)) {
        if (queue.interrupted.has(op.action.inode)) continue;
        queue.interrupted.add(op.action.inode);
      }
      cancel.abort();
    }
  }

  #queueOf(mount: MountId): MountState {
    let queue = this.#queues.get(mount);
    if (queue === undefined) {
      queue = {
        writeback: new MountQueue(),
        complete: false,
        late: undefined,
        isUfsUnreachable: false,
        removals: 0,
        batches: 0,
        lookMs: 0,
        endedMs: this.#options.clock.monotonicMs(),
        interrupted: new Set(),
      };
      this.#queues.set(mount, queue);
    }
    return queue;
  }

  #add({ writeback }: MountState, op: WritebackOp): void {
    if (writeback.get(op.id) !== undefined) return;
    const { pacer, reader } = this.#options;
    const isBusy =
      pacer !== undefined &&
      (pacer.isInBurst || (mountOf(reader, op.mountId)?.pendingOps ?? 0) > inFlightPerMount);
    writeback.put(op, this.#notBeforeMs(op), isBusy && isSmall(reader, op));
  }

  #notBeforeMs({ action, queuedMs, mountId }: WritebackOp): number {
    const { reader, clock, clusterTimeMs } = this.#options;
    const takesObject =
      (action.kind === "delete" && action.inode !== undefined) ||
      (action.kind === "rename" && action.replaces !== undefined);
    if (!takesObject || queuedMs === undefined) return 0;
    // A local UFS needs no delay. It always moves a deleted file to a hidden path, where clients
    // that have it open can still read it.
    if (mountOf(reader, mountId)?.uri.startsWith("file:") === true) return 0;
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
    const { clock, endingElsewhere } = this.#options;
    const now = clock.monotonicMs();
    const ending = endingElsewhere();
    // Poll, because no event signals the end of an earlier leader's operations.
    let nextMs = ending === undefined || ending.size > 0 ? now + fencePauseMs : Infinity;
    for (const [mount, queue] of this.#queues) {
      nextMs = Math.min(nextMs, this.#start(queue, now, ending), this.#startSuperseded(queue, now));
      if (queue.writeback.hasUnchecked) this.#planRound();
      if (!queue.complete && queue.writeback.isLow) void this.#refill(mount, queue);
    }
    this.#cancelTimer?.();
    this.#cancelTimer =
      nextMs === Infinity ? undefined : clock.after(nextMs - now, () => this.#planRound());
  }

  /** Starts the ready operations and returns the time at which the next delayed one is due. */
  #start(queue: MountState, now: number, ending: ReadonlySet<WritebackOpId> | undefined): number {
    const { writeback, isUfsUnreachable } = queue;
    const max =
      ending === undefined ? 0 : isUfsUnreachable ? inFlightUnreachable : inFlightPerMount;
    const barred = ending ?? new Set();
    for (const pending of writeback.startReady(now, max, barred)) void this.#execute(pending);
    if (ending !== undefined) {
      this.#startFiles(queue, now, barred);
      this.#startSmall(queue, now, barred);
    }
    return writeback.pausedUntilMs;
  }

  #startSmall(queue: MountState, now: number, barred: ReadonlySet<WritebackOpId>): void {
    const { writeback } = queue;
    const heldFrom = this.#options.pacer?.heldFrom ?? Infinity;
    const separate = (pending: PendingWriteback) => {
      writeback.separate(pending);
      this.#planRound();
    };
    while (queue.batches < batchesPerMount) {
      const batch = writeback.startSmall(now, opsPerBatch, barred, heldFrom);
      if (batch.length === 0) return;
      if (queue.isUfsUnreachable) {
        batch.forEach(separate);
        continue;
      }
      for (const pending of batch) pending.beganMs = now;
      queue.batches++;
      void executeBatch(batch, {
        ...this.#options,
        separate,
        commit: async (ended, commands) => {
          await this.#untilCommit(batch);
          await this.#propose(ended, commands);
          for (const { op } of ended) this.#forgetInterruption(op);
        },
        onResponse: () => this.#setReachable(batch[0]!.op, true),
        onFailure: (pending, error) => {
          if (writeback.get(pending.op.id) === pending) this.#failed(pending, error);
        },
      }).finally(() => {
        queue.batches--;
        this.#planRound();
      });
    }
  }

  async #untilCommit(batch: readonly PendingWriteback[]): Promise<void> {
    const { pacer, clusterTimeMs } = this.#options;
    const { id, queuedMs = 0 } = batch[0]!.op;
    await pacer?.untilCommit(id, clusterTimeMs() - queuedMs, batch.length);
  }

  #startFiles(queue: MountState, now: number, barred: ReadonlySet<WritebackOpId>): void {
    const { writeback } = queue;
    while (queue.removals < removalsPerMount) {
      const started = writeback.startFiles(
        now,
        filesPerDeleteTask,
        barred,
        this.#options.pacer?.heldFrom,
      );
      if (started.length === 0) return;
      // Do not batch the deletion of a file that is still open. Its object may first have to be
      // copied to a hidden path for the readers, which is slow.
      const isHeld = ({ op }: PendingWriteback) => isStillRead(this.#options, op);
      for (const pending of started.filter(isHeld)) writeback.separate(pending);
      const files = started.filter(({ isBatchable }) => isBatchable);
      queue.removals++;
      void this.#removeFiles(queue, files).finally(() => {
        queue.removals--;
        this.#planRound();
      });
    }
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
        void this.#execute(pending);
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
      clock.after(initialBackoffMs, () => this.#planRound());
      return;
    } finally {
      queue.late = undefined;
    }
    this.#planRound();
  }

  #forgetInterruption({ mountId, action }: WritebackOp): void {
    if (action.kind === "persist") this.#queues.get(mountId)?.interrupted.delete(action.inode);
  }

  async #execute(pending: PendingWriteback): Promise<void> {
    const { op } = pending;
    const { reader, dispatcher, leaderTerm, layoutOf } = this.#options;
    const cancel = new AbortController();
    pending.cancel = cancel;
    pending.beganMs = this.#options.clock.monotonicMs();
    try {
      if (this.#options.isAwaited(op) && !isSuperseded(reader, op)) {
        pending.notBeforeMs = this.#options.clock.monotonicMs() + awaitedPauseMs;
        this.#pause(pending);
        return;
      }
      const work = isSuperseded(reader, op)
        ? undefined
        : await workOf(this.#options, op, () => layoutOf(op));
      const mount = mountOf(reader, op.mountId);
      if (work === undefined || mount === undefined) {
        if (isFileDeleted(reader, op)) this.#forgetInterruption(op);
        await this.#propose([pending], [done(op, {})]);
        return;
      }
      const attempt = attemptOf(op, work);
      if (attempt.length > 0) await this.#options.propose(attempt, leaderTerm.signal);
      const result = await dispatcher.run(
        { kind: "writebackOp", op: op.id, mount: mountTargetOf(mount), action: work.action },
        { prefer: work.prefer, urgent: false, cancel: cancel.signal },
        leaderTerm.signal,
      );
      if (result.kind !== "ufsDone") {
        throw failureOf(result, `Cannot ${verbs[op.action.kind]} "${pathsOf(op)[0] ?? ""}"`);
      }
      this.#setReachable(op, true);
      if (result.obstacle !== undefined) {
        await this.#resolve(pending, result.obstacle);
        return;
      }
      this.#forgetInterruption(op);
      await this.#propose([pending], [done(op, { ...result, ...laterVersion(op, work) })]);
      this.#forgetReplaced(op, mount, work);
      if (result.skipped === true) this.#resync(op);
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      this.#failed(pending, toWeirError(thrown, "Cannot write back to the UFS"));
    } finally {
      pending.cancel = undefined;
    }
  }

  /** Resolves a conflict with a change in the UFS. The adjusted operation is then retried. */
  async #resolve(pending: PendingWriteback, obstacle: UfsObstacle): Promise<void> {
    const { op } = pending;
    const { reader, logger, resync } = this.#options;
    logger.warn({ op: op.id, ...obstacle }, "write-back conflicts with a change in the UFS");
    await this.#propose([pending], [await conflictCommand(reader, op, obstacle)]);
    this.#pause(pending);
    resync(op.mountId, obstacle.path);
  }

  #resync(op: WritebackOp): void {
    this.#options.resync(op.mountId, pathsOf(op)[0]!);
  }

  /** Deletes a batch of files with one task and records each operation's own result. */
  async #removeFiles(queue: MountState, files: readonly PendingWriteback[]): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    const [first] = files;
    const mount = first && mountOf(reader, first.op.mountId);
    if (mount === undefined || files.length === 1) {
      await Promise.all(files.map((pending) => this.#execute(pending)));
      return;
    }
    try {
      const ops = files.map(({ op }) => op);
      const { errors, aside, skipped } = await deleteFileBatch(ops, mount, this.#options);
      this.#setReachable(first!.op, true);
      const gone = files.filter(({ op }) => !errors.has(op.id));
      await this.#untilCommit(files);
      for (const batch of batchesOf(gone, resultsPerEntry)) {
        const removed = batch.map(({ op: { id } }) => ({
          op: id,
          aside: aside.has(id),
          skipped: skipped.has(id),
        }));
        await this.#propose(batch, [{ kind: "filesRemoved", files: removed }]);
      }
      for (const pending of files) {
        const error = errors.get(pending.op.id);
        if (error !== undefined) this.#failed(pending, error);
        if (skipped.has(pending.op.id)) this.#resync(pending.op);
      }
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      const error = toWeirError(thrown, "Cannot write back to the UFS");
      for (const pending of files) {
        if (queue.writeback.get(pending.op.id) === pending) this.#failed(pending, error);
      }
    }
  }

  /** Records whether the UFS responded. An unreachable UFS gets a lower concurrency limit. */
  #setReachable({ mountId }: WritebackOp, isReachable: boolean): void {
    const queue = this.#queues.get(mountId);
    if (queue === undefined) return;
    queue.isUfsUnreachable = !isReachable;
    if (isReachable) queue.endedMs = this.#options.clock.monotonicMs();
  }

  #failed(pending: PendingWriteback, error: WeirError): void {
    const { op } = pending;
    const { reader, logger, clock } = this.#options;
    if (error.code === "Unavailable" || error.code === "DeadlineExceeded") {
      this.#setReachable(op, false);
    }
    if (isSuperseded(reader, op)) {
      this.#pause(pending);
      return;
    }
    // If a heavily fragmented file is being written, it can change before the worker has fetched
    // its whole layout, so the upload would never succeed. Drop the upload, which lets compaction
    // defragment the file. open-file-writeback.ts queues it again later.
    const isTooQuick = error.code === "Stale" && hasMovedOn(reader, op);
    if (isTooQuick || (error.code === "NameTooLong" && isS3Delete(reader, op))) {
      this.#propose([pending], [done(op, {})]).catch(() => this.#pause(pending));
      return;
    }
    pending.attempts++;
    pending.error = error.message;
    pending.isLost = error.code === "Lost";
    if (pending.isLost) void this.#recompute(pending);
    // Retry outside the batch to isolate the cause of the failure.
    if (error.code !== "Cancelled") pending.isBatchable = false;
    const { attempts } = pending;
    // Do not increase the backoff after `Cancelled`, which a worker also reports when it merely
    // loses contact with the leader.
    const growth = error.code === "Cancelled" ? 1 : 2;
    pending.pauseMs = Math.max(initialBackoffMs, Math.min(growth * pending.pauseMs, maxBackoffMs));
    pending.notBeforeMs = clock.monotonicMs() + pending.pauseMs;
    if (op.action.kind === "migrate" && attempts >= migrationAttempts) {
      const { message } = error;
      this.#propose([pending], [done(op, { error: message })]).catch(() => this.#pause(pending));
      return;
    }
    const isPermanent = permanentCodes.has(error.code) && attempts >= permanentErrorAttempts;
    if (isPermanent) {
      logger.error({ op: op.id, error: error.message }, "write-back operation failed permanently");
      const { message, code } = error;
      const failed = { kind: "ufsFailed" as const, op: op.id, error: message, attempts, code };
      this.#propose([pending], [failed]).catch(() => this.#pause(pending));
      return;
    }
    logger.warn(
      { op: op.id, attempts, error: error.message },
      "write-back operation failed; retrying",
    );
    this.#pause(pending);
  }

  /**
   * Recomputes a file that was lost before write-back. Recomputation is normally triggered by a
   * read, so a file that nobody reads would otherwise never reach the UFS.
   */
  async #recompute(pending: PendingWriteback): Promise<void> {
    const { op } = pending;
    const { reader, recompute, clock, leaderTerm } = this.#options;
    if (op.action.kind !== "persist" || producerOf(reader, op) === undefined) return;
    const { inode } = op.action;
    if (this.#recomputing.has(inode)) return;
    this.#recomputing.add(inode);
    try {
      await sleepOn(clock, recomputeDelayMs, leaderTerm.signal);
      await recompute(inode);
      pending.isLost = false;
      this.#queues.get(op.mountId)?.writeback.tryAgain([pending]);
      this.#planRound();
    } catch (thrown) {
      pending.error = toWeirError(thrown, "Cannot recompute a lost file").message;
    } finally {
      this.#recomputing.delete(inode);
    }
  }

  /**
   * An upload may leave a hidden copy of the object that it replaced. This deletes that copy. If it
   * fails, the next write or age-based cleanup does so.
   */
  #forgetReplaced(op: WritebackOp, mount: Mount, { action }: WritebackWork): void {
    if (action.kind !== "persist") return;
    const { path, layout } = action;
    const fingerprint = replacedSource(layout, path);
    if (fingerprint === undefined) return;
    const { dispatcher, logger, leaderTerm } = this.#options;
    const forget: UfsAction = { kind: "forgetReplaced", path, fingerprint };
    dispatcher
      .run(
        { kind: "writebackOp", op: op.id, mount: mountTargetOf(mount), action: forget },
        { urgent: false },
        leaderTerm.signal,
      )
      .catch((thrown: unknown) => {
        logger.debug(
          { op: op.id, error: String(thrown) },
          "cannot clean up a replaced object in the UFS",
        );
      });
  }

  #pause(pending: PendingWriteback): void {
    this.#queues.get(pending.op.mountId)?.writeback.stop(pending);
    this.#planRound();
  }

  /** Commits the results. Applying them removes or updates the queued operations. */
  async #propose(ended: readonly PendingWriteback[], commands: readonly Command[]): Promise<void> {
    const { propose, leaderTerm, reader, clock } = this.#options;
    for (const pending of ended) pending.phase = "done";
    await propose(commands, leaderTerm.signal).catch((thrown: unknown) => {
      // Back off, because a full or busy log would reject an immediate retry too.
      const soonestMs = clock.monotonicMs() + initialBackoffMs;
      for (const pending of ended) pending.notBeforeMs = Math.max(pending.notBeforeMs, soonestMs);
      throw thrown;
    });
    for (const { op } of ended) {
      if (reader.read(writebackOp, writebackOpKey(op.mountId, op.id)) !== undefined) continue;
      this.#queues.get(op.mountId)?.writeback.delete(op.id);
    }
    this.#planRound();
  }
}

/** Whether a file that is open for writing has changed since its persist was queued. */
function hasMovedOn(reader: StateReader, op: WritebackOp): boolean {
  if (op.action.kind !== "persist" || !takesLaterVersion(reader, op)) return false;
  return inodeOf(reader, op.action.inode)?.version !== op.action.version;
}

/** Whether an operation updates the file's content or attributes. */
function isChangeOf(inode: InodeId, action: WritebackOpAction): boolean {
  return (action.kind === "persist" || action.kind === "setAttributes") && action.inode === inode;
}

/** Returns the recorded job that produces the file being persisted, if any. */
function producerOf(reader: StateReader, { action }: WritebackOp): LineageId | undefined {
  return action.kind === "persist" ? inodeOf(reader, action.inode)?.lineageId : undefined;
}

function isFileDeleted(reader: StateReader, { action }: WritebackOp): boolean {
  return action.kind === "persist" && !((inodeOf(reader, action.inode)?.nlink ?? 0) > 0);
}

/**
 * Returns whether the operation deletes an S3 object. If such a deletion fails with `NameTooLong`,
 * it counts as done, because no object can have that key. A local UFS differs: renaming a parent
 * directory can give an existing file an overlong path.
 */
function isS3Delete(reader: StateReader, { action, mountId }: WritebackOp): boolean {
  if (action.kind !== "delete") return false;
  const mount = mountOf(reader, mountId);
  return mount?.layers === undefined && mount?.uri.startsWith("s3:") === true;
}
