/**
 * The ReadIndex protocol (section 6.4 of the dissertation). A read records the commit index and
 * completes once a later heartbeat round confirms that this node is still the leader.
 *
 * A leader lease would save that round, but it depends on clocks and is unsafe after a process
 * pause.
 *
 * Invariants
 * 1. Round tokens only increase. A reply confirms its token and all earlier ones.
 * 2. Rounds start only after the leader commits an entry in its term. Until then its commit index
 *    may be stale.
 * 3. Reads that arrive while a round is in flight share the next one.
 * 4. Waiting reads time out, so the queue stays bounded if the leader cannot commit.
 */
import type { Index, NodeId } from "../types.ts";

/** The index to apply before serving a read. It is undefined if no leader confirmed the read. */
export interface ReadResult {
  readonly id: number;
  readonly index: Index | undefined;
}

/** Identifies a local read (`from` is undefined) or a follower's request. */
export interface Reader {
  readonly from: NodeId | undefined;
  readonly id: number;
}

/** A confirmed read and its read index. */
export interface Confirmed {
  readonly reader: Reader;
  readonly index: Index;
}

/** A read that waits for the next heartbeat round to confirm leadership. */
interface Waiting extends Reader {
  ticks: number;
}

interface Round {
  readonly token: number;
  readonly index: Index;
  readonly readers: readonly Reader[];
}

export class ReadQueue {
  #waiting: Waiting[] = [];
  #rounds: Round[] = [];
  #token = 0;

  /**
   * The number of the latest heartbeat round. Heartbeats carry it, and followers echo it to confirm
   * the reads of that round.
   */
  get token(): number {
    return this.#token;
  }
  get isWaiting(): boolean {
    return this.#waiting.length > 0;
  }
  get isInFlight(): boolean {
    return this.#rounds.length > 0;
  }

  add({ from, id }: Reader): void {
    this.#waiting.push({ from, id, ticks: 0 });
  }

  /** Queues a follower's request, ignoring retransmissions. */
  addRequest(from: NodeId, id: number): void {
    if (!this.#waiting.some((each) => each.id === id && each.from === from)) this.add({ from, id });
  }

  /**
   * Advances one tick and returns the local reads that timed out after `ownTicks`. Follower
   * requests are silently dropped after `requestTicks`.
   */
  tick(ownTicks: number, requestTicks: number): readonly number[] {
    const isLate = ({ from, ticks }: Waiting) =>
      ticks >= (from === undefined ? ownTicks : requestTicks);
    for (const each of this.#waiting) each.ticks++;
    const late = this.#waiting.filter(isLate);
    this.#waiting = this.#waiting.filter((each) => !isLate(each));
    return late.filter(({ from }) => from === undefined).map(({ id }) => id);
  }

  /** Starts a round for all waiting reads. Call just before sending heartbeats. */
  startRound(commitIndex: Index): void {
    if (this.#waiting.length === 0) return;
    this.#token++;
    this.#rounds.push({ token: this.#token, index: commitIndex, readers: this.#waiting });
    this.#waiting = [];
  }

  /**
   * Removes and returns the reads of all heartbeat rounds up to `token`, the latest round that a
   * quorum has acknowledged.
   */
  confirm(token: number): readonly Confirmed[] {
    const confirmed: Confirmed[] = [];
    while (this.#rounds.length > 0 && this.#rounds[0]!.token <= token) {
      const round = this.#rounds.shift()!;
      for (const reader of round.readers) confirmed.push({ reader, index: round.index });
    }
    return confirmed;
  }

  /** Removes and returns all pending reads when the leader steps down. */
  takeAll(): readonly Reader[] {
    const readers = [...this.#rounds.flatMap((round) => round.readers), ...this.#waiting];
    this.#rounds = [];
    this.#waiting = [];
    return readers;
  }
}
