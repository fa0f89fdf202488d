/**
 * Tracks whether this master may act as leader. An elected master must wait until it has applied the
 * no-op entry of its term, and thus all earlier entries, and then its `beginTerm` command. Also
 * provides cluster time, a clock that each new leader resumes from the last applied entry's
 * timestamp and advances with its own monotonic clock.
 *
 * Invariants
 * 1. A leader term's signal is aborted as soon as the term or the role changes.
 * 2. Cluster time never decreases, and does not advance while there is no leader.
 */
import { setMaxListeners } from "node:events";
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import { uninitializedHint } from "../../lib/uninitialized.ts";
import type { Logger } from "../../lib/logger.ts";
import { RateLimitedCalls } from "../../lib/event-loop.ts";
import type { RaftStatus } from "../../raft/host/node.ts";
import type { Election } from "../../rpc/protocol/master/cluster.ts";
import { notLeader } from "../../rpc/tcp/wire.ts";
import { abortError } from "./signals.ts";

const maxElections = 50;
const beginningPauseMs = 100;
/**
 * How long an RPC waits for an election to finish before it fails with `NotLeader`. Most finish
 * sooner, so the client is redirected straight to the winner instead of polling every master.
 */
const electionWaitMs = 500;

/**
 * One term of leadership. It begins when this master applies the `beginTerm` command that it proposed
 * on being elected, and ends when it stops being the leader.
 */
export interface LeaderTerm {
  readonly term: number;
  /** Aborted when leadership ends. The reason is the error to return to waiting callers. */
  readonly signal: AbortSignal;
  /** Monotonic start time. */
  readonly sinceMs: number;
}

interface LeadershipOptions {
  clock: Clock;
  /**
   * Returns the clock that advances cluster time until `ended` aborts. It should stop while this
   * process is paused, since no client can renew its session then. Default: `clock`.
   */
  termClock?: (ended: AbortSignal) => Clock;
  logger: Logger;
  /** Cluster time of the last applied entry. */
  lastClusterTimeMs: () => number;
  /** Whether this master has no data, and knows of no other master that has. Default: false. */
  isUninitialized?: () => boolean;
  /** Whether the `beginTerm` command of this Raft term has been applied. */
  hasBegun: (term: number) => boolean;
  /** Proposes it, after the bootstrap command if the cluster is empty. Returns false if rejected. */
  proposeBeginning: (term: number) => boolean;
  /** Called when a leader term begins. */
  onLeaderTerm: (leaderTerm: LeaderTerm) => void;
}

export class Leadership {
  readonly #options: LeadershipOptions;
  readonly #clock: Clock;
  /** The term whose `beginTerm` command was proposed. */
  #proposedTerm = 0;
  #status: RaftStatus | undefined;
  #appliedTerm = 0;
  #leaderTerm:
    | { leaderTerm: LeaderTerm; controller: AbortController; clusterTimeMs: () => number }
    | undefined;
  /** Callbacks waiting for a change of leadership. */
  readonly #waiting = new Set<() => void>();
  readonly #released = new RateLimitedCalls();
  #elections: readonly Election[] = [];

  constructor(options: LeadershipOptions) {
    this.#options = options;
    this.#clock = options.clock;
  }

  /** Handles a change of this node's Raft status. */
  update(status: RaftStatus): void {
    this.#status = status;
    const { term, leaderName: leader } = status;
    if (leader !== undefined && term !== this.#elections.at(-1)?.term) {
      const election = { term, leader, atMs: this.#clock.wallMs() };
      this.#elections = [...this.#elections, election].slice(-maxElections);
    }
    const running = this.#leaderTerm;
    if (
      running !== undefined &&
      (status.role !== "leader" || status.term !== running.leaderTerm.term)
    ) {
      this.#leaderTerm = undefined;
      this.#options.logger.info({ term: running.leaderTerm.term }, "leadership ended");
      running.controller.abort(this.error());
    }
    this.#begin();
    // Wake the waiters: this master or another one may have become leader.
    this.#release();
  }

  /** Records the term of an entry that was just applied. */
  applied(term: number): void {
    if (term === this.#appliedTerm && this.#leaderTerm !== undefined) return;
    this.#appliedTerm = term;
    this.#begin();
  }

  get status(): RaftStatus | undefined {
    return this.#status;
  }

  /** The latest leaders that this master has seen, oldest first. */
  get elections(): readonly Election[] {
    return this.#elections;
  }

  /** RPC address of the leader, as far as this master knows. */
  get leaderAddress(): string | undefined {
    return this.#status?.leaderRpcAddress;
  }

  /** The current leader term, if this master is the leader and is ready. */
  get leaderTerm(): LeaderTerm | undefined {
    return this.#leaderTerm?.leaderTerm;
  }

  /** Returns the `NotLeader` error for a leader-only call. */
  error(): WeirError {
    if (this.#options.isUninitialized?.()) {
      const message = `Cannot serve this call: this master is uninitialized. ${uninitializedHint}`;
      return new WeirError("NotLeader", message);
    }
    return notLeader(this.#status?.role === "leader" ? undefined : this.leaderAddress);
  }

  /**
   * Returns the leader term once this master may act as leader. Waits briefly for an election.
   * @throws WeirError `NotLeader`, or the signal's reason
   */
  async whenLeading(signal: AbortSignal): Promise<LeaderTerm> {
    let untilMs: number | undefined;
    for (;;) {
      if (this.#leaderTerm !== undefined) return this.#leaderTerm.leaderTerm;
      if (this.#status?.role !== "leader") {
        untilMs ??= this.#clock.monotonicMs() + electionWaitMs;
        const leftMs = untilMs - this.#clock.monotonicMs();
        if (!this.#mayBecomeLeader || leftMs <= 0) throw this.error();
        await this.#change(signal, leftMs);
      } else {
        await this.#change(signal, undefined);
      }
    }
  }

  /**
   * Waits for a leader other than `address` and returns its RPC address. After `timeoutMs`, returns
   * the currently known leader, if any.
   * @throws WeirError the signal's reason
   */
  async otherLeader(
    address: string,
    timeoutMs: number,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const untilMs = this.#clock.monotonicMs() + timeoutMs;
    for (;;) {
      const known = this.leaderAddress;
      const leftMs = untilMs - this.#clock.monotonicMs();
      if ((known !== undefined && known !== address) || leftMs <= 0) return known;
      await this.#change(signal, leftMs);
    }
  }

  /**
   * True if this master is a member of the Raft group and knows of no leader, so that it may still
   * win the election.
   */
  get #mayBecomeLeader(): boolean {
    const status = this.#status;
    return (
      status?.stage === "member" &&
      status.leaderName === undefined &&
      status.leaderRpcAddress === undefined
    );
  }

  /** Resolves at the next status change, or after `timeoutMs`. */
  #change(signal: AbortSignal, timeoutMs: number | undefined): Promise<void> {
    const stopped = () => abortError(signal, "Stopped waiting for the leader");
    return scopedWait(({ resolve, reject, onEnd, onAbort }) => {
      if (signal.aborted) throw stopped();
      this.#waiting.add(resolve);
      onEnd(() => this.#waiting.delete(resolve));
      if (timeoutMs !== undefined) onEnd(this.#clock.after(timeoutMs, resolve));
      onAbort(signal, () => reject(stopped()));
    });
  }

  /** Returns cluster time in milliseconds. Followers return that of the last applied entry. */
  clusterTimeMs(): number {
    const applied = this.#options.lastClusterTimeMs();
    const running = this.#leaderTerm;
    if (running === undefined) return applied;
    return Math.max(applied, running.clusterTimeMs());
  }

  /** Ends the leader term at shutdown. */
  stop(): void {
    const running = this.#leaderTerm;
    this.#leaderTerm = undefined;
    this.#status = undefined;
    running?.controller.abort(this.error());
    this.#release();
  }

  #begin(): void {
    const status = this.#status;
    if (
      status?.role !== "leader" ||
      this.#appliedTerm !== status.term ||
      this.#leaderTerm !== undefined
    ) {
      return;
    }
    if (!this.#options.hasBegun(status.term)) {
      if (this.#proposedTerm === status.term) return;
      if (this.#options.proposeBeginning(status.term)) this.#proposedTerm = status.term;
      else this.#clock.after(beginningPauseMs, () => this.#begin());
      return;
    }
    const controller = new AbortController();
    // Every in-flight leader operation listens to this signal, so disable Node's warning about too
    // many listeners.
    setMaxListeners(0, controller.signal);
    const leaderTerm: LeaderTerm = {
      term: status.term,
      signal: controller.signal,
      sinceMs: this.#clock.monotonicMs(),
    };
    const clock = this.#options.termClock?.(controller.signal) ?? this.#clock;
    const [baseMs, beganMs] = [this.#options.lastClusterTimeMs(), clock.monotonicMs()];
    const clusterTimeMs = () => baseMs + Math.floor(clock.monotonicMs() - beganMs);
    this.#leaderTerm = { leaderTerm, controller, clusterTimeMs };
    this.#options.logger.info({ term: leaderTerm.term }, "leadership began");
    this.#options.onLeaderTerm(leaderTerm);
    this.#release();
  }

  #release(): void {
    const waiting = [...this.#waiting];
    this.#waiting.clear();
    this.#released.add(waiting);
  }
}
