/**
 * Leader election (section 5.2 of the Raft paper). Includes pre-vote, and the rule that a node with
 * a live leader ignores vote requests (sections 9.6 and 4.2.3 of the Raft dissertation).
 */
import { isVoter, outcomeOf } from "../membership/configuration.ts";
import { becomeCandidate, becomeFollower, becomeLeader, becomePreCandidate } from "./roles.ts";
import type { State } from "../state.ts";
import type { Message, NodeId, Term } from "../types.ts";

type RequestVote = Extract<Message, { kind: "requestVote" }>;
type VoteReply = Extract<Message, { kind: "voteReply" }>;

/** Starts a pre-vote after an election timeout. A real election follows if it succeeds. */
export function campaign(state: State): void {
  if (!state.mayCampaign) {
    // This node may not campaign, but it must still forget the silent leader. A node that believes
    // it has a leader refuses to vote for other candidates.
    becomeFollower(state, state.term, undefined);
    return;
  }
  becomePreCandidate(state);
  requestVotes(state, true, (state.term + 1) as Term);
  concludeElection(state);
}

/**
 * Starts an election. With `transfer`, the leader has asked for the election, so nodes vote even if
 * they have heard from that leader recently.
 */
function startElection(state: State, transfer: boolean): void {
  becomeCandidate(state);
  state.campaignsForTransfer = transfer;
  requestVotes(state, false, state.term);
}

function requestVotes(state: State, preVote: boolean, term: Term): void {
  const { lastIndex, lastTerm } = state.log;
  for (const to of state.others) {
    // Skip learners, because their votes do not count. (A node that believes it is a learner still
    // answers vote requests, since it may have been promoted without knowing it yet.)
    if (!isVoter(state.configuration, to)) continue;
    const body = {
      kind: "requestVote",
      preVote,
      lastIndex,
      lastTerm,
      transfer: state.campaignsForTransfer,
    } as const;
    // Unlike a pre-vote, a vote request must wait until this node's vote for itself is durable.
    if (preVote) state.sendNow(to, body, term);
    else state.sendWhenDurable(to, body, term);
  }
}

/** Counts this node's vote for itself once it is durable. */
export function onSelfVoteDurable(state: State): void {
  if (state.role !== "candidate" || state.votes.has(state.id)) return;
  state.votes.set(state.id, true);
  concludeElection(state);
}

/** Handles a vote or pre-vote request. Vote requests from older terms never reach this function. */
export function onRequestVote(state: State, message: RequestVote): void {
  const { from, preVote, term } = message;
  const isFree =
    state.vote === from ||
    (state.vote === undefined && state.leader === undefined) ||
    (preVote && term > state.term);
  const granted =
    isFree && term >= state.term && state.log.isUpToDate(message.lastIndex, message.lastTerm);
  if (!granted) {
    // The requester also thinks that the leader is gone, but its log is behind this node's. This
    // node is the better candidate, so shorten its election timeout.
    if (preVote && term > state.term && state.fastFailoverTicks > 0 && state.role === "follower") {
      campaignWithin(state, 1 + state.failoverRankWithout(from) * state.heartbeatTicks);
    }
    // A rejection carries this node's term, so that a stale candidate learns it.
    state.sendWhenTermDurable(from, { kind: "voteReply", preVote, granted });
  } else if (preVote) {
    // Reply with the term that the candidate proposed, so that it counts the pre-vote. This node's
    // own term may be lower, because a pre-vote does not raise it.
    state.sendWhenTermDurable(from, { kind: "voteReply", preVote, granted }, term);
  } else {
    state.setHardState(state.term, from);
    state.awaitElection();
    state.sendWhenDurable(from, { kind: "voteReply", preVote, granted });
  }
}

/** Handles a vote reply in the current term, or a granted pre-vote for the next term. */
export function onVoteReply(state: State, message: VoteReply): void {
  const awaited = message.preVote ? "preCandidate" : "candidate";
  if (state.role !== awaited) return;
  if (message.preVote && message.granted && message.term !== state.term + 1) return;
  if (!state.votes.has(message.from)) state.votes.set(message.from, message.granted);
  concludeElection(state);
}

function concludeElection(state: State): void {
  switch (outcomeOf(state.configuration, state.votes)) {
    case "won":
      if (state.role === "preCandidate") startElection(state, false);
      else becomeLeader(state);
      return;
    case "lost":
      becomeFollower(state, state.term, undefined);
      return;
    case "open":
  }
}

/**
 * Starts an election early because the leader's process has exited. To avoid a split vote, voters
 * campaign in a fixed order, one heartbeat interval apart. If that elects nobody, the usual random
 * timeouts take over. A false alarm is harmless, because nodes that still hear from the leader
 * refuse the pre-vote.
 */
export function onGone(state: State, node: NodeId): void {
  if (state.role !== "follower" || state.leader !== node) return;
  state.leader = undefined;
  state.gone = node;
  state.fastFailoverTicks = 2 * state.electionTicks;
  const asked = state.unansweredPreVote;
  state.unansweredPreVote = undefined;
  if (asked === undefined) {
    campaignWithin(state, 1 + state.failoverRank * state.heartbeatTicks);
    return;
  }
  // Another node asked for a pre-vote while the leader still seemed alive. Answer it now instead of
  // competing with it. A late response is safe, because a pre-vote is not binding.
  state.drawElectionTimeout();
  onRequestVote(state, asked);
}

/** Shortens the election timeout to at most `ticks` from now. */
function campaignWithin(state: State, ticks: number): void {
  state.electionTimeout = Math.min(state.electionTimeout, state.electionElapsed + ticks);
}

/** Handles a leadership transfer by starting an election without a pre-vote. */
export function onTimeoutNow(state: State, from: NodeId): void {
  if (state.role !== "follower" || state.leader !== from || !state.mayCampaign) return;
  startElection(state, true);
}
