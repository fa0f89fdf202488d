/**
 * The leader's side of membership changes (chapter 4 of the dissertation).
 *
 * Invariants
 * 1. A configuration is active once appended. A change starts only after the previous one is
 *    complete and the leader has committed an entry in its term. Otherwise two leaders could use
 *    disjoint majorities.
 * 2. The current leader finishes joint consensus, even if another leader started it.
 * 3. A removed leader does not count towards quorums, rejects new commands, and steps down once its
 *    removal is committed and announced.
 */
import { membersOf } from "./configuration.ts";
import { encodeConfiguration } from "./configuration-codec.ts";
import { leaveJoint, type MemberChange, nameOf, planChange } from "./member-change.ts";
import { Progress } from "../replication/progress.ts";
import type { State } from "../state.ts";
import { resign, refuse, type Rejection } from "../election/transfer.ts";
import type { Configuration, Index, Term } from "../types.ts";

/** The log position of an accepted change, or the reason for rejection. `Busy` is transient. */
export type MembersChanged =
  { readonly ok: true; readonly index: Index; readonly term: Term } | Rejection;

/** Begins a change on the leader. */
export function changeMembers(state: State, change: MemberChange): MembersChanged {
  if (state.role !== "leader") {
    return refuse("NotLeader", "Cannot change the members: this node is not the leader");
  }
  const reason = busyReason(state);
  if (reason !== undefined) return refuse("Busy", `Cannot change the members: ${reason}`);
  const planned = planChange(state.configuration, change);
  if (!planned.ok) return refuse("InvalidArgument", planned.reason);
  const { configuration } = planned;
  if (change.kind === "promote" && !isKeepingUp(state, change.nodeId)) {
    const name = nameOf(state.configuration, change.nodeId);
    return refuse("Busy", `Cannot promote "${name}": it has not caught up with the log yet`);
  }
  const isVoterChange = configuration.outgoing.length > 0;
  if (isVoterChange && !state.hasActiveQuorum(configuration)) {
    // A configuration takes effect as soon as it is appended, so the cluster would stop committing
    // if the new quorum were unreachable.
    return refuse(
      "Busy",
      "Cannot change the members: too few voters of the new configuration are responding",
    );
  }
  const index = appendConfiguration(state, configuration);
  return { ok: true, index, term: state.term };
}

/** Returns whether the active configuration is uncommitted or joint. */
export function isChanging({ configurations, commitIndex }: State): boolean {
  return configurations.activeIndex > commitIndex || configurations.active.outgoing.length > 0;
}

/** Leaves joint consensus once the joint configuration is committed. */
export function finishJoint(state: State): void {
  const { configurations, commitIndex } = state;
  if (
    configurations.active.outgoing.length > 0 &&
    commitIndex >= configurations.activeIndex &&
    commitIndex >= state.termStart
  ) {
    appendConfiguration(state, leaveJoint(configurations.active));
  }
}

/**
 * Steps down once the leader's own removal is committed. Call after `sendAppends`, so that the
 * successor learns of the commit first.
 */
export function resignIfRemoved(state: State): void {
  const { configurations, commitIndex } = state;
  if (state.isVoter || commitIndex < configurations.activeIndex) return;
  resign(state);
}

/** On each leader tick, promotes caught-up learners and stops tracking removed members. */
export function tickMembership(state: State): void {
  const { configurations, commitIndex, progress } = state;
  if (commitIndex >= configurations.activeIndex) {
    for (const each of progress.values()) {
      if (each.leavingTicks !== undefined && --each.leavingTicks <= 0) progress.delete(each.id);
    }
  }
  for (const { nodeId, promote } of configurations.active.members ?? []) {
    if (!promote || !configurations.active.learners.includes(nodeId)) continue;
    const steadyTicks = progress.get(nodeId)?.steadyTicks ?? 0;
    if (steadyTicks < state.electionTicks) continue;
    if (changeMembers(state, { kind: "promote", nodeId }).ok) return;
  }
}

function busyReason(state: State): string | undefined {
  if (state.transferTarget !== undefined) return "the leadership is being handed over";
  if (state.commitIndex < state.termStart) {
    return "the leader has not committed an entry of its term yet";
  }
  if (isChanging(state)) return "another change is in flight";
  return undefined;
}

/**
 * Returns whether a learner keeps up with the log, so that promoting it would not delay commits.
 */
function isKeepingUp(state: State, nodeId: string): boolean {
  const progress = state.progress.get(nodeId);
  return progress?.state === "replicate" && progress.isActive(state.electionTicks);
}

function appendConfiguration(state: State, configuration: Configuration): Index {
  const index = (state.log.lastIndex + 1) as Index;
  const payload = encodeConfiguration(configuration);
  state.unappliedBytes += payload.length;
  state.appendToLog({ index, term: state.term, kind: "configuration", payload });
  followMembers(state);
  return index;
}

/**
 * Starts replicating to new members. Replication to removed members continues briefly, so that they
 * learn of their removal.
 */
function followMembers(state: State): void {
  const { progress } = state;
  const members = new Set(membersOf(state.configuration));
  const next = (state.log.lastIndex + 1) as Index;
  for (const id of members) {
    const known = progress.get(id);
    if (known !== undefined) known.leavingTicks = undefined;
    else if (id !== state.id) progress.set(id, new Progress(id, next));
  }
  for (const each of progress.values()) {
    if (!members.has(each.id)) each.leavingTicks ??= 2 * state.electionTicks;
  }
}
