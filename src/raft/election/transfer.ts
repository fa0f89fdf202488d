/**
 * Leadership transfer (section 3.10 of the dissertation). The leader stops accepting commands,
 * brings the target up to date and sends it TimeoutNow. It keeps serving reads, and aborts the
 * transfer after an election timeout.
 */
import type { Progress } from "../replication/progress.ts";
import { becomeFollower } from "./roles.ts";
import type { State } from "../state.ts";
import type { NodeId } from "../types.ts";

/** The transfer target, or the reason for rejection. */
export type TransferStarted = { readonly ok: true; readonly target: NodeId } | Rejection;

/** Why a leadership transfer or membership change was not started. `Busy` is transient. */
export interface Rejection {
  readonly ok: false;
  readonly code: "NotLeader" | "Busy" | "InvalidArgument";
  readonly reason: string;
}

/** Starts a transfer to `target`, or to the most up-to-date active voter. */
export function startTransfer(state: State, target: NodeId | undefined): TransferStarted {
  if (state.role !== "leader") {
    return refuse("NotLeader", "Cannot hand over the leadership: this node is not the leader");
  }
  if (state.transferTarget !== undefined) {
    if (target === undefined || target === state.transferTarget) {
      return { ok: true, target: state.transferTarget };
    }
    return refuse("Busy", "Cannot hand over the leadership: it is being handed to another node");
  }
  if (target !== undefined && !state.configuration.voters.includes(target)) {
    return refuse("InvalidArgument", "Cannot hand over the leadership: the target is not a voter");
  }
  if (target === state.id) {
    return refuse(
      "InvalidArgument",
      "Cannot hand over the leadership: the target is already the leader",
    );
  }
  const successor = target === undefined ? bestSuccessor(state) : state.progress.get(target);
  if (successor === undefined) {
    return refuse("Busy", "Cannot hand over the leadership: no other voter is responding");
  }
  state.transferTarget = successor.id;
  state.transferElapsed = 0;
  handOver(state, successor);
  return { ok: true, target: successor.id };
}

/** Sends TimeoutNow if the target has the whole log. Called on each reply from the target. */
export function handOver(state: State, progress: Progress): void {
  if (progress.match === state.log.lastIndex) state.sendNow(progress.id, { kind: "timeoutNow" });
}

/** Returns the active voter with the highest match index. */
function bestSuccessor(state: State): Progress | undefined {
  let best: Progress | undefined;
  for (const id of state.configuration.voters) {
    const progress = state.progress.get(id);
    if (progress === undefined || !progress.isActive(state.electionTicks)) continue;
    if (best === undefined || progress.match > best.match) best = progress;
  }
  return best;
}

/** Steps down immediately and asks the best successor to campaign. */
export function resign(state: State): void {
  if (state.role !== "leader") return;
  const successor = bestSuccessor(state);
  if (successor !== undefined) state.sendNow(successor.id, { kind: "timeoutNow" });
  becomeFollower(state, state.term, undefined);
}

export function refuse(code: Rejection["code"], reason: string): Rejection {
  return { ok: false, code, reason };
}
