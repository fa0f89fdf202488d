/**
 * The leader's replication and flow control state for one follower.
 *
 * - `probe`: the match index is unknown. One append is sent per append or heartbeat reply.
 * - `replicate`: appends are pipelined within a small window.
 * - `snapshot`: the next entry was compacted. Only heartbeats are sent until a snapshot arrives.
 *
 * Invariants
 * 1. match < next. The follower's durable log matches the leader's up to `match`.
 * 2. `inflight` lists unacknowledged appends in order, and `inflightBytes` totals their payloads.
 */
import type { Index, NodeId } from "../types.ts";

export class Progress {
  readonly id: NodeId;
  state: "probe" | "replicate" | "snapshot" = "probe";
  /** Highest log index known to be on the follower's disk. It never decreases during a term. */
  match = 0 as Index;
  /** Next index to send. */
  next: Index;
  /** Whether a probe is outstanding. Cleared by an append or heartbeat reply. */
  probeSent = false;
  inflight: { readonly lastIndex: Index; readonly bytes: number }[] = [];
  inflightBytes = 0;
  /** Ticks since the follower last responded in this term. */
  silentTicks = Number.MAX_SAFE_INTEGER;
  /**
   * Number of the latest heartbeat round that the follower has acknowledged in this term.
   * Linearizable reads wait until a quorum has acknowledged their round.
   */
  readToken = 0;
  /** Highest commit index that may be sent to the follower. */
  commitReleased = 0 as Index;
  /** Highest commit index sent to the follower. */
  commitSent = 0;
  /** Whether the last commit did not need this follower, so that new entries wait for a flush. */
  isStandby = false;
  /** The value of `match` at the last heartbeat round. */
  matchAtHeartbeat = 0;
  /** Ticks until a failed snapshot may be retried. */
  retryTicks = 0;
  /** For a removed member, the ticks until the leader stops sending to it. */
  leavingTicks: number | undefined;

  // The log index at which the follower's current catch-up round ends: the leader's last index when
  // the round began. The duration of a round shows whether the follower is keeping up.
  #roundTarget = 0;
  #roundTicks = 0;
  /**
   * How many ticks the follower has kept up with the log, finishing each catch-up round within an
   * election timeout. A learner is promoted automatically only once this is high enough.
   */
  steadyTicks = 0;

  constructor(id: NodeId, next: Index) {
    this.id = id;
    this.next = next;
  }

  /** Records a response received in this term at most `ticksAgo` ticks ago. */
  heard(ticksAgo = 0): void {
    this.silentTicks = ticksAgo;
  }

  /** Returns whether the follower responded within the given number of ticks. */
  isActive(withinTicks: number): boolean {
    return this.silentTicks <= withinTicks;
  }

  /** Advances one tick. `lastIndex` is the leader's last log index. */
  tick(lastIndex: Index, electionTicks: number): void {
    if (this.silentTicks < Number.MAX_SAFE_INTEGER) this.silentTicks++;
    if (this.retryTicks > 0) this.retryTicks--;
    const isFollowing = this.state === "replicate" && this.isActive(electionTicks);
    this.#roundTicks++;
    const isQuick = this.#roundTicks < electionTicks;
    if (!isFollowing || !isQuick) this.steadyTicks = 0;
    if (this.match < this.#roundTarget) return;
    // The follower has finished a catch-up round. Only now does that time count as keeping up,
    // because an unfinished round could still have turned out too slow.
    if (isFollowing && isQuick) this.steadyTicks += this.#roundTicks;
    this.#roundTarget = lastIndex;
    this.#roundTicks = 0;
  }

  /** Records an in-flight append. */
  sent(lastIndex: Index, bytes: number): void {
    this.next = (lastIndex + 1) as Index;
    this.inflight.push({ lastIndex, bytes });
    this.inflightBytes += bytes;
  }

  becomeProbe(next = (this.match + 1) as Index): void {
    this.state = "probe";
    this.#forgetInflight();
    this.next = next > this.match ? next : ((this.match + 1) as Index);
  }

  becomeReplicate(): void {
    this.state = "replicate";
    this.#forgetInflight();
    this.next = (this.match + 1) as Index;
  }

  becomeSnapshot(): void {
    this.state = "snapshot";
    this.#forgetInflight();
  }

  /** Records an acknowledgement and returns whether `match` advanced. */
  acknowledge(index: Index): boolean {
    if (this.next <= index) this.next = (index + 1) as Index;
    let acknowledged = 0;
    while (acknowledged < this.inflight.length && this.inflight[acknowledged]!.lastIndex <= index) {
      this.inflightBytes -= this.inflight[acknowledged]!.bytes;
      acknowledged++;
    }
    if (acknowledged > 0) this.inflight.splice(0, acknowledged);
    if (index <= this.match) return false;
    this.match = index;
    return true;
  }

  #forgetInflight(): void {
    this.probeSent = false;
    this.inflight = [];
    this.inflightBytes = 0;
  }
}
