/**
 * The leader's record of a loaded write-back operation, and its lifecycle.
 *
 *   blocked <------> ready <------> inFlight ------> committing
 *      |               ^             |    ^            |    |
 *      |               v             |    v            |    |
 *      +-----------> paused <--------+  failed <-------+    |
 *                      ^                                    |
 *                      +------------------------------------+
 *
 * A record starts as `blocked`, or as `failed` if the replicated operation is marked so. It ends in
 * any phase when the operation leaves the queue. If a command changes the operation, a new record
 * replaces this one, and the attempt that still holds the old record can no longer move it.
 */
import { assert } from "../../lib/assert.ts";
import type { ErrorCode } from "../../lib/errors.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";

/**
 * - `blocked`: behind an earlier operation on its paths, or not yet checked for one.
 * - `paused`: waiting for the end of its `pause`.
 * - `ready`: in its lane, where each round asks `decideStart` about it.
 * - `inFlight`: its task is being built, waits for a worker, or runs.
 * - `committing`: the attempt has ended, and its result is on the way into the Raft log.
 * - `failed`: refused for good. It waits for an operator, or for a change that supersedes it.
 */
export type Phase = "blocked" | "paused" | "ready" | "inFlight" | "committing" | "failed";

const transitions: Readonly<Record<Phase, readonly Phase[]>> = {
  blocked: ["paused", "ready"],
  paused: ["ready"],
  // To `blocked` if a conflict gives an earlier operation a path that overlaps this one's.
  ready: ["blocked", "paused", "inFlight"],
  // To `ready` if it leaves its batch in order to run alone.
  inFlight: ["committing", "paused", "ready", "failed"],
  // To itself if the log rejects a result, and that failure is the one that ends the retries.
  committing: ["committing", "paused", "failed"],
  // It starts only to be dropped.
  failed: ["inFlight"],
};

/** A delay of one operation. start-decision.ts explains the reasons. */
export interface Pause {
  readonly reason:
    | "openReaders"
    | "backoff"
    | "storeRefuses"
    | "coalescing"
    | "jobInput"
    | "nextSave";
  /** Monotonic time. */
  readonly untilMs: number;
  /** For `storeRefuses`, the pause that applies once it is the operation's turn. */
  readonly next?: Pause;
}

export interface PendingWriteback {
  readonly op: WritebackOp;
  /** Changed only by `enter`. */
  readonly phase: Phase;
  /**
   * Ready operations start in the order of their ranks. It is the operation's id, its inherited place,
   * or the rank of an operation that waits for it. It only decreases.
   */
  rank: number;
  /** Failed attempts in this leader term. */
  attempts: number;
  error: string | undefined;
  errorCode?: ErrorCode | undefined;
  /** The code of `error`, if the UFS refused the last attempt. */
  refusal?: ErrorCode | undefined;
  /** True if the last attempt found that the file's data is lost. */
  isLost: boolean;
  /** The latest delay, which may be over. */
  pause: Pause | undefined;
  /** Monotonic start time of the latest attempt. */
  beganMs: number;
  /** The failures that count toward the backoff. */
  backoffs: number;
  /** True for an operation that can be batched. It never becomes true again. */
  isBatchable: boolean;
  /** True during an attempt that passes the backlog (expedited.ts). */
  isExpedited: boolean;
  /** Cancels the attempt in flight. */
  cancel: AbortController | undefined;
}

/** Returns whether the last attempt met a refusal that lasts until somebody changes the UFS. */
export function isRefusedByStore({ errorCode }: PendingWriteback): boolean {
  return errorCode === "PermissionDenied" || errorCode === "NoSpace";
}

/** Moves an operation to its next phase. */
export function enter(pending: { phase: Phase }, next: Phase): void {
  const isAllowed = transitions[pending.phase].includes(next);
  assert(isAllowed, `a write-back operation goes from ${pending.phase} to ${next}`);
  pending.phase = next;
}

/**
 * Ready operations queue in lanes, each with its own limit of concurrency: first attempts that run
 * alone, their retries, batches of small operations, and batches of deletes.
 */
export type Lane = "single" | "retry" | BatchLane;
export type BatchLane = "small" | "deletes";

export function laneOf({ op, isBatchable, attempts }: PendingWriteback): Lane {
  if (isBatchable) return op.action.kind === "delete" ? "deletes" : "small";
  return attempts > 0 ? "retry" : "single";
}
