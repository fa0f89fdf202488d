/**
 * Handles clock ticks, which drive elections, heartbeats and timeouts.
 *
 * A leader steps down if it loses its quorum, or if its journal write stalls.
 */
import { isSoleVoter } from "./membership/configuration.ts";
import { campaign } from "./election/election.ts";
import { tickMembership } from "./membership/membership.ts";
import { tickReads } from "./reads/reads.ts";
import { broadcastHeartbeat } from "./replication/replication.ts";
import { becomeFollower } from "./election/roles.ts";
import type { State } from "./state.ts";

/** Advances one tick. `isDiskStalled` prevents campaigning while the local disk is stalled. */
export function tick(state: State, isDiskStalled: boolean): void {
  // The grace period only protects a known leader. It delays neither a running election
  // nor the one that follows the exit of the leader's process.
  if (state.leader !== undefined && state.grace.coversSilence) state.electionElapsed = 0;
  else state.electionElapsed++;
  state.grace.tick();
  if (state.fastFailoverTicks > 0) state.fastFailoverTicks--;
  tickReads(state);
  if (state.role === "leader") tickLeader(state);
  else tickOthers(state, isDiskStalled);
}

/**
 * Returns how many of the next ticks cause no heartbeat, replication or change of role. It is at most
 * a heartbeat interval, because a stall during those ticks goes unnoticed.
 */
export function deferrableTicks(state: State): number {
  const { heartbeatTicks } = state;
  if (state.leader === undefined) return 0;
  if (state.role !== "leader")
    return Math.max(0, Math.min(heartbeatTicks, state.electionTimeout - 1) - state.electionElapsed);
  for (const progress of state.progress.values()) {
    if (progress.commitSent < state.log.lastIndex || !progress.isActive(heartbeatTicks)) return 0;
  }
  return Math.max(0, heartbeatTicks - 1 - state.heartbeatElapsed);
}

/** Handles a stall of this process, in which it missed `ticks` ticks. */
export function onStalled(state: State, ticks: number): void {
  state.grace.stalled(ticks);
  // The followers kept counting, so missed ticks bring the next heartbeat forward.
  if (state.role === "leader") state.heartbeatElapsed += ticks;
}

/** Campaigns once the election timeout has elapsed. */
function tickOthers(state: State, isDiskStalled: boolean): void {
  // A sole voter need not wait for the timeout.
  const isAlone = state.role === "follower" && isSoleVoter(state.configuration, state.id);
  if (state.electionElapsed < state.electionTimeout && !isAlone) return;
  if (isDiskStalled) becomeFollower(state, state.term, undefined);
  else campaign(state);
}

function tickLeader(state: State): void {
  const { electionTicks } = state;
  if (state.transferTarget !== undefined && ++state.transferElapsed >= electionTicks) {
    state.transferTarget = undefined;
  }
  state.stream.tick(state.commitIndex);
  for (const progress of state.progress.values()) {
    progress.tick(state.log.lastIndex, electionTicks);
  }
  if (state.hasActiveQuorum(state.configuration, state.heartbeatTicks)) state.grace.heard();
  if (state.electionElapsed >= electionTicks) {
    // CheckQuorum: step down if no quorum has responded (section 6.2 of the dissertation).
    state.electionElapsed = 0;
    if (!state.hasActiveQuorum(state.configuration)) {
      becomeFollower(state, state.term, undefined);
      return;
    }
  }
  tickMembership(state);
  if (++state.heartbeatElapsed >= state.heartbeatTicks) broadcastHeartbeat(state);
}
