/**
 * Executes an operator's membership changes on the leader: resolves names, admits new masters and
 * waits for the commit. The core enforces the protocol rules. `RaftNode` documents each change.
 *
 * Invariant: reporting an unknown outcome does not cancel a change. The current leader finishes it.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import { membersOf } from "../membership/configuration.ts";
import type { MemberChange, Move, MemberAddress } from "../membership/member-change.ts";
import type { Transport } from "./network/transport.ts";
import type { Configuration, Member, NodeId } from "../types.ts";
import type { Driver } from "./driver.ts";
import type { Members, MemberStatus } from "./members.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import { durationText } from "../../lib/units.ts";
import { admitted, bootstrap, type Bootstrap, Refusal } from "./network/handshake.ts";
import type { Peer } from "./network/link.ts";

/** Timeout for a started change to commit. */
const changeTimeoutMs = 30_000;

/** A master that is to be added. */
export type NewMember = Pick<Member, "name" | "host" | "raftPort" | "rpcPort" | "promote">;

export interface MemberChangesOptions {
  readonly members: Members;
  readonly driver: Driver;
  readonly transport: Transport;
  readonly clock: Clock;
  readonly self: NodeId;
  readonly clusterId: string;
  /** Creates the error to throw if this node is not the leader. */
  readonly notLeader: () => WeirError;
}

interface Waiting {
  readonly index: number;
  readonly term: number;
  readonly isDone: (configuration: Configuration) => boolean;
  resolve(): void;
  reject(error: WeirError): void;
}

export class MemberChanges {
  readonly #options: MemberChangesOptions;
  readonly #waiting = new Set<Waiting>();
  /**
   * The name of the new master that is being contacted, before its addition is written to the log.
   */
  #admitting: string | undefined;

  constructor(options: MemberChangesOptions) {
    this.#options = options;
  }

  /** Lists the active members. Replication progress is included only on the leader. */
  list(): readonly MemberStatus[] {
    const { members, driver, self } = this.#options;
    const { core } = driver;
    return members.all.map((member) => {
      const { nodeId } = member;
      const common = { ...member, role: members.roleOf(nodeId), isLeader: nodeId === core.leader };
      if (core.role !== "leader") return common;
      if (nodeId === self) return { ...common, matchIndex: core.lastIndex, isActive: true };
      const progress = core.progressOf(nodeId);
      if (progress === undefined) return common;
      return { ...common, matchIndex: progress.matchIndex, isActive: progress.isActive };
    });
  }

  async add(requested: NewMember): Promise<Member> {
    const { members } = this.#options;
    this.#requireLead();
    const known = members.byName(requested.name);
    if (known !== undefined) {
      const { host, raftPort, rpcPort } = known;
      const isSame =
        host === requested.host && raftPort === requested.raftPort && rpcPort === requested.rpcPort;
      // The same member is already committed, so treat this as a retry after a lost response and
      // succeed.
      if (isSame && membersOf(members.committed.configuration).includes(known.nodeId)) return known;
      if (isSame) {
        throw new WeirError("Busy", `Cannot add "${requested.name}": it is being added`);
      }
      throw new WeirError(
        "AlreadyExists",
        `Cannot add "${requested.name}": a member of that name is at "${host}:${raftPort}" already; ` +
          "replace or remove it first",
      );
    }
    const member = await this.#admit(requested);
    await this.#change({ kind: "addLearner", member }, (configuration) =>
      membersOf(configuration).includes(member.nodeId),
    );
    return member;
  }

  async remove(name: string): Promise<void> {
    this.#requireLead();
    const { members } = this.#options;
    const known = members.byName(name);
    const leaving = members.committed.configuration.members?.find((each) => each.name === name);
    const { nodeId } = known ?? leaving ?? this.#find(name, "remove");
    const isGone = (configuration: Configuration) => !membersOf(configuration).includes(nodeId);
    // If the member is already gone from the active configuration, an earlier attempt logged its
    // removal, so only wait for that to commit.
    if (known === undefined) await this.#awaitCommit(this.#latestChange, isGone);
    else await this.#change({ kind: "remove", nodeId }, isGone);
  }

  async promote(name: string): Promise<void> {
    const { members } = this.#options;
    this.#requireLead();
    const { nodeId } = this.#find(name, "promote");
    const isVoter = ({ voters }: Configuration) => voters.includes(nodeId);
    if (isVoter(members.committed.configuration)) return;
    if (isVoter(members.active)) await this.#awaitCommit(this.#latestChange, isVoter);
    else await this.#change({ kind: "promote", nodeId }, isVoter);
  }

  async replace(name: string, address: MemberAddress): Promise<Member> {
    this.#requireLead();
    const { nodeId: old } = this.#find(name, "replace");
    if (old === this.#options.self) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot replace "${name}": it is the current leader and still has its data`,
      );
    }
    const member = await this.#admit({ name, ...address, promote: true });
    // If the master kept its node id, this is a retry or there is nothing to replace, so no new
    // change is proposed. Either way, wait until it is the only member with this name.
    const isOnly = (configuration: Configuration) =>
      membersOf(configuration).includes(member.nodeId) &&
      (configuration.members ?? []).every(
        (each) => each.name !== name || each.nodeId === member.nodeId,
      );
    if (member.nodeId === old) await this.#awaitCommit(this.#latestChange, isOnly);
    else await this.#change({ kind: "replace", nodeId: old, member }, isOnly);
    return member;
  }

  /**
   * Records new member addresses and waits for the commit.
   * @throws WeirError as for other changes; `InvalidArgument` if another member has the address
   */
  async move(moves: readonly Move[]): Promise<void> {
    this.#requireLead();
    await this.#change({ kind: "move", moves }, () => true);
  }

  /**
   * Resolves the membership changes that have committed, and rejects the rest if this node is no
   * longer the leader. Called on each iteration of the Raft driver's loop.
   */
  observe(): void {
    if (this.#waiting.size === 0) return;
    const { members, driver } = this.#options;
    const { core } = driver;
    const { index, configuration } = members.committed;
    for (const waiting of [...this.#waiting]) {
      if (index >= waiting.index && waiting.isDone(configuration)) {
        waiting.resolve();
      } else if (core.role !== "leader" || core.term !== waiting.term) {
        waiting.reject(unknownOutcome("the leadership was lost"));
      }
    }
  }

  /** Rejects all pending changes with an unknown outcome. */
  stop(): void {
    for (const waiting of [...this.#waiting])
      waiting.reject(unknownOutcome("this master is stopping"));
  }

  async #admit(requested: NewMember): Promise<Member> {
    const { transport, members, clusterId, driver } = this.#options;
    const { name, host, raftPort: port } = requested;
    if (this.#admitting !== undefined) {
      throw new WeirError("Busy", `Cannot admit "${name}": "${this.#admitting}" is being admitted`);
    }
    this.#admitting = name;
    try {
      const bindings = members.all.map((each) => ({ name: each.name, nodeId: each.nodeId }));
      const { lastIndex } = driver.core;
      const welcome = { clusterId, members: bindings, lastIndex };
      const nodeId = await admit(
        transport,
        { name, host, port },
        welcome,
        membersOf(members.active),
      );
      return { nodeId, ...requested };
    } finally {
      this.#admitting = undefined;
    }
  }

  async #change(
    change: MemberChange,
    isDone: (configuration: Configuration) => boolean,
  ): Promise<void> {
    const { driver, notLeader } = this.#options;
    const changed = driver.changeMembers(change);
    if (!changed.ok) {
      throw changed.code === "NotLeader"
        ? notLeader()
        : new WeirError(changed.code, changed.reason);
    }
    await this.#awaitCommit(changed, isDone);
  }

  /** The position of the latest configuration change. */
  get #latestChange(): { readonly index: number; readonly term: number } {
    const { core } = this.#options.driver;
    return { index: core.configurationIndex, term: core.term };
  }

  /** Waits until the change at this log position is committed and complete. */
  async #awaitCommit(
    { index, term }: { readonly index: number; readonly term: number },
    isDone: (configuration: Configuration) => boolean,
  ): Promise<void> {
    const { clock, members } = this.#options;
    const { committed } = members;
    if (committed.index >= index && isDone(committed.configuration)) return;
    await scopedWait(({ resolve, reject, onEnd }) => {
      const waiting: Waiting = { index, term, isDone, resolve, reject };
      this.#waiting.add(waiting);
      onEnd(() => this.#waiting.delete(waiting));
      const reason = `the change did not commit within ${durationText(changeTimeoutMs)}`;
      onEnd(clock.after(changeTimeoutMs, () => reject(unknownOutcome(reason))));
    });
  }

  #requireLead(): void {
    if (this.#options.driver.core.role !== "leader") throw this.#options.notLeader();
  }

  #find(name: string, verb: string): Member {
    const member = this.#options.members.byName(name);
    if (member !== undefined) return member;
    const names = this.#options.members.all.map((each) => `"${each.name}"`).join(", ");
    throw new WeirError("NotFound", `Cannot ${verb} "${name}": the members are ${names}`);
  }
}

function unknownOutcome(reason: string): WeirError {
  return new WeirError("Unavailable", `Cannot tell whether the members were changed: ${reason}`, {
    outcome: "unknown",
  });
}

/**
 * Timeout for a new master's reply. It is long because the master first initializes its journal.
 */
const replyTimeoutMs = 10_000;

/**
 * Invites the master at `peer` to join the cluster and returns its node id. Idempotent. A master
 * that has been a member before is accepted only if it is still in `memberIds`.
 * @throws WeirError `Unavailable` if the master is unreachable
 * @throws WeirError `InvalidArgument` if it has the wrong name, cluster or version, or was removed
 */
async function admit(
  transport: Transport,
  peer: Peer,
  cluster: Bootstrap,
  memberIds: readonly NodeId[],
): Promise<NodeId> {
  const { name, host, port } = peer;
  const address = `"${name}" at "${host}:${port}"`;
  const { socket, accepted } = await transport
    .connect(peer, "admission")
    .catch((cause: unknown) => {
      if (!(cause instanceof Refusal)) throw cause;
      const { message } = cause;
      throw new WeirError("InvalidArgument", `Cannot admit ${address}: ${message}`, { cause });
    });
  try {
    if (accepted.stage === "forming") {
      throw new WeirError(
        "InvalidArgument",
        `Cannot admit ${address}: it is bootstrapping another cluster; stop it, remove its data directory, and start ` +
          "it with the masters of this cluster in its configuration",
      );
    }
    socket.write([encode(bootstrap, cluster)]);
    const reply = await socket.next(replyTimeoutMs);
    const { nodeId, wasMember } = decode(admitted, reply, "admitted");
    if (wasMember === true && !memberIds.includes(nodeId)) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot admit ${address}: it has the data of node ${nodeId}, which was removed; stop it, remove its data ` +
          "directory, and start it again",
      );
    }
    return nodeId;
  } finally {
    socket.close();
  }
}
