/**
 * The write-back scheduler, which runs for one leader term. It loads operations from the replicated
 * queue into mount-queue.ts. In rounds, it starts those that start-decision.ts allows, and attempts.ts
 * executes them. A round follows every event that may end a wait, and the earliest `untilMs`.
 *
 * Invariant: an attempt starts only when no earlier attempt of the same operation is running,
 * whether for this leader or an earlier one.
 */
import { assert } from "../../lib/assert.ts";
import type {
  InodeId,
  LineageId,
  MountId,
  Position,
  TreeOpId,
  WritebackOpId,
} from "../../lib/ids.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import {
  type WritebackOp,
  type WritebackOpAction,
  writebackOp,
} from "../state/core/records/writeback.ts";
import type { StateEvent } from "../state/context/context.ts";
import { isDeferrable } from "../state/commands/writeback/defer-marker.ts";
import { targetNameOf, targetPathOf } from "../state/writeback/base-versions.ts";
import { nearIds } from "../state/writeback/places.ts";
import { conditionalWritesOf } from "../state/writeback/reserved-entries.ts";
import { ufsPathOf, ufsPathOfLink } from "../state/mounts/ufs-paths.ts";
import { isSuperseded } from "../state/writeback/superseded.ts";
import { inodeOf, mountOf, mountsOf } from "../state/core/queries.ts";
import { fileRemovedBy, touchesPath } from "../state/core/op-queries.ts";
import {
  type AttemptOptions,
  type MountProgress,
  producerOf,
  WritebackAttempts,
} from "./attempts.ts";
import { Backpressure } from "./backpressure.ts";
import { nextEarlyDeletes } from "./early-deletes.ts";
import { ExpeditedOps } from "./expedited.ts";
import { givesWay, UfsSpace } from "./ufs-space.ts";
import { untilSearched } from "./lost-uploads.ts";
import { awaitsNextSave, deletesRenamed, isStaged } from "./next-save.ts";
import { behindSinceMs } from "./status/backlog-age.ts";
import { isStillRead } from "./task-builder.ts";
import { isSmall, opsPerBatch } from "./small-batch.ts";
import { pendingWritebackOpsPage } from "../reads/listings.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { lru } from "../../lib/collections/lru.ts";
import { capabilitiesOf, writeCapabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { deletesPerTask, DeleteWindow } from "./delete-window.ts";
import { type Decide, isFileDelete, MountQueue, type StuckOps } from "./mount-queue.ts";
import { type BatchLane, laneOf, type Pause, type PendingWriteback } from "./pending-op.ts";
import {
  decideStart,
  gainsFromWaiting,
  hasSlot,
  inFlightPerMount,
  recheckMs,
  type Start,
  type StartFacts,
} from "./start-decision.ts";

/** Delay at the start of a leader term, so that waiting clients are served first. */
const startupDelayMs = 100;
/** Interval and batch size for checking whether stuck operations have been superseded. */
const stuckCheckIntervalMs = 1000;
const stuckPerCheck = 500;
/**
 * Delay before deleting an object from a non-local UFS. It gives clients time to report that they
 * have the file open, in which case the object is kept at a hidden path for them.
 */
const deleteDelayMs = 2000;
const reloadDelayMs = 1000;
/** For how long a conditional write waits for the operations before it. */
const conditionalWaitMs = 30_000;
/** A file that is written within this time of the removal of its path counts as its next save. */
const savedAgainMs = 600_000;
const maxInterrupted = 20_000;
/** How much further the queue is loaded each time that a delete misses the next save of its file. */
const laterSaveIds = 2048;
/**
 * A UFS that has finished no operation for this long is stuck, and clients do not wait for it. One
 * without failures gets longer, because batches behind a rate limit may end minutes apart.
 */
const stalledMs = { failing: 10_000, slow: 300_000 };
/** Backpressure comes and goes at the limit, so it is reported for this long, and logged this often. */
const slowedReportMs = 60_000;
export const backpressureHint =
  "Write less or raise the mount's rate limits, or give the masters a larger heap with NODE_OPTIONS=--max-old-space-size=MIB";

/** The current leader's progress on an operation. */
export interface WritebackProgress {
  readonly isInFlight: boolean;
  /** Also true while its result is being committed. */
  readonly hasStarted: boolean;
  /** Failed attempts in this leader term. */
  readonly attempts: number;
  readonly error: string | undefined;
  readonly errorCode: PendingWriteback["errorCode"];
  readonly refusal: PendingWriteback["refusal"];
}

interface Refusal {
  readonly error: string;
  readonly of: "uploads" | "write-back";
  readonly forMs: number;
}

interface MountState extends MountProgress {
  /**
   * Operations that were queued while a page of the queue was being loaded from the metastore.
   * Undefined when no page is loading.
   */
  late: WritebackOpId[] | undefined;
  /** The queue is loaded up to this id even if enough operations can run. See also `#isLoaded`. */
  wantedId: number;
  /** The loaded conditional uploads, each with the monotonic time at which it stops waiting. */
  readonly deadlines: Map<WritebackOpId, number>;
  readonly expedited: ExpeditedOps;
  /** Only for a bucket, where a batch saves requests. */
  readonly deletes: DeleteWindow | undefined;
  /** When to check next whether later changes have made any failing operations obsolete. */
  stuckCheckMs: number;
  /** When a response was last delayed by backpressure, and when that was last logged. */
  slowedMs: number;
  slowedLoggedMs: number;
}

export interface WritebackQueueOptions
  extends AttemptOptions,
    Pick<StartFacts, "isCoalescing" | "replacesJobInput"> {
  /** Returns the operations still running for earlier leaders, or undefined if not known yet. */
  readonly endingElsewhere: () => ReadonlySet<WritebackOpId> | undefined;
  /** Returns whether a mount may load more operations. Default: by the use of the heap. */
  readonly hasFreeMemory?: (loadedOps: number) => boolean;
}

export class WritebackQueue {
  readonly #options: WritebackQueueOptions;
  readonly #queues = new Map<MountId, MountState>();
  /** Only for the mounts whose queues do not fit in memory while their UFS makes progress. */
  readonly #backpressure = new Map<MountId, Backpressure>();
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
    options.leaderTerm.signal.addEventListener("abort", () => {
      this.#cancelTimer?.();
      for (const mount of this.#backpressure.keys()) this.#endBackpressure(mount);
    });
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
        this.#backpressure.get(event.mount)?.queued(event.position);
      } else if (event.kind === "writebackOpChanged") {
        this.#changed(event.mount, event.op);
      } else if (event.kind === "placeInherited") {
        const op = this.#options.reader.read(writebackOp, writebackOpKey(event.mount, event.op));
        if (op !== undefined)
          this.#queueOf(event.mount).writeback.inheritPlace(op, { runsAlone: event.isRepeated });
      } else if (event.kind === "writebackOpDone") {
        this.#queues.get(event.mount)?.deadlines.delete(event.op);
        this.#queues.get(event.mount)?.writeback.delete(event.op);
        this.#queues.get(event.mount)?.expedited.delete(event.op);
        this.#backpressure.get(event.mount)?.ended();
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
        // A forced unmount has discarded them, so they must not go on writing.
        for (const { cancel } of this.#queues.get(event.mount)?.writeback.started ?? [])
          cancel?.abort();
        this.#queues.delete(event.mount);
        this.#endBackpressure(event.mount);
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

  /**
   * Returns a wait if the response to an applied request must be delayed (backpressure.ts). It never rejects.
   * @param first the position of the request's first command
   */
  delayResponse(first: Position, commandCount: number): Promise<unknown> | undefined {
    if (this.#backpressure.size === 0) return undefined;
    const now = this.#options.clock.monotonicMs();
    const delays = [...this.#backpressure].flatMap(([mount, backpressure]) => {
      const queue = this.#queueOf(mount);
      const delay = isProgressing(queue, now) ? backpressure.delay(first, commandCount) : undefined;
      if (delay === undefined) return [];
      queue.slowedMs = now;
      if (now - queue.slowedLoggedMs < slowedReportMs) return delay;
      queue.slowedLoggedMs = now;
      const { pendingOps } = mountOf(this.#options.reader, mount) ?? {};
      this.#options.logger.warn(
        { mount, pendingOps, hint: backpressureHint },
        "slowing writers, because the write-back queue does not fit in memory",
      );
      return delay;
    });
    return delays.length === 0 ? undefined : Promise.all(delays);
  }

  /** Returns whether backpressure has recently slowed a mount's clients. */
  slowsWriters(mount: MountId): boolean {
    const slowedMs = this.#queues.get(mount)?.slowedMs ?? -Infinity;
    return this.#options.clock.monotonicMs() - slowedMs < slowedReportMs;
  }

  /** Backpressure begins when memory stops the loading, and lasts until all that is needed is loaded. */
  #updateBackpressure(mount: MountId, queue: MountState, looksAhead: boolean, now: number): void {
    const isOn = this.#backpressure.has(mount);
    const isLimited = !queue.complete && ((isOn && looksAhead) || queue.writeback.space <= 0);
    if (!isLimited || !isProgressing(queue, now)) this.#endBackpressure(mount);
    else if (!isOn) this.#backpressure.set(mount, new Backpressure(this.#options.clock));
  }

  #endBackpressure(mount: MountId): void {
    this.#backpressure.get(mount)?.releaseAll();
    this.#backpressure.delete(mount);
  }

  /** Schedules the operations that were postponed during a burst of client activity. */
  resume(): void {
    this.#planRound();
  }

  /** Runs a queued operation ahead of a backlog, because a caller waits for it. */
  expedite({ mountId, id }: WritebackOp): void {
    // If the whole queue fits into one batch, there is no backlog to pass. Expediting would only cost
    // each waiting writer a task and log entries of its own.
    if ((mountOf(this.#options.reader, mountId)?.pendingOps ?? 0) <= opsPerBatch) return;
    if (this.#queueOf(mountId).expedited.add(id)) this.#planRound();
  }

  /** Ends one operation's pause now. Unlike `retryNow`, it does not shorten later backoffs. */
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
    this.#queues.get(mount)?.writeback.resetBackoff();
    this.#planRound();
  }

  /** Returns an operation's progress, or undefined if it is not loaded yet. */
  progressOf(mount: MountId, op: WritebackOpId): WritebackProgress | undefined {
    const pending = this.#queues.get(mount)?.writeback.get(op);
    if (pending === undefined) return undefined;
    const { phase, attempts, error, errorCode, refusal } = pending;
    const hasStarted = phase === "inFlight" || phase === "committing";
    return { isInFlight: phase === "inFlight", hasStarted, attempts, error, errorCode, refusal };
  }

  /** Returns why a queued operation waits, or "now" if it has started or is about to. */
  startOf({ mountId, id }: WritebackOp): Start {
    const { clock, endingElsewhere } = this.#options;
    const pending = this.#queues.get(mountId)?.writeback.get(id);
    if (pending === undefined) return { reason: "notLoaded", untilMs: Infinity };
    if (pending.phase === "inFlight" || pending.phase === "committing") return "now";
    const facts = this.#factsOf(mountId, clock.monotonicMs(), endingElsewhere());
    return decideStart(pending, laneOf(pending), facts);
  }

  /** Returns the newest loaded operation on exactly this path. */
  latestAt(mount: MountId, path: string): WritebackOp | undefined {
    return this.#queues.get(mount)?.writeback.latestAt(path);
  }

  /** Returns up to `max` operations that have inherited a place far ahead of their ids, earliest first. */
  farAhead(mount: MountId, max: number): WritebackOp[] {
    return this.#queues.get(mount)?.writeback.farAhead(max) ?? [];
  }

  /** Returns whether the UFS keeps denying an operation below the directory `path`. */
  isDeniedBelow(mount: MountId, path: string): boolean {
    return this.#queues.get(mount)?.writeback.isDeniedBelow(path) === true;
  }

  /** Counts a mount's operations that failed permanently or keep failing. */
  stuck(mount: MountId): StuckOps {
    return this.#queues.get(mount)?.writeback.stuck() ?? { count: 0, examples: [] };
  }

  /** Returns the error with which a mount's UFS refuses operations, and for how long none has passed. */
  refusalOf(mount: MountId): Refusal | undefined {
    const queue = this.#queues.get(mount);
    const refused = queue?.writeback.firstRefused();
    if (queue === undefined || refused === undefined) return undefined;
    // The mount may have been idle before the operation was queued.
    const sinceMs = behindSinceMs(this.#options.reader, refused.op) ?? 0;
    const ageMs = this.#options.clock.wallMs() - sinceMs;
    // A full disk still accepts deletes and renames.
    const of = refused.op.action.kind === "persist" ? "uploads" : "write-back";
    const passedMs = of === "uploads" ? queue.uploadedMs : queue.endedMs;
    const forMs = Math.min(ageMs, Math.floor(this.#options.clock.monotonicMs() - passedMs));
    return { error: refused.error!, of, forMs };
  }

  /** Returns whether a mount's backlog is caused by failing operations rather than a slow UFS. */
  isBacklogStuck(mount: MountId): boolean {
    const queue = this.#queues.get(mount);
    if (queue === undefined || queue.isUfsUnreachable || !queue.complete) return false;
    return queue.writeback.hasStuck && !queue.writeback.isFull;
  }

  /** Returns the mounts whose UFS has run out of space, or is about to. */
  fullMounts(): MountId[] {
    return [...this.#queues].flatMap(([mount, { space }]) => (space.isFull ? [mount] : []));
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
      inode: op?.action.inode,
      isMergeable: op?.mergeable !== undefined,
      size: op?.action.kind === "persist" ? (inodeOf(reader, op.action.inode)?.size ?? 0) : 0,
      pendingOps: mountOf(reader, mount)?.pendingOps ?? 0,
    });
    // The client of a conditional write waits for the UFS's answer. The write may be behind a delayed
    // operation, such as the mkdir of its directory, so all that is queued so far must start.
    if (op?.isConditional === true) {
      pacer?.hurry();
      queue.wantedId = Math.max(queue.wantedId, id);
    }
    if (op !== undefined) this.#cancelSuperseded(queue, op);
    if (queue.late === undefined) this.#append(queue, op);
    else queue.late.push(id);
    this.#planRoundFor(mount, id);
  }

  /**
   * Plans a round for a new or changed operation. A busy program queues thousands that all yield to
   * it, so no round is planned for these if the timer brings one by the end of the yielding.
   */
  #planRoundFor(mount: MountId, id: WritebackOpId): void {
    if (this.#roundPlanned) return;
    const pending = this.#queueOf(mount).writeback.get(id);
    const mayYield = pending === undefined || gainsFromWaiting(pending.op, laneOf(pending));
    const delay = mayYield ? this.#options.pacer?.yieldOf(mount) : undefined;
    if (delay === undefined || id < delay.from || this.#nextRoundMs > delay.untilMs)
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
    const former = writeback.get(id);
    // `former` may be missing although the id was loaded before: when an upload is dropped, a chmod
    // that hides the old object can take over its id, and thus its place (`hideOldObject`).
    if (op !== undefined && id <= (writeback.lastId ?? 0)) {
      const staysBatched = former?.isBatchable === true && isSmall(this.#options.reader, op);
      writeback.put(op, this.#pauseForReaders(op), staysBatched);
    }
    this.#planRoundFor(mount, id);
  }

  /**
   * Cancels the running uploads that a new operation makes obsolete, with four exceptions. In each, a file
   * changes faster than it can be uploaded, and would never reach the UFS.
   *
   * - A program rewrites the file in place. Once that has cancelled an upload, the next may finish.
   * - A program removes the file or its directory, and writes a new one. The same then applies to the
   *   path, but not for long, because a scratch file may have the name of an earlier one.
   * - A program saves by rename or by HTTP upload, so that each save is a new inode. An upload that
   *   stands for an earlier one is cancelled only by a delete, and not by the next save.
   * - A program saves in a directory that it renames into place. That rename waits for the upload.
   */
  #cancelSuperseded({ writeback, interrupted }: MountState, later: WritebackOp): void {
    const { reader, clusterTimeMs } = this.#options;
    for (const { op, cancel } of writeback.started) {
      if (cancel === undefined || op.action.kind !== "persist") continue;
      const { inode, path } = op.action;
      const isAffected = touchesPath(later, path) || deletesRenamed(writeback, later, op);
      if (!isAffected || !isSuperseded(reader, op)) continue;
      if (isChangeOf(inode, later.action)) {
        if (interrupted.has(inode)) continue;
        interrupted.set(inode, Infinity);
      } else {
        if (later.action.kind !== "delete" && isStaged(writeback, op)) continue;
        if ((op.queuedMs ?? 0) < (interrupted.get(path) ?? 0)) continue;
        const isDelete = later.action.kind === "delete";
        const now = reader.read(writebackOp, writebackOpKey(op.mountId, op.id));
        if (!isDelete && now?.formerId !== undefined) continue;
        // A file that takes the name directly inherits the place instead.
        if (isDelete || targetPathOf(later) !== path)
          interrupted.set(path, clusterTimeMs() + savedAgainMs);
      }
      cancel.abort();
    }
  }

  #queueOf(mount: MountId): MountState {
    let queue = this.#queues.get(mount);
    if (queue === undefined) {
      const { reader } = this.#options;
      const writeback = new MountQueue(
        {
          currentPathOf: ({ action }) => {
            const file = action.inode && inodeOf(reader, action.inode);
            return file && ufsPathOf(reader, file);
          },
          currentTargetOf: (op) => ufsPathOfLink(reader, targetNameOf(op)),
          isDeferrable: ({ id }) =>
            isDeferrable(reader, reader.read(writebackOp, writebackOpKey(mount, id))),
        },
        this.#options.hasFreeMemory,
      );
      const writes = conditionalWritesOf(reader).map(({ op }) => op);
      queue = {
        writeback,
        expedited: new ExpeditedOps(writeback),
        complete: false,
        late: undefined,
        space: new UfsSpace(),
        wantedId: Math.max(0, ...writes),
        deadlines: new Map(),
        isUfsUnreachable: false,
        deletes: writeCapabilitiesOf(mountOf(this.#options.reader, mount)).deletesInBatches
          ? new DeleteWindow()
          : undefined,
        stuckCheckMs: 0,
        slowedMs: -Infinity,
        slowedLoggedMs: -Infinity,
        endedMs: this.#options.clock.monotonicMs(),
        uploadedMs: this.#options.clock.monotonicMs(),
        interrupted: lru(maxInterrupted),
      };
      this.#queues.set(mount, queue);
    }
    return queue;
  }

  #add({ writeback, deletes, deadlines }: MountState, op: WritebackOp): void {
    if (writeback.get(op.id) !== undefined) return;
    assert(op.id > (writeback.lastId ?? 0), "a write-back operation is loaded after a later one");
    const { pacer, reader, clock, clusterTimeMs } = this.#options;
    const isBusy =
      pacer !== undefined &&
      (pacer.isInBurst || (mountOf(reader, op.mountId)?.pendingOps ?? 0) > inFlightPerMount);
    const pause = this.#pauseForReaders(op);
    if (op.action.kind === "delete") deletes?.expect(pause?.untilMs ?? 0);
    // A program saves a file twice a second, by renaming a new one over it. A batch waits for up to 2 s, so
    // each upload would be superseded before it starts. An operation that follows another save of its
    // path, or an attribute change that runs alone, therefore runs alone too.
    const previous = writeback.latestAt(targetPathOf(op));
    const isSavedAgain =
      previous !== undefined &&
      ([previous, op].some(standsForRename) ||
        (previous.action.kind === "setAttributes" && !writeback.get(previous.id)!.isBatchable));
    writeback.put(op, pause, isBusy && !isSavedAgain && isSmall(reader, op));
    if (previous?.markerDepth !== undefined) writeback.recheck(previous.id);
    if (op.isConditional !== true) return;
    this.expedite(op);
    const leftMs = (op.queuedMs ?? 0) + conditionalWaitMs - clusterTimeMs();
    if (op.markerDepth !== undefined) deadlines.set(op.id, clock.monotonicMs() + leftMs);
  }

  /**
   * Gives up the conditional writes that have waited too long for earlier operations. No leader has
   * started such a write, so it has had no effect. Returns when to check again.
   */
  #abandonOverdue({ writeback, deadlines }: MountState, now: number): number {
    let nextMs = Infinity;
    for (const [id, deadlineMs] of deadlines) {
      const pending = writeback.get(id);
      if (pending === undefined) continue;
      nextMs = Math.min(nextMs, deadlineMs > now ? deadlineMs : now + stuckCheckIntervalMs);
      if (deadlineMs > now) continue;
      deadlines.set(id, now + stuckCheckIntervalMs);
      const start = this.startOf(pending.op);
      const isBlocked = start !== "now" && "op" in start && pending.attempts === 0;
      // An earlier proposal to give it up may have failed.
      if (isBlocked || pending.pause?.untilMs === Infinity) {
        const error = `earlier changes in its directory have not reached the UFS in ${conditionalWaitMs / 1000} s; see weir writeback ls`;
        void this.#attempts.abandon(pending, error);
      }
    }
    return nextMs;
  }

  /** Returns whether all operations up to `id` are loaded, and all that run far ahead of their ids. */
  #isLoaded(mount: MountId, id: number): boolean {
    const { complete, writeback } = this.#queueOf(mount);
    if (complete) return true;
    const aheadOp = mountOf(this.#options.reader, mount)?.aheadOp ?? 0;
    return (writeback.lastId ?? 0) >= Math.max(id, aheadOp);
  }

  /** Returns the `openReaders` pause of an operation that deletes or replaces a file's object. */
  #pauseForReaders(op: WritebackOp): Pause | undefined {
    const { queuedMs, mountId, isConditional } = op;
    const { reader, clock, clusterTimeMs } = this.#options;
    const takesObject = fileRemovedBy(op) !== undefined;
    if (!takesObject || queuedMs === undefined || isConditional === true) return undefined;
    // A local UFS needs no delay. It always moves a deleted file to a hidden path, where clients
    // that have it open can still read it. But a full disk may have no space for that name.
    const { retainsDeleted } = capabilitiesOf(mountOf(reader, mountId));
    if (retainsDeleted && !this.#queueOf(mountId).space.isFull) return undefined;
    const leftMs = Math.max(0, queuedMs + deleteDelayMs - clusterTimeMs());
    return { reason: "openReaders", untilMs: clock.monotonicMs() + leftMs };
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
    const fenced = endingElsewhere();
    let nextMs = Infinity;
    for (const [mount, queue] of this.#queues) {
      const { writeback, expedited } = queue;
      const facts = this.#factsOf(mount, now, fenced);
      const decide: Decide = (pending, lane) => {
        const start = decideStart(pending, lane, facts);
        if (start !== "now") nextMs = Math.min(nextMs, start.untilMs);
        return start;
      };
      for (const pending of [...expedited.start(decide), ...writeback.startReady(now, decide)])
        void this.#attempts.execute(pending);
      this.#startDeletes(queue, facts, decide);
      this.#startSmall(queue, facts, decide);
      const stuckCheckMs = this.#dropSuperseded(queue, facts, decide);
      // While `rm -r` runs, each delete ends its pause at its own time, and then yields to the
      // program. A round for each of them would start nothing.
      const { busyProgram } = facts;
      const dueMs = Math.max(
        writeback.pausedUntilMs,
        now + (busyProgram ? recheckMs.deleteBatch : 0),
      );
      // `#planRoundFor` relies on a round at the end of the yielding, even if nothing is ready yet.
      nextMs = Math.min(nextMs, dueMs, stuckCheckMs, busyProgram?.untilMs ?? Infinity);
      nextMs = Math.min(nextMs, this.#abandonOverdue(queue, now));
      if (writeback.hasUnchecked) this.#planRound();
      // The deletes that would make space may be far behind the uploads that wait for it.
      const looksAhead =
        expedited.hasUnloaded || waitsForSpace(queue) || !this.#isLoaded(mount, queue.wantedId);
      this.#updateBackpressure(mount, queue, looksAhead, now);
      if (!queue.complete && (writeback.isLow || (looksAhead && writeback.space > 0)))
        void this.#refill(mount, queue);
    }
    this.#cancelTimer?.();
    this.#nextRoundMs = nextMs;
    this.#cancelTimer =
      nextMs === Infinity ? undefined : clock.after(nextMs - now, () => this.#planRound());
  }

  #factsOf(mount: MountId, nowMs: number, fenced: StartFacts["fenced"]): StartFacts {
    const { reader, pacer, isCoalescing, replacesJobInput } = this.#options;
    const queue = this.#queueOf(mount);
    const { writeback, deletes, isUfsUnreachable } = queue;
    return {
      nowMs,
      fenced,
      isUfsUnreachable,
      busyProgram: waitsForSpace(queue) ? undefined : pacer?.yieldOf(mount),
      moreChanges: pacer?.delay,
      blockerOf: (id) => writeback.blockerOf(id),
      predecessorOf: (commitMarker) => {
        if (writeback.commitMarkerGivesWay(commitMarker)) return undefined;
        const found = writeback.predecessorOf(commitMarker)?.op;
        // An upload behind the marker may have inherited a place before it.
        if (found !== undefined || this.#isLoaded(mount, commitMarker.id + nearIds)) return found;
        queue.wantedId = Math.max(queue.wantedId, commitMarker.id + nearIds);
        return "notLoaded";
      },
      inFlight: (lane) => writeback.inFlight(lane),
      isGatheringDeletes: () => deletes?.isOpen === true,
      isSuperseded: (op) => isSuperseded(reader, op),
      isCoalescing,
      replacesJobInput,
      awaitsNextSave: (op) => {
        const awaits = awaitsNextSave(reader, queue, op, this.#options.clusterTimeMs());
        if (awaits !== "notLoaded") return awaits;
        queue.wantedId = Math.max(queue.wantedId, (writeback.lastId ?? 0) + laterSaveIds);
        return writeback.space > 0;
      },
    };
  }

  #startSmall(queue: MountState, { nowMs }: StartFacts, decide: Decide): void {
    for (;;) {
      const batch = queue.writeback.startLane("small", nowMs, decide, opsPerBatch);
      if (batch.length === 0) return;
      this.#runSmall(queue, batch, "small");
    }
  }

  #runSmall(queue: MountState, batch: readonly PendingWriteback[], lane: BatchLane): void {
    // Alone, the operations fall under the low limit of concurrency for an unreachable UFS.
    // A marker can give way only alone.
    if (
      queue.isUfsUnreachable ||
      batch.some(({ op }) => queue.writeback.commitMarkerGivesWay(op))
    ) {
      for (const pending of batch) queue.writeback.separate(pending);
      this.#planRound();
      return;
    }
    for (const pending of batch) pending.beganMs = this.#options.clock.monotonicMs();
    this.#countBatch(queue, lane, this.#attempts.executeSmall(queue, batch));
  }

  /** Takes one of the lane's slots until `batch` has ended. */
  #countBatch({ writeback }: MountState, lane: BatchLane, batch: Promise<void>): void {
    writeback.batches[lane]++;
    void batch.finally(() => {
      writeback.batches[lane]--;
      this.#planRound();
    });
  }

  #startDeletes(queue: MountState, facts: StartFacts, decide: Decide): void {
    const { writeback, deletes } = queue;
    for (;;) {
      const { count, oldest } = writeback.readyDeletes;
      const maxWaitMs = (oldest && this.#options.pacer?.deleteWindowMs(oldest)) ?? 0;
      // The window's time limit must not run while the deletes could not start anyway.
      if (hasSlot("deletes", facts))
        deletes?.delays(facts.nowMs, { count, maxWaitMs }, writeback.batches.deletes > 0);
      const started = writeback.startLane("deletes", facts.nowMs, decide, deletesPerTask);
      if (started.length === 0) return;
      const directories = started.filter(({ op }) => !isFileDelete(op));
      for (const batch of batchesOf(directories, opsPerBatch))
        this.#runSmall(queue, batch, "deletes");
      // Do not batch the deletion of a file that is still open. Its object may first have to be
      // copied to its unlinked path for the readers, which is slow.
      const isOpen = ({ op }: PendingWriteback) =>
        isFileDelete(op) && isStillRead(this.#options, op);
      for (const pending of started.filter(isOpen)) writeback.separate(pending);
      const files = started.filter(({ op, isBatchable }) => isBatchable && isFileDelete(op));
      this.#countBatch(queue, "deletes", this.#attempts.executeDeletes(queue, files));
    }
  }

  /**
   * Removes failing operations that later changes have made obsolete, frees space for the others, and
   * then retries them. Returns when to check again.
   */
  #dropSuperseded(queue: MountState, facts: StartFacts, decide: Decide): number {
    const { reader } = this.#options;
    const now = facts.nowMs;
    const { writeback, stuckCheckMs } = queue;
    if (!writeback.hasStuck) return Infinity;
    if (now < stuckCheckMs) return stuckCheckMs;
    queue.stuckCheckMs = now + stuckCheckIntervalMs;
    if (queue.space.takeRetry(now)) {
      for (const { op, pause } of writeback.all())
        if ((pause?.next ?? pause)?.reason === "backoff") writeback.wake(op.id);
      this.#planRound();
    }
    if (queue.space.isFull && !queue.isUfsUnreachable && hasSlot("deletes", facts)) {
      const queuedByMs = this.#options.clusterTimeMs() - deleteDelayMs;
      const early = nextEarlyDeletes(this.#options, writeback, queuedByMs);
      if (early.length > 0)
        this.#countBatch(queue, "deletes", this.#attempts.executeEarly(queue, early));
    }
    for (const pending of writeback.nextStuck(stuckPerCheck)) {
      if (pending.phase === "failed") {
        if (writeback.offer(pending, "retry", decide) === "now")
          void this.#attempts.execute(pending);
      } else if (isSuperseded(reader, pending.op) || givesWay(reader, queue, pending)) {
        writeback.resetBackoff([pending]);
        this.#planRound();
      }
    }
    return queue.stuckCheckMs;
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

/** A full UFS does not count, because the deletes that free it must not be slowed. */
function isProgressing(queue: MountState, now: number): boolean {
  if (queue.isUfsUnreachable || waitsForSpace(queue)) return false;
  return now - queue.endedMs < stalledMs[queue.writeback.hasStuck ? "failing" : "slow"];
}

function waitsForSpace({ space, writeback }: MountState): boolean {
  return space.isFull && writeback.hasStuck;
}

/** Whether an operation uploads a file that was written under another name. */
function standsForRename({ formerPaths = [] }: WritebackOp): boolean {
  return formerPaths.length > 0;
}

/** Whether an operation updates the file's content or attributes. */
function isChangeOf(inode: InodeId, action: WritebackOpAction): boolean {
  return (action.kind === "persist" || action.kind === "setAttributes") && action.inode === inode;
}
