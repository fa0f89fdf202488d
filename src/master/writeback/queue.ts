/**
 * The write-back scheduler, which runs for one leader term. It loads operations from the replicated
 * queue into mount-queue.ts. In rounds, it starts those that start-decision.ts allows, and attempts.ts
 * executes them. A round follows every event that may end a wait, and the earliest `untilMs`.
 *
 * Invariant: an attempt starts only when no earlier attempt of the same operation is running,
 * whether for this leader or an earlier one.
 */
import type {
  InodeId,
  LineageId,
  MountId,
  Position,
  TreeOpId,
  WritebackOpId,
} from "../../lib/ids.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import { type WritebackOp, writebackOp } from "../state/core/records/writeback.ts";
import { maxSingleUploadBytes } from "../../lib/s3-limits.ts";
import { conditionalWritesOf } from "../state/writeback/reserved-entries.ts";
import type { StateEvent } from "../state/context/context.ts";
import { nearIds } from "../state/writeback/places.ts";
import { isSuperseded } from "../state/writeback/superseded.ts";
import { inodeOf, mountOf, mountsOf } from "../state/core/queries.ts";
import { producerOf } from "./attempts/outcomes.ts";
import { WritebackAttempts } from "./attempts.ts";
import { Backpressure } from "./backpressure.ts";
import { untilSearched } from "./lost-uploads.ts";
import { awaitsNextSave } from "./next-save.ts";
import { behindSinceMs } from "./status/backlog-age.ts";
import { isSmall, opsPerBatch } from "./small-batch.ts";
import type { Decide } from "./mount-queue.ts";
import type { StuckOps } from "./mount-queue/stuck.ts";
import { laneOf, type PendingWriteback } from "./pending-op.ts";
import {
  decideStart,
  gainsFromWaiting,
  recheckMs,
  type Start,
  type StartFacts,
} from "./start-decision.ts";
import {
  type MountState,
  type WritebackQueueOptions,
  newMountState,
  isProgressing,
  waitsForSpace,
} from "./queue/mount-state.ts";
import { cancelSuperseded } from "./queue/superseded-uploads.ts";
import { conditionalWaitMs, QueueLoader } from "./queue/loader.ts";
import { stuckCheckIntervalMs, BatchStarter } from "./queue/batch-starter.ts";

/** Delay at the start of a leader term, so that waiting clients are served first. */
const startupDelayMs = 100;
/** How much further the queue is loaded each time that a delete misses the next save of its file. */
const laterSaveIds = 2048;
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

export class WritebackQueue {
  readonly #options: WritebackQueueOptions;
  readonly #queues = new Map<MountId, MountState>();
  /** Only for the mounts whose queues do not fit in memory while their UFS makes progress. */
  readonly #backpressure = new Map<MountId, Backpressure>();
  readonly #attempts: WritebackAttempts;
  readonly #loader: QueueLoader;
  readonly #batches: BatchStarter;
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
    this.#batches = new BatchStarter(options, this.#attempts, () => this.#planRound());
    this.#loader = new QueueLoader(options, {
      queueOf: (mount) => this.#queueOf(mount),
      expedite: (op) => this.expedite(op),
      planRound: () => this.#planRound(),
    });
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
        this.#cancelCopies(event.treeOp);
      }
    }
  }

  /** Ends the operations of a cancelled migration or restore. */
  #cancelCopies(treeOp: TreeOpId): void {
    for (const { writeback } of this.#queues.values()) {
      for (const { op, cancel } of writeback.started) {
        if (op.action.kind === "migrate" && op.action.treeOp === treeOp) cancel?.abort();
      }
      for (const { op: id } of conditionalWritesOf(this.#options.reader)) {
        const pending = writeback.get(id);
        const action = pending?.op.action;
        if (action?.kind !== "restore" || action.treeOp !== treeOp) continue;
        // One request may take effect anyway, and its result is worth the short wait.
        if (action.file.entry.size > maxSingleUploadBytes) pending!.cancel?.abort();
        if (pending!.phase === "blocked") void this.#attempts.abandon(pending!, undefined);
        else if (pending!.phase === "paused") writeback.resetBackoff([pending!]);
      }
    }
    this.#planRound();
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
    if (op !== undefined) cancelSuperseded(this.#options, queue, op);
    this.#loader.queued(queue, id, op);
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

  /** Reloads an operation that changed, for example by failing or being retried by an operator. */
  #changed(mount: MountId, id: WritebackOpId): void {
    const { writeback } = this.#queueOf(mount);
    const op = this.#options.reader.read(writebackOp, writebackOpKey(mount, id));
    const former = writeback.get(id);
    // `former` may be missing although the id was loaded before: when an upload is dropped, a chmod
    // that hides the old object can take over its id, and thus its place (`hideOldObject`).
    if (op !== undefined && id <= (writeback.lastId ?? 0)) {
      const staysBatched = former?.isBatchable === true && isSmall(this.#options.reader, op);
      writeback.put(op, this.#loader.pauseForReaders(op), staysBatched);
    }
    this.#planRoundFor(mount, id);
  }

  #queueOf(mount: MountId): MountState {
    let queue = this.#queues.get(mount);
    if (queue === undefined) {
      queue = newMountState(this.#options, mount);
      this.#queues.set(mount, queue);
    }
    return queue;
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
      this.#batches.startDeletes(queue, facts, decide);
      this.#batches.startSmall(queue, facts, decide);
      const stuckCheckMs = this.#batches.dropSuperseded(queue, facts, decide);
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
        expedited.hasUnloaded ||
        waitsForSpace(queue) ||
        !this.#loader.isLoaded(mount, queue.wantedId);
      this.#updateBackpressure(mount, queue, looksAhead, now);
      if (!queue.complete && (writeback.isLow || (looksAhead && writeback.space > 0)))
        void this.#loader.refill(mount, queue);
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
        if (writeback.markers.commitMarkerGivesWay(commitMarker)) return undefined;
        const found = writeback.markers.predecessorOf(commitMarker)?.op;
        // An upload behind the marker may have inherited a place before it.
        if (found !== undefined || this.#loader.isLoaded(mount, commitMarker.id + nearIds))
          return found;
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
}
