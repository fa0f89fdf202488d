/**
 * Assembles the components of a node that has joined a cluster: the core and its driver, membership
 * tracking, and the snapshot sender and receiver.
 */
import type { WeirError } from "../../lib/errors.ts";
import { membersOf } from "../membership/configuration.ts";
import { RaftCore } from "../core.ts";
import type { RaftNodeOptions } from "./node-options.ts";
import type { StartingLog } from "../replication/starting-log.ts";
import type { Transport } from "./network/transport.ts";
import { type Index, type Term, zeroIndex } from "../types.ts";
import { Driver } from "./driver.ts";
import { reconcileLog } from "./startup-check.ts";
import { LeadershipTransfer } from "./leadership-transfer.ts";
import type { Identity } from "./network/handshake.ts";
import { LogOverflow } from "./log-overflow.ts";
import { MemberChanges } from "./member-changes.ts";
import { Members, startingConfiguration } from "./members.ts";
import { AddressChanges } from "./address-changes.ts";
import { SnapshotReceiver } from "./snapshot-transfer/receiver.ts";
import { SnapshotSender } from "./snapshot-transfer/sender.ts";
import type { IndexedConfiguration } from "../membership/configuration-history.ts";

/**
 * How long, in election timeouts, a leaderless node waits before logging that its peers do not
 * recognize it as a member.
 */
export const idleTimeouts = 10;
/** How long, in election timeouts, a removed member stays connected and keeps responding. */
export const leavingTimeouts = 3;
/**
 * Size limit for log entries that are spilled to disk for lagging followers, as a multiple of
 * `retainedBytes`.
 */
const overflowFactor = 32;

export interface ParticipantOptions extends Omit<RaftNodeOptions, "onStatus" | "onFatal"> {
  /** This node's identity. The node must already have joined a cluster (stage `member`). */
  readonly identity: Identity;
  readonly transport: Transport;
  /** Creates the error to throw if this node is not the leader. */
  readonly notLeader: () => WeirError;
  /** Called when the role, term, leader or membership changes. */
  readonly onStatus: () => void;
  /** Called when this node learns of its removal. `how` is a phrase like "according to its log". */
  readonly onRemoved: (how: string) => void;
  readonly onFatal: (error: unknown) => void;
}

export class Participant {
  readonly driver: Driver;
  readonly members: Members;
  readonly changes: MemberChanges;
  readonly moves: AddressChanges;
  readonly sender: SnapshotSender;
  readonly receiver: SnapshotReceiver;
  readonly handOver: LeadershipTransfer;
  readonly #options: ParticipantOptions;
  readonly #start: IndexedConfiguration;
  readonly #overflow: LogOverflow;
  #cancelPruning: () => void = () => undefined;
  #cancelWatch: () => void = () => undefined;

  /**
   * Reconciles the journal with the state machine and starts taking part in Raft.
   * @throws WeirError `Corrupt` if the two are inconsistent
   */
  static async take(options: ParticipantOptions): Promise<Participant> {
    const { journal, machine, peers, logger, identity } = options;
    const { members: bindings = [] } = identity;
    const start = startingConfiguration(machine.configuration(), bindings, peers);
    await SnapshotReceiver.clear(options.snapshotDirectory);
    const log = await reconcileLog(journal, machine, logger);
    // The constructor starts the election timer, so return without awaiting anything else. The
    // caller must have stored the instance before this node can become leader.
    return new Participant(options, start, log);
  }

  private constructor(options: ParticipantOptions, start: IndexedConfiguration, log: StartingLog) {
    this.#options = options;
    this.#start = start;
    const { identity, transport, machine, clock, notLeader, onRemoved, onFatal } = options;
    const { nodeId, clusterId, members: bindings = [] } = identity;
    this.handOver = new LeadershipTransfer({ clock, longestMs: 2 * this.#electionMs });
    this.#overflow = new LogOverflow({
      directory: options.snapshotDirectory,
      maxBytes: overflowFactor * options.retainedBytes,
      isDiskFull: () => options.journal.diskFull,
      logger: options.logger,
    });
    const driver = this.#makeDriver(log);
    this.driver = driver;
    this.members = new Members({
      self: nodeId!,
      start,
      bindings,
      onActive: () => this.#followMembers(),
      onCommitted: () => transport.disconnectRemoved(),
      onRemoved: () => onRemoved("according to its log"),
    });
    this.receiver = new SnapshotReceiver({
      ...options,
      directory: options.snapshotDirectory,
      driver,
      onFatal,
    });
    this.sender = new SnapshotSender({
      ...options,
      take: () => machine.snapshot(),
      term: () => driver.core.term,
      matchOf: (follower) => driver.core.progressOf(follower)?.matchIndex,
      baseIndex: () => driver.core.baseIndex,
      lastIndex: () => driver.core.lastIndex,
      overflow: this.#overflow,
      self: nodeId!,
      // Tell the Raft core that the transfer has ended, so that it never waits forever. Always
      // report failure: after a success, the follower sends its own `snapshotDone`, which prevents
      // a retry.
      onOver: (to) => driver.step({ kind: "snapshotDone", to, ok: false, index: zeroIndex }),
    });
    this.changes = new MemberChanges({
      ...options,
      members: this.members,
      driver,
      self: nodeId!,
      clusterId: clusterId!,
      notLeader,
    });
    const { members, changes } = this;
    this.moves = new AddressChanges({ ...options, self: nodeId!, members, changes, driver });
  }

  /** Connects to the other members. Call once incoming messages can be handled. */
  begin(): void {
    const { transport, identity, journal, logger, onRemoved } = this.#options;
    const { nodeId, members: bindings = [] } = identity;
    const { members } = this;
    const { index } = this.#start;
    members.observe(this.driver.core);
    transport.setLinks(members.peers);
    this.#watchIdleness();
    if (index === 0 || members.isMember) return;
    const isFounder = bindings.some((binding) => binding.nodeId === nodeId);
    const { admittedAt } = journal.state;
    if (isFounder || (admittedAt !== undefined && index > admittedAt)) {
      onRemoved("according to its stored state");
    } else {
      // Only warn, because a newly admitted node has probably not yet applied the entry that adds
      // it.
      logger.warn({ nodeId, index }, "this node is not a member according to its stored state");
    }
  }

  /** Stops everything except the driver, which may still have I/O in flight. */
  async stop(): Promise<void> {
    this.#cancelPruning();
    this.#cancelWatch();
    this.changes.stop();
    await Promise.all([this.receiver.stop(), this.sender.stop()]);
    await this.#overflow.close();
  }

  get #electionMs(): number {
    return this.#options.electionTicks * this.#options.tickMs;
  }

  /**
   * Logs advice for the operator if this node has no leader and its peers do not recognize it. It
   * may have been removed while offline, but peers cannot always distinguish a removed node from
   * one that is about to be added.
   */
  #watchIdleness(): void {
    const { name, clock, transport } = this.#options;
    this.#cancelWatch = clock.after(idleTimeouts * this.#electionMs, () => {
      const isLost = this.driver.core.leader === undefined && !this.members.isMember;
      for (const peer of isLost ? transport.disowning : []) {
        transport.logPeerProblem(
          peer,
          `it does not recognize the node id of "${name}" as a member; if it is not being added now, run ` +
            `"weir cluster add ${name}", or remove its data directory if it was replaced`,
        );
      }
      this.#watchIdleness();
    });
  }

  #makeDriver(log: StartingLog): Driver {
    const { identity, transport, journal, machine, random } = this.#options;
    const { electionTicks, maxGraceTicks, heartbeatTicks, onStatus, onFatal } = this.#options;
    const { hardState } = journal.state;
    const core = new RaftCore({
      id: identity.nodeId!,
      configuration: this.#start.configuration,
      configurationIndex: this.#start.index,
      // `journal.state` is the state when the journal was opened. If the cluster was bootstrapped
      // since then, it still shows term 0 although term 1 has been written, so use term 1.
      hardState: hardState.term > 0 ? hardState : { term: 1 as Term, vote: undefined },
      appliedIndex: machine.appliedIndex as Index,
      ...log,
      electionTicks,
      maxGraceTicks,
      heartbeatTicks,
      random,
    });
    return new Driver({
      ...this.#options,
      core,
      afterPoll: (callback) => setImmediate(callback),
      send: (messages) => transport.send(messages),
      sendSnapshot: (to) => this.sender.send(to),
      snapshotFloor: (caughtUp) => this.sender.floor(caughtUp),
      overflow: this.#overflow,
      onChange: () => {
        this.handOver.observe(core);
        onStatus();
        this.handOver.release();
      },
      onTurn: () => {
        this.members.observe(core);
        this.changes.observe();
        this.moves.observe();
      },
      onFatal,
    });
  }

  /** Connects to the current members. Removed ones stay connected briefly so they are notified. */
  #followMembers(): void {
    const { transport, clock, onStatus } = this.#options;
    const targets = this.members.peers;
    if (membersOf(this.members.active).includes(this.driver.core.id)) transport.forgetDisowning();
    for (const [id, peer] of transport.targets) {
      if (!targets.has(id) && id !== this.driver.core.id) targets.set(id, peer);
    }
    transport.setLinks(targets);
    transport.disconnectRemoved();
    this.#cancelPruning();
    this.#cancelPruning = clock.after(leavingTimeouts * this.#electionMs, () => {
      transport.setLinks(this.members.peers);
    });
    onStatus();
  }
}
