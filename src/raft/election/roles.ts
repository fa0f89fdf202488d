/** Transitions between the follower, pre-candidate, candidate and leader roles. */
import { assert } from "../../lib/assert.ts";
import { EntryStream } from "../replication/entry-stream.ts";
import { Progress } from "../replication/progress.ts";
import type { State } from "../state.ts";
import type { Index, NodeId, Term } from "../types.ts";

/**
 * Becomes a follower. Only a higher term clears the vote, so a node cannot vote twice in a term.
 */
export function becomeFollower(state: State, term: Term, leader: NodeId | undefined): void {
  assert(term >= state.term, "a term fell");
  if (term > state.term) state.setHardState(term, undefined);
  if (leader !== undefined) state.fastFailoverTicks = 0;
  leaveRole(state);
  state.role = "follower";
  state.leader = leader;
}

/** Starts a pre-vote, which does not raise the term (section 9.6 of the dissertation). */
export function becomePreCandidate(state: State): void {
  leaveRole(state);
  state.role = "preCandidate";
  state.leader = undefined;
  state.votes.set(state.id, true);
}

/** Increments the term and votes for itself. The vote counts once it is durable. */
export function becomeCandidate(state: State): void {
  leaveRole(state);
  state.awaitElection();
  state.role = "candidate";
  state.leader = undefined;
  state.setHardState((state.term + 1) as Term, state.id);
}

/**
 * Becomes leader and appends a no-op, whose commit also commits earlier entries (section 5.4.2).
 */
export function becomeLeader(state: State): void {
  assert(state.role === "candidate", "only a candidate becomes leader");
  state.fastFailoverTicks = 0;
  const { votes, electionElapsed } = state;
  leaveRole(state);
  state.role = "leader";
  state.leader = state.id;
  state.heartbeatElapsed = 0;
  state.stream = new EntryStream();
  state.grace.heard();
  const next = (state.log.lastIndex + 1) as Index;
  for (const id of state.others) {
    const progress = new Progress(id, next);
    // A node that replied to the vote request counts as recently active.
    if (votes.has(id)) progress.heard(electionElapsed + 1);
    state.progress.set(id, progress);
  }
  state.termStart = next;
  for (const id of state.forwardedReads.takeAll()) state.reads.add({ from: undefined, id });
  state.unappliedBytes = 0;
  if (state.appliedIndex < state.log.lastIndex) {
    for (const entry of state.log.slice(state.appliedIndex + 1, next)) {
      state.unappliedBytes += entry.payload.length;
    }
  }
  state.appendToLog({
    index: next,
    term: state.term,
    kind: "noop",
    payload: new Uint8Array(0),
  });
}

function leaveRole(state: State): void {
  state.drawElectionTimeout();
  state.votes = new Map();
  state.campaignsForTransfer = false;
  state.progress.clear();
  state.transferTarget = undefined;
  if (state.role !== "leader") return;
  for (const { from, id } of state.reads.takeAll()) {
    // Fail only local reads. Forwarded reads need no response, because followers retry them with
    // the next leader.
    if (from === undefined) state.readResults.push({ id, index: undefined });
  }
}
