/**
 * The pure Raft core. The host feeds inputs to `step` and collects the output with `take`. The core
 * has no clock, disk or network, so a whole cluster can be replayed from one seed.
 *
 * The host must
 * 1. Deliver `tick` at a steady rate, and every incoming message as `receive`. Report missed ticks
 *    as `stalled` instead of delivering them late.
 * 2. Execute outputs in order. Send `send` immediately. Write `persist` after all earlier writes
 *    and report `persisted`. Then send `sendAfterPersist`, even if `persist` was empty. Apply
 *    `apply` in order and report `applied`.
 * 3. Send a snapshot to each follower in `snapshots` and report the result as `snapshotDone`.
 *
 * Start reading with types.ts, election/election.ts and replication/replication.ts.
 * test/raft/transcripts/ shows them at work.
 */
import { assert } from "../lib/assert.ts";
import { applied, installed, takeApply, type Installed } from "./replication/application.ts";
import { isSoleVoter } from "./membership/configuration.ts";
import { onGone } from "./election/election.ts";
import type { MemberChange } from "./membership/member-change.ts";
import {
  changeMembers,
  finishJoint,
  isChanging,
  type MembersChanged,
  resignIfRemoved,
} from "./membership/membership.ts";
import { hardStatePersisted, persisted, takePersist } from "./replication/persistence.ts";
import type { ReadResult } from "./reads/read-index.ts";
import { read, sendReadRequests } from "./reads/reads.ts";
import { receive } from "./receive.ts";
import { flushStream, onSnapshotDone, sendAppends, startReads } from "./replication/replication.ts";
import { type CoreOptions, type Persist, State } from "./state.ts";
import { deferrableTicks, onStalled, tick } from "./tick.ts";
import { resign, startTransfer, type TransferStarted } from "./election/transfer.ts";
import type { Configuration, Entry, Index, Message, NodeId, Role, Term } from "./types.ts";

/** An event delivered to the core. */
export type Input =
  /**
   * A clock tick. Set `isDiskStalled` while the local disk is stalled, to keep this node from starting an
   * election.
   */
  | { readonly kind: "tick"; readonly isDiskStalled?: boolean }
  /** This process did not run for a while, and missed this many ticks. */
  | { readonly kind: "stalled"; readonly ticks: number }
  | { readonly kind: "receive"; readonly message: Message }
  /** Requests a read index for a linearizable read. The result appears in `reads` under `id`. */
  | { readonly kind: "read"; readonly id: number }
  /** Sends the followers what a stream of entries has withheld (replication/entry-stream.ts). */
  | { readonly kind: "flushStream" }
  /** All `persist` batches up to this sequence number are on disk. */
  | { readonly kind: "persisted"; readonly sequence: number }
  /**
   * The term and vote of all `persist` batches up to this sequence number are on disk, but their
   * log entries are still waiting for disk space.
   */
  | { readonly kind: "hardStatePersisted"; readonly sequence: number }
  /** The state machine has applied all entries up to `index`. */
  | { readonly kind: "applied"; readonly index: Index }
  /** The result of sending a snapshot to `to`. */
  | {
      readonly kind: "snapshotDone";
      readonly to: NodeId;
      readonly ok: boolean;
      readonly index: Index;
    }
  /**
   * A snapshot sent by node `from` was durably installed. `configuration` is the cluster membership
   * as of the snapshot, from log entry `configurationIndex`. If it is omitted, this node keeps its
   * last committed membership.
   */
  | ({ readonly kind: "installed" } & Installed)
  /** Discards the log up to `index`, which must already be applied. */
  | { readonly kind: "compact"; readonly index: Index }
  /** Like the `transfer` method, but ignores the result. */
  | { readonly kind: "transfer"; readonly to: NodeId | undefined }
  /** Steps down immediately, without waiting for in-flight entries. */
  | { readonly kind: "stepDown" }
  /** The node's process has exited: its machine refuses connections. */
  | { readonly kind: "gone"; readonly node: NodeId };

export interface Output {
  readonly persist: Persist | undefined;
  readonly send: readonly Message[];
  readonly sendAfterPersist: readonly Message[];
  /** Committed and locally durable entries, in order. Each is returned once. */
  readonly apply: readonly Entry[];
  readonly reads: readonly ReadResult[];
  /** Followers that need a snapshot because their next entry was compacted. */
  readonly snapshots: readonly NodeId[];
}

/** A follower or learner, as its leader sees it. */
export interface FollowerProgress {
  /** Highest index known to be durably replicated on the follower. */
  readonly matchIndex: Index;
  /**
   * What the leader is doing for this follower: finding where their logs match (`probe`), streaming
   * entries (`replicate`) or sending a snapshot (`snapshot`).
   */
  readonly state: "probe" | "replicate" | "snapshot";
  /** Whether the follower responded in this term within the last election timeout. */
  readonly isActive: boolean;
}

/** The log position of an accepted proposal, or the reason for rejecting it. */
export type Proposed =
  | { readonly ok: true; readonly index: Index; readonly term: Term }
  | { readonly ok: false; readonly code: "NotLeader" | "Busy" };

export class RaftCore {
  readonly #state: State;

  constructor(options: CoreOptions) {
    assert(options.appliedIndex >= options.baseIndex, "the state machine is behind the log");
    this.#state = new State(options);
    assert(
      options.appliedIndex <= this.#state.log.lastIndex,
      "the log ends before what the state machine has applied",
    );
  }

  get id(): NodeId {
    return this.#state.id;
  }
  get role(): Role {
    return this.#state.role;
  }
  get term(): Term {
    return this.#state.term;
  }
  get vote(): NodeId | undefined {
    return this.#state.vote;
  }
  get leader(): NodeId | undefined {
    return this.#state.leader;
  }
  get commitIndex(): Index {
    return this.#state.commitIndex;
  }
  get lastIndex(): Index {
    return this.#state.log.lastIndex;
  }
  get baseIndex(): Index {
    return this.#state.log.baseIndex;
  }
  get appliedIndex(): Index {
    return this.#state.appliedIndex;
  }
  /** The latest configuration in this node's log, which is active even if uncommitted. */
  get configuration(): Configuration {
    return this.#state.configuration;
  }
  /** Log index of `configuration`, or 0 for the bootstrap configuration. */
  get configurationIndex(): Index {
    return this.#state.configurations.activeIndex;
  }
  /**
   * Returns the log index of the latest configuration that includes the node and has since been
   * replaced by another. A replaced configuration is known to be committed.
   */
  settledWith(id: NodeId): Index | undefined {
    return this.#state.configurations.settledWith(id)?.index;
  }
  /** True during a membership change: in joint consensus, or until the new membership commits. */
  get isChangingMembers(): boolean {
    return isChanging(this.#state);
  }
  /** How many of the next ticks may be delivered late, with the next input or the tick after them. */
  get deferrableTicks(): number {
    return deferrableTicks(this.#state);
  }

  /** The ticks by which recent delays have extended the election timeout. */
  get graceTicks(): number {
    return this.#state.grace.ticks;
  }
  /** True if this node is the only voter. */
  get isAlone(): boolean {
    return isSoleVoter(this.#state.configuration, this.#state.id);
  }
  /**
   * The nodes to send messages to: the other members, plus removed nodes that have yet to learn of
   * their removal.
   */
  get peers(): readonly NodeId[] {
    const { others, progress } = this.#state;
    const leaving = [...progress.keys()].filter((id) => !others.includes(id));
    return [...others, ...leaving];
  }
  /** Returns a follower's replication progress, or undefined if this node is not its leader. */
  progressOf(id: NodeId): FollowerProgress | undefined {
    const progress = this.#state.progress.get(id);
    if (progress === undefined) return undefined;
    const isActive = progress.isActive(this.#state.electionTicks);
    return { matchIndex: progress.match, state: progress.state, isActive };
  }
  /** Returns the term at `index`, or undefined if the index is outside the log. */
  termAt(index: number): Term | undefined {
    return this.#state.log.termAt(index);
  }
  /** Entries [from, to) of the log. */
  entries(from: number, to: number): readonly Entry[] {
    return this.#state.log.slice(from, to);
  }
  /** Like `entries`, but lazy. The result can be iterated once. */
  lazyEntries(from: number, to: number): Iterable<Entry> {
    return this.#state.log.lazySlice(from, to);
  }

  /**
   * Appends a command to the leader's log. Returns `Busy` without appending if too many entries are
   * unapplied, a leadership transfer is running, or this node is being removed.
   */
  propose(payload: Uint8Array): Proposed {
    const state = this.#state;
    if (state.role !== "leader") return { ok: false, code: "NotLeader" };
    if (
      state.transferTarget !== undefined ||
      !state.isVoter ||
      state.log.lastIndex - state.appliedIndex >= state.maxUnappliedEntries ||
      (state.unappliedBytes > 0 && state.unappliedBytes + payload.length > state.maxUnappliedBytes)
    ) {
      return { ok: false, code: "Busy" };
    }
    const index = (state.log.lastIndex + 1) as Index;
    state.unappliedBytes += payload.length;
    state.stream.proposed(payload.length);
    state.appendToLog({ index, term: state.term, kind: "command", payload });
    return { ok: true, index, term: state.term };
  }

  /**
   * Starts a membership change and returns the position of its first entry. Voter changes use joint
   * consensus and are complete when `isChangingMembers` is false. Returns `InvalidArgument` for an
   * invalid change. Returns the transient `Busy` if another change or transfer is running, the
   * leader is new, the learner is lagging, or the new quorum is unreachable.
   */
  changeMembers(change: MemberChange): MembersChanged {
    return changeMembers(this.#state, change);
  }

  /**
   * Starts a leadership transfer to `target`, or to the most up-to-date voter. Commands are
   * rejected until this node steps down or an election timeout aborts the transfer.
   */
  transfer(target: NodeId | undefined): TransferStarted {
    return startTransfer(this.#state, target);
  }

  step(input: Input): void {
    const state = this.#state;
    switch (input.kind) {
      case "tick":
        tick(state, input.isDiskStalled ?? false);
        return;
      case "stalled":
        onStalled(state, input.ticks);
        return;
      case "receive":
        receive(state, input.message);
        return;
      case "read":
        read(state, input.id);
        return;
      case "flushStream":
        if (state.role === "leader") flushStream(state, "all");
        return;
      case "persisted":
        persisted(state, input.sequence);
        return;
      case "hardStatePersisted":
        hardStatePersisted(state, input.sequence);
        return;
      case "applied":
        applied(state, input.index);
        return;
      case "snapshotDone":
        if (state.role === "leader") onSnapshotDone(state, input.to, input);
        return;
      case "installed":
        installed(state, input);
        return;
      case "compact":
        assert(input.index <= state.appliedIndex, "a compaction passes what is applied");
        state.log.compact(input.index);
        state.configurations.settle(input.index);
        return;
      case "transfer":
        startTransfer(state, input.to);
        return;
      case "stepDown":
        resign(state);
        return;
      case "gone":
        onGone(state, input.node);
    }
  }

  /** Returns the output of all steps since the previous call. */
  take(): Output {
    const state = this.#state;
    if (state.role === "leader") {
      finishJoint(state);
      startReads(state);
      sendAppends(state);
      resignIfRemoved(state);
    } else {
      sendReadRequests(state);
    }
    const output: Output = {
      persist: takePersist(state),
      send: state.send,
      sendAfterPersist: state.sendAfterPersist,
      apply: takeApply(state),
      reads: state.readResults,
      snapshots: state.snapshotsWanted,
    };
    state.send = [];
    state.sendAfterPersist = [];
    state.readResults = [];
    state.snapshotsWanted = [];
    return output;
  }
}
