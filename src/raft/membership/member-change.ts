/**
 * Validates a membership change and computes the next configuration. Voter changes use joint
 * consensus (section 4.3 of the dissertation), with the old voters as `outgoing`. Learner and
 * address changes take one step, because they do not affect the quorum.
 */
import type { Configuration, Member, NodeId } from "../types.ts";

/** A member's Raft and client RPC address. */
export type MemberAddress = Pick<Member, "host" | "raftPort" | "rpcPort">;

/** A new address for an existing member. */
export interface Move {
  readonly nodeId: NodeId;
  readonly address: MemberAddress;
}

export type MemberChange =
  /** Adds a learner. With `promote`, it becomes a voter once it has caught up. */
  | { readonly kind: "addLearner"; readonly member: Member }
  /** Makes a learner a voter. */
  | { readonly kind: "promote"; readonly nodeId: NodeId }
  | { readonly kind: "remove"; readonly nodeId: NodeId }
  /** Removes a node and adds its replacement as a learner that is promoted automatically. */
  | { readonly kind: "replace"; readonly nodeId: NodeId; readonly member: Member }
  /** Changes several addresses atomically, so that members can swap them. */
  | { readonly kind: "move"; readonly moves: readonly Move[] };

/** The next configuration, or an error message. */
export type Plan =
  | { readonly ok: true; readonly configuration: Configuration }
  | { readonly ok: false; readonly reason: string };

/**
 * Validates a membership change and returns the resulting configuration. `current` must not be in
 * joint consensus.
 */
export function planChange(current: Configuration, change: MemberChange): Plan {
  switch (change.kind) {
    case "addLearner": {
      const taken = validateNewMember(current, change.member, undefined);
      if (taken !== undefined) return refuse(`Cannot add "${change.member.name}"`, taken);
      return plan(current, {
        learners: [...current.learners, change.member.nodeId],
        members: [...(current.members ?? []), change.member],
      });
    }
    case "promote":
      return planPromotion(current, change.nodeId);
    case "remove": {
      const { nodeId } = change;
      const operation = `Cannot remove "${nameOf(current, nodeId)}"`;
      const reason = validateRemoval(current, nodeId);
      if (reason !== undefined) return refuse(operation, reason);
      return plan(current, without(current, nodeId));
    }
    case "replace": {
      const { nodeId, member } = change;
      const operation = `Cannot replace "${nameOf(current, nodeId)}"`;
      const reason = validateRemoval(current, nodeId) ?? validateNewMember(current, member, nodeId);
      if (reason !== undefined) return refuse(operation, reason);
      const rest = without(current, nodeId);
      return plan(current, {
        ...rest,
        learners: [...rest.learners, member.nodeId],
        members: [...(current.members ?? []), { ...member, promote: true }],
      });
    }
    case "move":
      return planMoves(current, change.moves);
  }
}

/** Returns the configuration that ends joint consensus by dropping the outgoing voters. */
export function leaveJoint(joint: Configuration): Configuration {
  const { voters, learners } = joint;
  return {
    voters,
    outgoing: [],
    learners,
    members: joint.members?.filter(
      ({ nodeId }) => voters.includes(nodeId) || learners.includes(nodeId),
    ),
  };
}

/** Returns a member's name, or its id if the name is unknown. */
export function nameOf(configuration: Configuration, nodeId: NodeId): string {
  return configuration.members?.find((member) => member.nodeId === nodeId)?.name ?? nodeId;
}

function planPromotion(current: Configuration, nodeId: NodeId): Plan {
  const operation = `Cannot promote "${nameOf(current, nodeId)}"`;
  if (current.voters.includes(nodeId)) return refuse(operation, "it is already a voter");
  if (!current.learners.includes(nodeId)) return refuse(operation, "it is not a member");
  return plan(current, {
    voters: [...current.voters, nodeId],
    learners: current.learners.filter((id) => id !== nodeId),
    members: current.members?.map((member) =>
      member.nodeId === nodeId ? { ...member, promote: false } : member,
    ),
  });
}

function planMoves(current: Configuration, moves: readonly Move[]): Plan {
  for (const move of moves) {
    const reason = validateMove(current, move, moves);
    if (reason !== undefined) return { ok: false, reason };
  }
  return plan(current, {
    members: current.members?.map((member) => ({ ...member, ...addressIn(moves, member.nodeId) })),
  });
}

/**
 * Validates one member's address change and returns an error message if it is invalid. Conflicts
 * are checked against the addresses that the others will have after the changes in `all`.
 */
export function validateMove(
  { members = [] }: Configuration,
  { nodeId, address }: Move,
  all: readonly Move[],
): string | undefined {
  const { host, raftPort, rpcPort } = address;
  const member = members.find((each) => each.nodeId === nodeId);
  const operation = `Cannot move "${member?.name ?? nodeId}" to "${host}:${raftPort}"`;
  if (member === undefined) return `${operation}: it is not a member with a known address`;
  if (member.host === host && member.raftPort === raftPort && member.rpcPort === rpcPort) {
    return `${operation}: it already has that address`;
  }
  for (const other of members) {
    if (other.nodeId === nodeId) continue;
    const next = addressIn(all, other.nodeId);
    const at = next ?? other;
    if (at.host !== host) continue;
    if (at.raftPort === raftPort) {
      return `${operation}: "${other.name}" ${next === undefined ? "has" : "is moving to"} that address`;
    }
    if (at.rpcPort !== rpcPort || rpcPort === 0) continue;
    return `${operation}: "${other.name}" already serves clients at "${host}:${rpcPort}"`;
  }
  return undefined;
}

function addressIn(moves: readonly Move[], id: NodeId): MemberAddress | undefined {
  return moves.find(({ nodeId }) => nodeId === id)?.address;
}

function without(
  current: Configuration,
  nodeId: NodeId,
): Pick<Configuration, "voters" | "learners"> {
  return {
    voters: current.voters.filter((id) => id !== nodeId),
    learners: current.learners.filter((id) => id !== nodeId),
  };
}

/** Builds the next configuration, which is joint if the voters change. */
function plan(current: Configuration, next: Partial<Configuration>): Plan {
  const merged = { ...current, ...next };
  const isJoint = merged.voters.join("\n") !== current.voters.join("\n");
  return {
    ok: true,
    configuration: isJoint ? { ...merged, outgoing: current.voters } : leaveJoint(merged),
  };
}

function validateRemoval(current: Configuration, nodeId: NodeId): string | undefined {
  if (current.learners.includes(nodeId)) return undefined;
  if (!current.voters.includes(nodeId)) return "it is not a member";
  return current.voters.length === 1 ? "it is the last voter" : undefined;
}

/** Returns an error message if the id or name is in use. The name of `replaced` may be reused. */
function validateNewMember(
  current: Configuration,
  member: Member,
  replaced: NodeId | undefined,
): string | undefined {
  const { voters, learners, members = [] } = current;
  if (voters.includes(member.nodeId) || learners.includes(member.nodeId)) {
    return `its node id "${member.nodeId}" is already in use`;
  }
  const isNameTaken = members.some(
    ({ nodeId, name }) => name === member.name && nodeId !== replaced,
  );
  return isNameTaken ? `the name "${member.name}" is already in use` : undefined;
}

function refuse(operation: string, reason: string): Plan {
  return { ok: false, reason: `${operation}: ${reason}` };
}
