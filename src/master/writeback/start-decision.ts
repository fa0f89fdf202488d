/**
 * Decides whether a write-back operation starts now, and if not, why it waits. No operation starts
 * unless `decideStart` has just said so. The modules named in `Wait` only track the facts.
 *
 * A started operation may still wait for a live worker with a free slot (task-dispatcher.ts).
 */
import type { WritebackOpId } from "../../lib/ids.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { placeOf } from "../state/writeback/places.ts";
import type { Lane, Pause, PendingWriteback } from "./pending-op.ts";
import type { Delay } from "./yield-window.ts";

/** Maximum operations in flight per mount, besides batches and expedited ones. */
export const inFlightPerMount = 64;
/** The same for an unreachable UFS, so that it does not tie up the workers. */
const inFlightUnreachable = 4;
/** Maximum batches in flight per mount. */
const maxBatches = { small: 8, deletes: 4 };
/** No event signals the end of these waits, so they are decided again at intervals. */
export const recheckMs = { fence: 50, deleteBatch: 100, upload: 500 };

/**
 * Why an operation waits. The wait is decided again at the monotonic time `untilMs`, and may then be
 * renewed. An event can end it sooner. `untilMs` is Infinity if only an event can.
 *
 * - `notLoaded`: the leader has not read this far into the replicated queue (queue.ts).
 * - `failed`: the UFS has refused it for good. An operator must retry or discard it.
 * - `earlierOp`: `op` has an overlapping path, and has not ended (path-order.ts).
 * - `markerAfterData`: it is a commit marker, and follows `op` in its tree (commit-markers.ts).
 * - `markerHeld`: the same, but `op` has failed for good. An operator must retry or discard that.
 * - `openReaders`: it destroys an object, and clients may yet report that they have the file open.
 * - `backoff`: its last attempt has failed (attempts.ts).
 * - `storeRefuses`: the UFS keeps denying it or is full, and such retries take turns (pauses.ts).
 * - `unreportedWorkers`: a new leader does not know yet what the workers are running (fence.ts).
 * - `earlierLeader`: a worker is still running it for an earlier leader (fence.ts).
 * - `deleteBatch`: further deletes will join its batch (delete-window.ts).
 * - `busyProgram`: it leaves the CPUs to a program that changes many files (yield-window.ts).
 * - `moreChanges`: further changes may merge into it or join its batch (pacer.ts).
 * - `noSlot`: its lane has reached its limit of concurrency.
 * - `coalescing`: its file keeps changing (coalescing.ts).
 * - `jobInput`: it replaces an object from which unpersisted outputs were made (persist-delays.ts).
 * - `nextSave`: it deletes a file whose replacement is on its way (next-save.ts).
 */
export type Wait =
  | Pause
  | { readonly reason: BlockedReason; readonly untilMs: number; readonly op: WritebackOpId }
  | { readonly reason: SharedReason | "failed" | "earlierLeader"; readonly untilMs: number };

type BlockedReason = "earlierOp" | "markerAfterData" | "markerHeld";
/** The reasons that apply to many operations of a mount at once. */
type SharedReason = "notLoaded" | "unreportedWorkers" | "deleteBatch" | DelayReason | "noSlot";
type DelayReason = (typeof delayReasons)[number];
const delayReasons = ["busyProgram", "moreChanges"] as const;

export type Start = "now" | Wait;

/** An operation for which a caller waits is also offered in a lane of its own (expedited.ts). */
export type StartLane = Lane | "expedited";

/** The state of an operation's mount. The functions are called only when the decision needs them. */
export interface StartFacts {
  readonly nowMs: number;
  /** The operations that workers still run for earlier leaders; undefined if not known yet. */
  readonly fenced: ReadonlySet<WritebackOpId> | undefined;
  readonly isUfsUnreachable: boolean;
  readonly busyProgram: Delay | undefined;
  readonly moreChanges: Delay | undefined;
  /** Returns the newest earlier operation that must end first. */
  readonly blockerOf: (id: WritebackOpId) => WritebackOpId | undefined;
  /** Returns an operation in a commit marker's tree that must end first. */
  readonly predecessorOf: (commitMarker: WritebackOp) => WritebackOp | "notLoaded" | undefined;
  /** Counts a lane's batches or operations in flight. `single` includes all that run alone. */
  readonly inFlight: (lane: Lane) => number;
  readonly isGatheringDeletes: () => boolean;
  readonly isSuperseded: (op: WritebackOp) => boolean;
  readonly isCoalescing: (op: WritebackOp) => boolean;
  readonly replacesJobInput: (op: WritebackOp) => boolean;
  readonly awaitsNextSave: (op: WritebackOp) => boolean;
}

/** Returns "now", or the first reason for which an operation that is not in flight must wait. */
export function decideStart(pending: PendingWriteback, lane: StartLane, facts: StartFacts): Start {
  const { op, pause } = pending;
  const { nowMs, fenced } = facts;
  // Dropping a superseded operation sends nothing to the UFS, so nothing else can hold it up.
  if (op.failed !== undefined)
    return facts.isSuperseded(op) ? "now" : { reason: "failed", untilMs: Infinity };

  // These waits protect data, or a UFS that fails. They apply in every lane.
  const blocker = facts.blockerOf(op.id);
  if (blocker !== undefined) return { reason: "earlierOp", op: blocker, untilMs: Infinity };
  const data = op.markerDepth === undefined ? undefined : facts.predecessorOf(op);
  if (data !== undefined && !facts.isSuperseded(op)) {
    if (data === "notLoaded") return { reason: data, untilMs: Infinity };
    const reason = data.failed === undefined ? "markerAfterData" : "markerHeld";
    // A later marker is about to run or give way. That may change, and it then waits for this one instead.
    const isLater = data.markerDepth !== undefined && placeOf(data) > placeOf(op);
    const isBrief = isLater && data.failed === undefined;
    return { reason, op: data.id, untilMs: isBrief ? nowMs + recheckMs.upload : Infinity };
  }
  if (pause !== undefined && pause.untilMs > nowMs) return pause;
  if (fenced?.has(op.id) !== false) {
    const reason = fenced === undefined ? "unreportedWorkers" : "earlierLeader";
    return { reason, untilMs: nowMs + recheckMs.fence };
  }

  // These only save requests and CPU time. An expedited operation passes them.
  if (lane === "deletes" && facts.isGatheringDeletes())
    return { reason: "deleteBatch", untilMs: nowMs + recheckMs.deleteBatch };
  for (const reason of gainsFromWaiting(op, lane) ? delayReasons : []) {
    const delay = facts[reason];
    if (delay !== undefined && op.id >= delay.from) return { reason, untilMs: delay.untilMs };
  }
  if (!hasSlot(lane, facts)) return { reason: "noSlot", untilMs: Infinity };

  // These come last, because they take an upload out of its batch for good, and only a limited
  // number of files can wait for jobs. An upload that waits anyway should pay neither price.
  const isCoalescing = facts.isCoalescing(op);
  if ((isCoalescing || facts.replacesJobInput(op)) && !facts.isSuperseded(op))
    return { reason: isCoalescing ? "coalescing" : "jobInput", untilMs: nowMs + recheckMs.upload };
  if (facts.awaitsNextSave(op)) return { reason: "nextSave", untilMs: nowMs + recheckMs.upload };
  return "now";
}

/** Returns whether a later start lets the operation join a larger batch or absorb further changes. */
export function gainsFromWaiting({ mergeable }: WritebackOp, lane: StartLane): boolean {
  return lane === "small" || lane === "deletes" || (lane === "single" && mergeable !== undefined);
}

/** Returns whether a lane may start another operation or batch. */
export function hasSlot(lane: StartLane, facts: StartFacts): boolean {
  const { fenced, isUfsUnreachable, inFlight } = facts;
  if (fenced === undefined) return false;
  if (lane === "expedited") return !isUfsUnreachable;
  if (lane === "small" || lane === "deletes") return inFlight(lane) < maxBatches[lane];
  const max = isUfsUnreachable ? inFlightUnreachable : inFlightPerMount;
  // Operations that keep failing must leave half of the slots to new ones.
  return inFlight("single") < max && (lane === "single" || inFlight("retry") < max / 2);
}

/** Returns whether an operation waits only in order to save work. */
export function isDelay({ reason }: Wait): boolean {
  return reason === "busyProgram" || reason === "moreChanges";
}

/**
 * Returns whether the later operations of the lane must wait too, so that none need be asked. They may
 * have lower ids if this one `isAhead` of its own.
 */
export function stopsLane(wait: Wait, lane: Lane, isAhead = false): boolean {
  const { reason } = wait;
  // A delay covers all ids from some id on, but in the `single` lane only the mergeable operations.
  if (isDelay(wait)) return lane !== "single" && !isAhead;
  return reason === "unreportedWorkers" || reason === "deleteBatch" || reason === "noSlot";
}
