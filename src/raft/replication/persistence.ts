/**
 * Tracks this node's journal writes. Its own entries and vote count toward a quorum only once they
 * are durable (see state.ts).
 */
import { onSelfVoteDurable } from "../election/election.ts";
import { advanceCommit } from "./replication.ts";
import type { Persist, State } from "../state.ts";

/** Returns all changes not yet submitted for writing as one batch, or undefined if none. */
export function takePersist(state: State): Persist | undefined {
  const { log } = state;
  const hasEntries = state.persistNext <= log.lastIndex;
  if (!state.hardStateChanged && !hasEntries && state.persistReset === undefined) return undefined;
  const persist: Persist = {
    sequence: ++state.persistSequence,
    hardState: state.hardStateChanged ? { term: state.term, vote: state.vote } : undefined,
    reset: state.persistReset,
    entries: hasEntries ? log.slice(state.persistNext, log.lastIndex + 1) : [],
  };
  state.pendingPersists.push({
    sequence: persist.sequence,
    hardState: persist.hardState,
    lastIndex: log.lastIndex,
  });
  state.hardStateChanged = false;
  state.persistReset = undefined;
  state.persistNext = log.lastIndex + 1;
  return persist;
}

/** Records that all writes up to `sequence` are durable. */
export function persisted(state: State, sequence: number): void {
  while (state.pendingPersists.length > 0 && state.pendingPersists[0]!.sequence <= sequence) {
    const { hardState, lastIndex } = state.pendingPersists.shift()!;
    if (hardState !== undefined) state.durableHardState = hardState;
    state.durableIndex = Math.max(state.durableIndex, lastIndex);
  }
  countSelfVote(state);
  if (state.role === "leader") advanceCommit(state);
}

/** Records that the term and vote of all writes up to `sequence` are durable. */
export function hardStatePersisted(state: State, sequence: number): void {
  for (const pending of state.pendingPersists) {
    if (pending.sequence > sequence) break;
    if (pending.hardState !== undefined) state.durableHardState = pending.hardState;
  }
  countSelfVote(state);
}

function countSelfVote(state: State): void {
  const { term, vote } = state.durableHardState;
  if (term === state.term && vote === state.id) onSelfVoteDurable(state);
}
