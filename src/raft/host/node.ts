/**
 * A master's Raft node, which connects the core to the journal, network and state machine.
 *
 * Invariants
 * 1. A vote is journaled before it is sent, and an entry before it is acknowledged or applied.
 * 2. The node does nothing after `onFatal`, and the process must exit.
 */
import { WeirError } from "../../lib/errors.ts";
import { hasQuorum } from "../membership/configuration.ts";
import { checkState } from "./startup-check.ts";
import { Bootstrapper } from "./bootstrap.ts";
import type { Roster, Refusal } from "./network/handshake.ts";
import type { NewMember } from "./member-changes.ts";
import type { MemberStatus } from "./members.ts";
import { leavingTimeouts, Participant } from "./participant.ts";
import type { RaftNodeOptions, RaftStatus } from "./node-options.ts";
import { type Peer, Transport } from "./network/transport.ts";
import { type Index, type Member, type NodeId, type Term, zeroIndex, zeroTerm } from "../types.ts";
import type { MemberAddress } from "../membership/member-change.ts";
import type { Build } from "../../lib/codec/format-version.ts";

export type { RaftNodeOptions, RaftStatus, StateMachineHost } from "./node-options.ts";

/** Maximum entry payload size. An entry must fit in one network frame. */
export const maxPayloadBytes = 32 * 1024 * 1024;

/** The empty member list used before this node has joined a cluster. */
const emptyRoster: Roster = {
  boundTo: () => undefined,
  wasRemoved: () => false,
  knownAt: undefined,
};

export class RaftNode {
  /** Resolves once the node is a member or can be initialized, not while it waits to be added. */
  readonly ready: Promise<void>;
  readonly #options: RaftNodeOptions;
  readonly #bootstrapper: Bootstrapper;
  readonly #stopping = new AbortController();
  #setReady: () => void = () => undefined;
  #isJoining = false;
  #transport!: Transport;
  #participant: Participant | undefined;
  #starting: Promise<void> = Promise.resolve();
  #isFailed = false;
  /**
   * Cancels the shutdown timer that starts when this node learns of its removal from the cluster.
   */
  #cancelRemoval: (() => void) | undefined;

  private constructor(options: RaftNodeOptions) {
    this.#options = options;
    this.ready = new Promise((resolve) => {
      this.#setReady = resolve;
    });
    this.#bootstrapper = new Bootstrapper({
      ...options,
      onStartupMode: (mode) => {
        this.#isJoining = mode === "joining";
        if (!this.#isJoining) this.#setReady();
      },
      wasMember: () => this.#cancelRemoval !== undefined || this.#participant?.members.wasMember,
    });
  }

  /**
   * Starts listening. The node is a leaderless follower until it has bootstrapped or been admitted.
   * @throws WeirError `ConfigInvalid` if the journal belongs to another master
   * @throws WeirError `Corrupt` if the journal and state machine are inconsistent
   * @throws WeirError `Unavailable` if the address cannot be bound
   */
  static async start(options: RaftNodeOptions): Promise<RaftNode> {
    const node = new RaftNode(options);
    checkState(options);
    node.#transport = await Transport.listen({
      ...options,
      identity: () => node.#bootstrapper.identity,
      roster: () => node.#participant?.members ?? emptyRoster,
      clusterVersion: () => options.machine.clusterVersion,
      onMessage: (message) => node.#participant?.driver.receive(message),
      onSnapshot: (socket, from) => {
        if (node.#participant === undefined) socket.close();
        else node.#participant.receiver.receive(socket, from);
      },
      onBootstrap: (socket) => void node.#bootstrapper.serve(socket),
      onAdmission: (socket) => {
        if (node.#isStopped) socket.close();
        else void node.#bootstrapper.serveAdmission(socket);
      },
      onGone: (nodeId) => node.#participant?.driver.peerGone(nodeId),
      onRefused: (peer, refusal) => node.#noteRefusal(peer, refusal),
    });
    try {
      if (node.#bootstrapper.identity.stage === "member") await node.#takePart();
      else node.#starting = node.#form();
    } catch (error) {
      await node.#transport.close();
      throw error;
    }
    return node;
  }

  /** The bound Raft port. */
  get port(): number {
    return this.#transport.port;
  }

  /** Undefined until the cluster is formed. */
  get clusterId(): string | undefined {
    return this.#bootstrapper.identity.clusterId;
  }

  /** The master on which `initialize` must be called. */
  get coordinator(): Peer {
    return this.#bootstrapper.coordinator;
  }

  /** Starts a new cluster. See `Bootstrapper.initialize` for the result and the errors. */
  initialize(): Promise<boolean> {
    return this.#bootstrapper.initialize(this.#transport);
  }

  /** Returns the build of another member, or undefined while it is unreachable. */
  buildOf(nodeId: NodeId): Build | undefined {
    return this.#transport.buildOf(nodeId);
  }

  get status(): RaftStatus {
    const { nodeId = "", stage } = this.#bootstrapper.identity;
    const core = this.#participant?.driver.core;
    const leader = core?.leader;
    const members = this.#participant?.members;
    return {
      nodeId,
      stage: stage === "empty" && this.#isJoining ? "joining" : stage,
      role: core?.role ?? "follower",
      term: core?.term ?? zeroTerm,
      leaderName: leader === undefined ? undefined : members?.nameOf(leader),
      leaderRpcAddress: members?.rpcAddressOf(leader ?? this.#participant?.handOver.successor),
      commitIndex: core?.commitIndex ?? zeroIndex,
      lastIndex: core?.lastIndex ?? zeroIndex,
      appliedIndex: core?.appliedIndex ?? zeroIndex,
    };
  }

  /**
   * Appends a command and returns its log position. The command has committed if `apply` later
   * receives this index with the same term, and was lost if the term differs. With `usesReserve`, a
   * small command is appended even on a full disk, like the no-op entry of a new leader.
   * @throws WeirError `NotLeader`, `Busy`, `DiskFull` or `InvalidArgument`: nothing was appended
   */
  propose(payload: Uint8Array, { usesReserve = false } = {}): { index: Index; term: Term } {
    const driver = this.#participant?.driver;
    if (driver === undefined || this.#isStopped) throw this.#notLeader();
    if (payload.length > maxPayloadBytes) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot append ${payload.length} bytes to the log: expected at most ${maxPayloadBytes}`,
      );
    }
    if (this.#options.journal.diskFull && !usesReserve && driver.core.role === "leader") {
      throw new WeirError("DiskFull", "Cannot append to the log: the disk of the journal is full");
    }
    const proposed = driver.propose(payload);
    if (proposed.ok) return { index: proposed.index, term: proposed.term };
    if (proposed.code === "NotLeader") throw this.#notLeader();
    throw new WeirError(
      "Busy",
      "Cannot append to the log: too many entries are waiting to be applied",
    );
  }

  /**
   * Runs `callback` just before the Raft core's output is next processed, so that everything it
   * proposes is written and sent as one batch.
   */
  beforeTurn(callback: () => void): void {
    const driver = this.#participant?.driver;
    if (driver === undefined || this.#isStopped) setImmediate(callback);
    else driver.beforeTurn(callback);
  }

  /**
   * Returns a read index. State applied up to that index reflects every write acknowledged before
   * this call. Concurrent calls share a heartbeat round.
   * @throws WeirError `NotLeader`
   */
  readIndex(): Promise<Index> {
    const driver = this.#participant?.driver;
    if (driver === undefined || this.#isStopped) return Promise.reject(this.#notLeader());
    return driver.readIndex();
  }

  /**
   * Makes a leader announce its commits now, rather than with the next heartbeat. Call it when
   * somebody waits for a follower to apply an entry, unless the index came from `readIndex`.
   */
  flushStream(): void {
    this.#participant?.driver.step({ kind: "flushStream" });
  }

  /** The members of the active configuration, voters first; empty until the cluster is formed. */
  members(): readonly MemberStatus[] {
    return this.#participant?.changes.list() ?? [];
  }

  /**
   * Adds an empty master as a learner and waits for the commit. With `promote`, it becomes a voter
   * automatically after catching up. Idempotent.
   * @throws WeirError `NotLeader`; `Busy` during another change; `AlreadyExists` if the name is
   *   taken; `InvalidArgument` if the master has data or a different name; `Unavailable` if it is
   *   unreachable or (with outcome `unknown`) if leadership was lost before the commit
   */
  async addMember(member: NewMember): Promise<Member> {
    return this.#leading().changes.add(member);
  }

  /**
   * Permanently removes a member, which may be the leader, and waits for the commit.
   * @throws WeirError as `addMember`; `NotFound` if unknown; `InvalidArgument` for the last voter
   */
  async removeMember(name: string): Promise<void> {
    return this.#leading().changes.remove(name);
  }

  /**
   * Promotes a learner to voter and waits for the commit. Idempotent.
   * @throws WeirError as `removeMember`; `Busy` while the learner is lagging
   */
  async promoteMember(name: string): Promise<void> {
    return this.#leading().changes.promote(name);
  }

  /**
   * Replaces a member that lost its data with an empty master of the same name. The new node joins
   * as a learner and is promoted automatically. Resolves once the old node is removed.
   * @throws WeirError as `addMember`; `NotFound` for an unknown name
   */
  async replaceMember(name: string, address: MemberAddress): Promise<Member> {
    return this.#leading().changes.replace(name, address);
  }

  /**
   * Transfers leadership to the named or most up-to-date follower. Resolves after stepping down.
   * @throws WeirError `NotLeader`; `NotFound` for an unknown name; `InvalidArgument` for a
   *   non-voter; `Busy` if no voter responds; `Unavailable` after two election timeouts
   */
  async transferLeadership(toName?: string): Promise<void> {
    const { driver, members, handOver } = this.#leading();
    const target = toName === undefined ? undefined : members.byName(toName)?.nodeId;
    if (toName !== undefined && target === undefined) {
      throw new WeirError("NotFound", `Cannot hand over to "${toName}": it is not a member`);
    }
    await handOver.begin(driver, target);
  }

  /** Whether a leadership transfer is in progress. Proposals are rejected meanwhile. */
  get isHandingOver(): boolean {
    return this.#participant?.handOver.successor !== undefined;
  }

  /** Stops without notifying peers, then waits until the journal and state machine are idle. */
  async stop(): Promise<void> {
    this.#stopping.abort(new WeirError("Cancelled", "Cannot continue: this master is stopping"));
    this.#cancelRemoval?.();
    await Promise.all([this.#transport.close(), this.#participant?.stop()]);
    await this.#starting;
    await this.#participant?.driver.stop();
  }

  get #isStopped(): boolean {
    return this.#isFailed || this.#stopping.signal.aborted;
  }

  get #electionMs(): number {
    return this.#options.electionTicks * this.#options.tickMs;
  }

  #leading(): Participant {
    if (this.#participant?.driver.core.role !== "leader" || this.#isStopped)
      throw this.#notLeader();
    return this.#participant;
  }

  async #form(): Promise<void> {
    const { signal } = this.#stopping;
    try {
      await this.#bootstrapper.run(this.#transport, signal);
      if (!signal.aborted) await this.#takePart();
    } catch (error) {
      if (!signal.aborted) this.#fail(error);
    }
  }

  async #takePart(): Promise<void> {
    this.#participant = await Participant.take({
      ...this.#options,
      identity: this.#bootstrapper.identity,
      transport: this.#transport,
      notLeader: () => this.#notLeader(),
      onStatus: () => this.#options.onStatus(this.status),
      onRemoved: (evidence) => this.#removed(evidence),
      onFatal: (error) => this.#fail(error),
    });
    this.#participant.begin();
    this.#setReady();
  }

  #noteRefusal(peer: string, refusal: Refusal): void {
    if (refusal.removed) {
      this.#removed(`according to "${peer}"`);
      return;
    }
    const { refusals } = this.#transport;
    const configuration = this.#participant?.members.active;
    // A single peer may be misconfigured. Fail only if the rejections leave no possible quorum.
    if (configuration === undefined || refusals.size < 2) return;
    if (hasQuorum(configuration, (id) => !refusals.has(id))) return;
    const reasons = [...refusals.values()].map(({ message }) => message);
    this.#fail(new WeirError("ConfigInvalid", reasons.join("; ")));
  }

  /** Shuts down a removed node after a grace period in which it still redirects clients. */
  #removed(evidence: string): void {
    const { name, clusterName, clock } = this.#options;
    const { nodeId } = this.#bootstrapper.identity;
    this.#cancelRemoval ??= clock.after(leavingTimeouts * this.#electionMs, () => {
      this.#fail(
        new WeirError(
          "ConfigInvalid",
          `Cannot continue as "${name}": node ${nodeId} was removed from cluster "${clusterName}", ${evidence}; ` +
            `to use this master again, remove its data directory, start it and run "weir cluster add ${name}"`,
        ),
      );
    });
  }

  #notLeader(): WeirError {
    const { leaderName } = this.status;
    return new WeirError(
      "NotLeader",
      `Cannot serve the request: "${this.#options.name}" is not the leader; ` +
        (leaderName === undefined ? "no leader is known" : `the leader is "${leaderName}"`),
    );
  }

  #fail(error: unknown): void {
    if (this.#isStopped) return;
    this.#isFailed = true;
    const fatal = error instanceof Error ? error : new Error(String(error));
    this.#options.logger.error({ error: String(fatal) }, "consensus ended");
    this.#participant?.changes.stop();
    void this.#participant?.driver.stop();
    this.#options.onFatal(fatal);
  }
}
