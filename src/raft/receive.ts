/** Applies the term rules (section 5.1) to incoming messages and dispatches them by kind. */
import { onRequestVote, onTimeoutNow, onVoteReply } from "./election/election.ts";
import { onReadReply, onReadRequest } from "./reads/reads.ts";
import {
  onAppend,
  onAppendReply,
  takeCommit,
  onHeartbeat,
  onHeartbeatReply,
  onSnapshotDone,
} from "./replication/replication.ts";
import { becomeFollower } from "./election/roles.ts";
import type { State } from "./state.ts";
import type { Index, Message, Term } from "./types.ts";

/** Message kinds that only a leader sends. */
const leaderKinds: readonly Message["kind"][] = ["append", "heartbeat", "commitNotice"];

/** Handles an incoming message. Messages addressed to another node are dropped. */
export function receive(state: State, message: Message): void {
  if (message.to !== state.id) return;
  if (message.term > state.term && !adoptTerm(state, message)) return;
  if (message.term < state.term) {
    answerOldTerm(state, message);
    return;
  }
  switch (message.kind) {
    case "requestVote":
      onRequestVote(state, message);
      return;
    case "voteReply":
      onVoteReply(state, message);
      return;
    case "append":
      onAppend(state, message);
      return;
    case "heartbeat":
      onHeartbeat(state, message);
      return;
    case "commitNotice":
      takeCommit(state, message);
      return;
    case "timeoutNow":
      onTimeoutNow(state, message.from);
      return;
    case "appendReply":
      if (state.role === "leader") onAppendReply(state, message);
      return;
    case "heartbeatReply":
      if (state.role === "leader") onHeartbeatReply(state, message);
      return;
    case "snapshotDone":
      if (state.role === "leader") onSnapshotDone(state, message.from, message);
      return;
    case "readRequest":
      onReadRequest(state, message);
      return;
    case "readReply":
      onReadReply(state, message);
  }
}

/** Adopts a higher term if the message requires it. Returns false to drop the message. */
function adoptTerm(state: State, message: Message): boolean {
  if (message.kind === "requestVote") {
    // Vote stickiness: ignore candidates while the leader is alive, so they cannot disrupt it.
    if (state.hearsLeader && !message.transfer) {
      if (message.preVote) state.unansweredPreVote = message;
      return false;
    }
    if (message.preVote) return true;
  }
  // Do not adopt the term of a granted pre-vote. It only echoes the term that this node proposed,
  // which has not started yet.
  if (message.kind === "voteReply" && message.preVote && message.granted) return true;
  const isFromLeader = leaderKinds.includes(message.kind);
  becomeFollower(state, message.term, isFromLeader ? message.from : undefined);
  return true;
}

/** Rejects a request from an older term so that its sender catches up. Ignores stale replies. */
function answerOldTerm(state: State, message: Message): void {
  switch (message.kind) {
    case "append":
    case "heartbeat":
    case "commitNotice":
      // The sender is a stale leader and must learn the current term.
      state.sendWhenTermDurable(message.from, {
        kind: "appendReply",
        ok: false,
        index: 0 as Index,
        hintIndex: 0 as Index,
        hintTerm: 0 as Term,
      });
      return;
    case "requestVote":
      state.sendWhenTermDurable(message.from, {
        kind: "voteReply",
        preVote: message.preVote,
        granted: false,
      });
      return;
    case "voteReply":
    case "appendReply":
    case "heartbeatReply":
    case "snapshotDone":
    case "timeoutNow":
    case "readRequest":
    case "readReply":
  }
}
