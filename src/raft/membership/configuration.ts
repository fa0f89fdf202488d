/**
 * All quorum calculations. During joint consensus (`outgoing` is not empty), a quorum requires a
 * majority of both the old and the new voters (section 4.3 of the dissertation).
 */
import type { Configuration, NodeId } from "../types.ts";

/** Returns all distinct members: voters, then outgoing voters, then learners. */
export function membersOf(configuration: Configuration): readonly NodeId[] {
  const { voters, outgoing, learners } = configuration;
  return [...new Set([...voters, ...outgoing, ...learners])];
}

/** True when the node's vote counts. */
export function isVoter(configuration: Configuration, id: NodeId): boolean {
  return configuration.voters.includes(id) || configuration.outgoing.includes(id);
}

/** Returns whether the node forms a quorum by itself. */
export function isSoleVoter(configuration: Configuration, id: NodeId): boolean {
  const { voters, outgoing } = configuration;
  return voters.length === 1 && voters[0] === id && outgoing.every((each) => each === id);
}

/** Returns the largest value that a quorum of nodes has reached. */
export function quorumValue(configuration: Configuration, valueOf: (id: NodeId) => number): number {
  const incoming = majorityValue(configuration.voters, valueOf);
  return configuration.outgoing.length === 0
    ? incoming
    : Math.min(incoming, majorityValue(configuration.outgoing, valueOf));
}

function majorityValue(ids: readonly NodeId[], valueOf: (id: NodeId) => number): number {
  if (ids.length === 1) return valueOf(ids[0]!);
  const values = ids.map(valueOf).sort((a, b) => a - b);
  // In n ascending values, a majority lies at or above index ⌈n/2⌉ - 1.
  return values[Math.ceil(values.length / 2) - 1]!;
}

/** True when a quorum fulfils the predicate. */
export function hasQuorum(configuration: Configuration, agrees: (id: NodeId) => boolean): boolean {
  return quorumValue(configuration, (id) => (agrees(id) ? 1 : 0)) === 1;
}

/** Returns the state of an election, given the votes received so far. */
export function outcomeOf(
  configuration: Configuration,
  votes: ReadonlyMap<NodeId, boolean>,
): "won" | "lost" | "open" {
  if (hasQuorum(configuration, (id) => votes.get(id) === true)) return "won";
  // The election is lost once the nodes that have not rejected it no longer form a quorum.
  return hasQuorum(configuration, (id) => votes.get(id) !== false) ? "open" : "lost";
}
