/**
 * Routes linearizable reads. A leader confirms them with a quorum (read-index.ts), and a follower
 * forwards them to the leader (forwarded-reads.ts).
 */
import { quorumValue } from "../membership/configuration.ts";
import type { State } from "../state.ts";
import type { Message } from "../types.ts";

/**
 * How long a read on the leader waits for a quorum to confirm its leadership, in election timeouts.
 */
const ownReadTimeouts = 10;

/** Starts a local read. It fails immediately if no leader is known. */
export function read(state: State, id: number): void {
  if (state.role === "leader") state.reads.add({ from: undefined, id });
  else if (state.leader === undefined) state.readResults.push({ id, index: undefined });
  else state.forwardedReads.add(id);
}

/** Advances one tick and fails the reads that timed out. */
export function tickReads(state: State): void {
  const { heartbeatTicks, electionTicks } = state;
  const late = [
    ...state.forwardedReads.tick(heartbeatTicks, electionTicks),
    ...state.reads.tick(ownReadTimeouts * electionTicks, electionTicks),
  ];
  for (const id of late) state.readResults.push({ id, index: undefined });
}

/** Sends a follower's pending read index requests to the leader. */
export function sendReadRequests(state: State): void {
  if (state.leader === undefined) return;
  for (const request of state.forwardedReads.takeRequests(state.leader)) {
    state.sendNow(state.leader, { kind: "readRequest", request });
  }
}

/** Handles a follower's read index request. */
export function onReadRequest(
  state: State,
  message: Extract<Message, { kind: "readRequest" }>,
): void {
  if (state.role === "leader") state.reads.addRequest(message.from, message.request);
}

/**
 * Handles a read index reply. It is valid even if the leader has changed since, because the sender
 * confirmed its leadership after the request was made.
 */
export function onReadReply(state: State, message: Extract<Message, { kind: "readReply" }>): void {
  for (const id of state.forwardedReads.takeAnswered(message.request)) {
    state.readResults.push({ id, index: message.index });
  }
}

/** Completes the reads for which a quorum has confirmed that this node is still the leader. */
export function confirmReads(state: State): void {
  if (!state.reads.isInFlight) return;
  const token = quorumValue(state.configuration, (id) =>
    id === state.id ? state.reads.token : (state.progress.get(id)?.readToken ?? 0),
  );
  for (const { reader, index } of state.reads.confirm(token)) {
    const { from, id } = reader;
    if (from === undefined) state.readResults.push({ id, index });
    else state.sendNow(from, { kind: "readReply", request: id, index });
  }
}
