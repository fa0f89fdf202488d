/**
 * This node's view of the members and their addresses. They come from the log, or from the
 * configuration file until the first membership change.
 *
 * Invariants
 * 1. `active` is the Raft core's membership at the last `observe`. `committed` never rolls back.
 * 2. A node counts as removed only if a committed configuration omits it after an earlier one
 *    included it, so a new node is not mistaken for a removed one. The commit index is lost in a
 *    crash, but any configuration that is followed by another in the log must have committed.
 */
import { membersOf, isVoter } from "../membership/configuration.ts";
import { decodeConfiguration } from "../membership/configuration-codec.ts";
import type { RaftCore } from "../core.ts";
import { type Configuration, type Member, type NodeId, zeroIndex, type Index } from "../types.ts";
import type { Binding, Roster } from "./network/handshake.ts";
import type { Peer } from "./network/link.ts";
import type { IndexedConfiguration } from "../membership/configuration-history.ts";

export interface MemberStatus extends Member {
  /** An `outgoing` member is being removed, and votes only until that change completes. */
  readonly role: "voter" | "learner" | "outgoing";
  readonly isLeader: boolean;
  /** Highest index known to be replicated on the member. Set only on the leader. */
  readonly matchIndex?: number;
  /** On the leader: whether the member was heard from within an election timeout. */
  readonly isActive?: boolean;
}

/** Returns the state machine's stored configuration, or else the bootstrap configuration. */
export function startingConfiguration(
  stored: { readonly index: number; readonly payload: Uint8Array } | undefined,
  bindings: readonly Binding[],
  peers: readonly Peer[],
): IndexedConfiguration {
  if (stored !== undefined) {
    return {
      index: stored.index as Index,
      configuration: decodeConfiguration(stored.payload),
    };
  }
  const members = bindings.flatMap(({ name, nodeId }): Member[] => {
    const peer = peers.find((each) => each.name === name);
    if (peer === undefined) return [];
    const { host, port: raftPort, rpcPort = 0 } = peer;
    return [{ nodeId, name, host, raftPort, rpcPort, promote: false }];
  });
  const voters = bindings.map(({ nodeId }) => nodeId);
  return { index: zeroIndex, configuration: { voters, outgoing: [], learners: [], members } };
}

export interface MembersOptions {
  readonly self: NodeId;
  readonly start: IndexedConfiguration;
  /**
   * The members' names and node ids, as written to the journal when this node joined the cluster.
   */
  readonly bindings: readonly Binding[];
  /** Called when the active configuration changes. */
  readonly onActive: () => void;
  /** Called when the committed configuration changes. */
  readonly onCommitted: () => void;
  /** Called when this node has been permanently removed. */
  readonly onRemoved: () => void;
}

export class Members implements Roster {
  readonly #options: MembersOptions;
  #active: Configuration;
  #committed: IndexedConfiguration;
  /** Index of the newest committed configuration that has this node. */
  #memberAt: number | undefined;
  #wasMember: boolean;

  constructor(options: MembersOptions) {
    this.#options = options;
    const { start, self, bindings } = options;
    this.#active = start.configuration;
    this.#committed = start;
    this.#memberAt = has(start.configuration, self) ? start.index : undefined;
    this.#wasMember = this.isMember || bindings.some(({ nodeId }) => nodeId === self);
  }

  get active(): Configuration {
    return this.#active;
  }
  get committed(): IndexedConfiguration {
    return this.#committed;
  }
  /** Whether the committed configuration has this node. */
  get isMember(): boolean {
    return this.#memberAt !== undefined;
  }
  /** Whether a committed configuration ever included this node. If so, its id cannot be reused. */
  get wasMember(): boolean {
    // A node becomes a voter only after its addition as a learner commits, so a voter counts as a
    // member even if `#wasMember` is unset.
    return this.#wasMember || isVoter(this.#active, this.#options.self);
  }
  get knownAt(): number | undefined {
    return this.#memberAt;
  }

  /** Picks up membership changes. Called each time the Raft core's output has been processed. */
  observe(core: RaftCore): void {
    const { configuration, configurationIndex: index } = core;
    if (configuration !== this.#active) {
      this.#active = configuration;
      this.#options.onActive();
      this.#noteSettled(core);
    }
    if (index > core.commitIndex || index === this.#committed.index) return;
    this.#committed = { index, configuration };
    const isIn = has(configuration, this.#options.self);
    const wasIn = this.isMember;
    if (isIn) this.#wasMember = true;
    this.#memberAt = isIn ? index : undefined;
    this.#options.onCommitted();
    if (wasIn && !isIn) this.#options.onRemoved();
  }

  #noteSettled(core: RaftCore): void {
    const settledAt = core.settledWith(this.#options.self);
    if (settledAt === undefined || settledAt <= (this.#memberAt ?? -1)) return;
    if (settledAt < this.#committed.index) return;
    this.#memberAt = settledAt;
    this.#wasMember = true;
  }

  /** The active members, each once, voters first. */
  get all(): readonly Member[] {
    return membersOf(this.#active).map((id) => this.byId(id) ?? this.#nameless(id));
  }

  /** Returns an active member if its address is known. */
  byId(id: NodeId): Member | undefined {
    return this.#active.members?.find((member) => member.nodeId === id);
  }

  /** Returns a node's name, if known. */
  nameOf(id: NodeId): string | undefined {
    return this.byId(id)?.name ?? this.#options.bindings.find(({ nodeId }) => nodeId === id)?.name;
  }

  /** Looks up a member by name. During a replacement, returns the new member. */
  byName(name: string): Member | undefined {
    const named = this.all.filter((member) => member.name === name);
    return named.find(({ nodeId }) => this.roleOf(nodeId) !== "outgoing") ?? named[0];
  }

  /** Returns a member's role. Non-members are reported as "outgoing". */
  roleOf(id: NodeId): MemberStatus["role"] {
    if (this.#active.voters.includes(id)) return "voter";
    return this.#active.learners.includes(id) ? "learner" : "outgoing";
  }

  /** Returns a member's client RPC address as `host:port`, if known. */
  rpcAddressOf(id: NodeId | undefined): string | undefined {
    const member = id === undefined ? undefined : this.byId(id);
    if (member === undefined || member.rpcPort === 0) return undefined;
    return `${member.host}:${member.rpcPort}`;
  }

  /** The other members that have a known address. */
  get peers(): Map<NodeId, Peer> {
    const peers = new Map<NodeId, Peer>();
    for (const { nodeId, name, host, raftPort, rpcPort } of this.all) {
      if (nodeId === this.#options.self || host === "") continue;
      peers.set(nodeId, { name, host, port: raftPort, rpcPort });
    }
    return peers;
  }

  boundTo(name: string): NodeId | undefined {
    return this.byName(name)?.nodeId;
  }

  wasRemoved(nodeId: NodeId, knownAt: number | undefined): boolean {
    const { index, configuration } = this.#committed;
    return knownAt !== undefined && index > knownAt && !has(configuration, nodeId);
  }

  /** Returns a placeholder for a member with no address in the log or configuration file. */
  #nameless(nodeId: NodeId): Member {
    const name = this.nameOf(nodeId) ?? nodeId;
    return { nodeId, name, host: "", raftPort: 0, rpcPort: 0, promote: false };
  }
}

function has(configuration: Configuration, id: NodeId): boolean {
  const { voters, outgoing, learners } = configuration;
  return voters.includes(id) || outgoing.includes(id) || learners.includes(id);
}
