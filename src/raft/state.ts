/**
 * A node's Raft state and pending output, private to src/raft. The protocol rules that modify it
 * are in election.ts, replication.ts and their siblings.
 *
 * Invariants
 * 1. appliedIndex ≤ applyCursor ≤ commitIndex ≤ lastIndex, and durableIndex ≤ lastIndex. Except
 *    just after a snapshot is installed, applyCursor ≤ durableIndex.
 * 2. A vote or acknowledgement is sent only after the state that it reports is durable.
 * 3. `term` never decreases. Within a term, `vote` is set at most once.
 */
import { assert } from "../lib/assert.ts";
import type { Random } from "../lib/clock.ts";
import { GracePeriod } from "./election/grace-period.ts";
import { hasQuorum, isVoter, membersOf } from "./membership/configuration.ts";
import { ConfigurationHistory } from "./membership/configuration-history.ts";
import { ForwardedReads } from "./reads/forwarded-reads.ts";
import { EntryStream } from "./replication/entry-stream.ts";
import { Log } from "./replication/log.ts";
import type { Progress } from "./replication/progress.ts";
import { ReadQueue, type ReadResult } from "./reads/read-index.ts";
import {
  type Configuration,
  type Entry,
  type HardState,
  type Index,
  type Message,
  type MessageBody,
  type NodeId,
  type Role,
  type Term,
  zeroIndex,
} from "./types.ts";

export interface CoreOptions {
  readonly id: NodeId;
  /**
   * The cluster membership as of `appliedIndex` or, if that is unknown, as of `baseIndex`. Later
   * membership changes are read from `entries`.
   */
  readonly configuration: Configuration;
  /** Log index of `configuration`. Defaults to 0, the bootstrap configuration. */
  readonly configurationIndex?: Index | undefined;
  /** State recovered from the journal. */
  readonly hardState: HardState;
  readonly entries: readonly Entry[];
  readonly baseIndex: Index;
  readonly baseTerm: Term;
  /** The state machine's last applied index. Must be at least `baseIndex`. */
  readonly appliedIndex: Index;
  /**
   * Minimum election timeout. The actual timeout is random, from one to two times this value, and
   * follows a grace period if there were delays recently.
   */
  readonly electionTicks: number;
  /** Limit on the grace period. Defaults to 0, which keeps the timeout from adapting. */
  readonly maxGraceTicks?: number | undefined;
  readonly heartbeatTicks: number;
  readonly random: Random;
  /** Maximum payload bytes per append. */
  readonly maxAppendBytes?: number;
  /**
   * Maximum number and total size of unacknowledged append messages per follower. The total can
   * overshoot by one message.
   */
  readonly maxInflight?: number;
  readonly maxInflightBytes?: number;
  /**
   * Limits on unapplied entries, above which leaders reject proposals and followers drop appends.
   */
  readonly maxUnappliedBytes?: number;
  readonly maxUnappliedEntries?: number;
}

/** A journal write requested by the Raft core. These writes must become durable in order. */
export interface Persist {
  /**
   * Identifies this write. The caller passes it back in a `persisted` input once the write is
   * durable. It increases with every write.
   */
  readonly sequence: number;
  /** Term and vote as one record, when either changed. */
  readonly hardState: HardState | undefined;
  /** If set, the log must first be discarded and restarted after this position. */
  readonly reset: { readonly index: Index; readonly term: Term } | undefined;
  /**
   * Entries to append. If the stored log already has the first one's index, it is truncated there.
   */
  readonly entries: readonly Entry[];
}

/** A write in flight. */
interface PendingPersist {
  readonly sequence: number;
  readonly hardState: HardState | undefined;
  /** The last index that this write makes durable. Lowered if the log is truncated meanwhile. */
  lastIndex: number;
}

export class State {
  readonly id: NodeId;
  readonly electionTicks: number;
  readonly heartbeatTicks: number;
  readonly random: Random;
  readonly maxAppendBytes: number;
  readonly maxInflight: number;
  readonly maxInflightBytes: number;
  readonly maxUnappliedBytes: number;
  readonly maxUnappliedEntries: number;
  readonly log: Log;
  readonly configurations: ConfigurationHistory;

  // Persistent state. The `durable…` fields track how much of it is on disk.
  term: Term;
  vote: NodeId | undefined;
  hardStateChanged = false;
  durableHardState: HardState;
  /** Index of the next entry to submit for writing. */
  persistNext: number;
  /** The on-disk log matches the in-memory log up to this index. */
  durableIndex: number;
  persistReset: { index: Index; term: Term } | undefined;
  persistSequence = 0;
  readonly pendingPersists: PendingPersist[] = [];

  role: Role = "follower";
  /** The leader of `term`, as far as known. */
  leader: NodeId | undefined;
  /**
   * On a follower: ticks since it last heard from the leader or granted a vote. On the leader:
   * ticks since it last checked that it still has a quorum. Stays 0 during the grace period.
   */
  electionElapsed = 0;
  readonly grace: GracePeriod;
  /**
   * The current election timeout in ticks. Normally random in [electionTicks, 2 × electionTicks),
   * but derived from `failoverRank` just after the leader's process has exited.
   */
  electionTimeout = 0;
  /**
   * Remaining ticks of fast failover: a period of shortened election timeouts that begins when the
   * leader's process is known to have exited.
   */
  fastFailoverTicks = 0;
  gone: NodeId | undefined;
  /**
   * The latest pre-vote request that was ignored because the leader seemed alive. It is answered if
   * the leader's process turns out to have exited, and cleared by any message from the leader.
   */
  unansweredPreVote: Extract<Message, { kind: "requestVote" }> | undefined;

  // State used only by candidates.
  votes = new Map<NodeId, boolean>();
  campaignsForTransfer = false;

  // State used only by followers.
  readonly forwardedReads: ForwardedReads;

  // State used only by the leader.
  progress = new Map<NodeId, Progress>();
  stream = new EntryStream();
  heartbeatElapsed = 0;
  /** Index of the no-op that began this leader term. */
  termStart: Index = zeroIndex;
  transferTarget: NodeId | undefined;
  transferElapsed = 0;
  unappliedBytes = 0;
  readonly reads = new ReadQueue();

  commitIndex: Index;
  /** Last index passed to the state machine. */
  applyCursor: Index;
  /** Last entry known to be applied. */
  appliedIndex: Index;
  /** Payload bytes passed to the state machine but not yet applied. */
  applyingBytes = 0;

  // Output that `RaftCore.take` has not collected yet.
  send: Message[] = [];
  sendAfterPersist: Message[] = [];
  readResults: ReadResult[] = [];
  snapshotsWanted: NodeId[] = [];

  constructor(options: CoreOptions) {
    this.id = options.id;
    this.electionTicks = options.electionTicks;
    this.heartbeatTicks = options.heartbeatTicks;
    this.random = options.random;
    this.grace = new GracePeriod(options);
    this.maxAppendBytes = options.maxAppendBytes ?? 1024 * 1024;
    this.maxInflight = options.maxInflight ?? 2;
    this.maxInflightBytes = options.maxInflightBytes ?? 4 * 1024 * 1024;
    this.maxUnappliedBytes = options.maxUnappliedBytes ?? 64 * 1024 * 1024;
    this.maxUnappliedEntries = options.maxUnappliedEntries ?? 65_536;
    this.log = new Log({ index: options.baseIndex, term: options.baseTerm }, options.entries);
    this.configurations = new ConfigurationHistory(
      options.configuration,
      options.configurationIndex,
    );
    for (const entry of options.entries) {
      if (entry.kind === "configuration") this.configurations.append(entry);
    }
    this.forwardedReads = new ForwardedReads(options.random);
    this.term = options.hardState.term;
    this.vote = options.hardState.vote;
    this.durableHardState = options.hardState;
    this.persistNext = this.log.lastIndex + 1;
    this.durableIndex = this.log.lastIndex;
    this.commitIndex = options.appliedIndex;
    this.applyCursor = options.appliedIndex;
    this.appliedIndex = options.appliedIndex;
    this.drawElectionTimeout();
  }

  /** The latest configuration in the log, committed or not. */
  get configuration(): Configuration {
    return this.configurations.active;
  }

  /** Whether this node's vote counts in the active configuration. */
  get isVoter(): boolean {
    return isVoter(this.configuration, this.id);
  }

  /**
   * Whether this node may start an election. A voter that is being removed may do so until the
   * removal commits, because it could be the only node with the latest entries (Ongaro's Raft
   * dissertation, section 4.2.2).
   */
  get mayCampaign(): boolean {
    return this.configurations.mayVote(this.id, this.commitIndex);
  }

  /** All members but this node. */
  get others(): readonly NodeId[] {
    return membersOf(this.configuration).filter((id) => id !== this.id);
  }

  /**
   * Whether this node must stop accepting entries because too many committed ones are not applied
   * yet. Uncommitted entries are not counted: they may need a further entry in order to commit, so
   * refusing that entry could deadlock.
   */
  get isBehindWithApplying(): boolean {
    return (
      this.applyCursor - this.appliedIndex >= this.maxUnappliedEntries ||
      this.applyingBytes >= this.maxUnappliedBytes
    );
  }

  /**
   * Whether a leader made contact within the grace period plus the minimum election timeout. If so,
   * this node ignores vote requests (vote stickiness).
   */
  get hearsLeader(): boolean {
    return this.leader !== undefined && this.electionElapsed < this.electionTicks;
  }

  /** Returns whether a quorum, including this leader, responded within `withinTicks`. */
  hasActiveQuorum(configuration: Configuration, withinTicks = this.electionTicks): boolean {
    return hasQuorum(
      configuration,
      (id) => id === this.id || (this.progress.get(id)?.isActive(withinTicks) ?? false),
    );
  }

  drawElectionTimeout(): void {
    this.electionElapsed = 0;
    this.electionTimeout =
      this.fastFailoverTicks > 0
        ? 2 * this.heartbeatTicks * (1 + this.failoverRank)
        : this.electionTicks + this.random.below(this.electionTicks);
  }

  /**
   * Restarts the election timer after granting a vote. Always uses a full timeout, even when
   * timeouts are shortened after a leader's exit, so that a slow candidate has time to win.
   */
  awaitElection(): void {
    this.electionElapsed = 0;
    if (this.fastFailoverTicks === 0) return;
    this.electionTimeout = this.electionTicks + 2 * this.heartbeatTicks * this.failoverRank;
  }

  /**
   * This node's position among the surviving voters, sorted by id. After the leader's process
   * exits, they start elections one after another in this order, to avoid split votes.
   */
  get failoverRank(): number {
    return this.failoverRankWithout(undefined);
  }

  /**
   * Like `failoverRank`, but does not count `tried`, a node that has already started an election.
   */
  failoverRankWithout(tried: NodeId | undefined): number {
    const { voters, outgoing } = this.configuration;
    const all = [...new Set([...voters, ...outgoing])];
    const candidates = all.filter((id) => id !== this.gone && id !== tried);
    return Math.max(0, candidates.sort().indexOf(this.id));
  }

  setHardState(term: Term, vote: NodeId | undefined): void {
    if (this.term === term && this.vote === vote) return;
    if (this.term !== term) this.grace.endTerm();
    this.term = term;
    this.vote = vote;
    this.hardStateChanged = true;
  }

  /** Queues a message that need not wait for the disk, such as an append or pre-vote request. */
  sendNow(to: NodeId, body: MessageBody, term: Term = this.term): void {
    this.send.push({ from: this.id, to, term, ...body });
  }

  /** Queues a message to be sent once all pending entries and votes are durable. */
  sendWhenDurable(to: NodeId, body: MessageBody, term: Term = this.term): void {
    this.sendAfterPersist.push({ from: this.id, to, term, ...body });
  }

  /** Queues a message that waits only for the current term to be durable, not for entries. */
  sendWhenTermDurable(to: NodeId, body: MessageBody, term: Term = this.term): void {
    if (this.durableHardState.term === this.term) this.sendNow(to, body, term);
    else this.sendWhenDurable(to, body, term);
  }

  appendToLog(entry: Entry): void {
    this.log.append(entry);
    if (entry.kind === "configuration") this.configurations.append(entry);
  }

  /**
   * Drops entries from `index` on, and lowers the index that in-flight disk writes will report as
   * durable. Otherwise an old write, on completing, could mark new entries at the same indexes as
   * durable before they are written.
   */
  truncateLog(index: number): void {
    this.log.truncateFrom(index);
    this.configurations.truncateFrom(index);
    this.persistNext = Math.min(this.persistNext, index);
    this.durableIndex = Math.min(this.durableIndex, index - 1);
    for (const pending of this.pendingPersists) {
      pending.lastIndex = Math.min(pending.lastIndex, index - 1);
    }
  }

  /**
   * Discards the log so that it continues after `index`. Call once a snapshot at that index has
   * been installed and is durable.
   */
  resetLog(index: Index, term: Term): void {
    assert(index > this.commitIndex, "a reset discards committed entries");
    this.log.reset(index, term);
    this.persistReset = { index, term };
    this.persistNext = index + 1;
    this.durableIndex = index;
    for (const pending of this.pendingPersists) pending.lastIndex = 0;
  }

  /** Advances the commit index. Committed entries never change. */
  commitTo(index: number): void {
    assert(index <= this.log.lastIndex, "a commit passes the end of the log");
    if (index > this.commitIndex) this.commitIndex = index as Index;
  }
}
