/**
 * Linearizable follower reads (Raft dissertation, section 6.4). A follower requests a read index
 * from the leader and serves the read after applying that index. One request covers many reads.
 *
 * Invariants
 * 1. Reads are added to a request only before it is first sent, so the returned index covers every
 *    write that completed before those reads began.
 * 2. Request numbers start at a random value, so a reply from before a restart matches nothing.
 * 3. A read completes or fails within an election timeout. Until then its request is retried.
 */
import type { Random } from "../../lib/clock.ts";
import type { NodeId } from "../types.ts";

/** Maximum requests in flight. Further reads are batched into the next request. */
const maxOutstanding = 4;

interface Request {
  readonly request: number;
  readonly ids: number[];
  /** Ticks since the request's first read arrived. */
  ticks: number;
  /** Whether the request has been sent, after which no read may join it. */
  isClosed: boolean;
  /** The leader that the request was sent to. Undefined if it needs sending. */
  sentTo: NodeId | undefined;
}

export class ForwardedReads {
  readonly #random: Random;
  #requests: Request[] = [];
  #lastRequest = 0;

  constructor(random: Random) {
    this.#random = random;
  }

  add(id: number): void {
    const last = this.#requests.at(-1);
    if (last !== undefined && !last.isClosed) last.ids.push(id);
    else {
      const request = this.#nextRequest();
      this.#requests.push({ request, ids: [id], ticks: 0, isClosed: false, sentTo: undefined });
    }
  }

  /** Returns the numbers of the requests to send to this leader now. */
  takeRequests(leader: NodeId): readonly number[] {
    const numbers: number[] = [];
    for (const [index, each] of this.#requests.entries()) {
      if (index === maxOutstanding) break;
      if (each.sentTo === leader) continue;
      each.sentTo = leader;
      each.isClosed = true;
      numbers.push(each.request);
    }
    return numbers;
  }

  /** Completes a request and returns its read ids. Returns none for an unknown request. */
  takeAnswered(request: number): readonly number[] {
    const index = this.#requests.findIndex((each) => each.request === request && each.isClosed);
    return index < 0 ? [] : this.#requests.splice(index, 1)[0]!.ids;
  }

  /** Advances one tick and returns the reads that timed out. */
  tick(retryTicks: number, timeoutTicks: number): readonly number[] {
    if (this.#requests.length === 0) return [];
    for (const each of this.#requests) {
      each.ticks++;
      if (each.ticks % retryTicks === 0) each.sentTo = undefined;
    }
    const late = this.#requests.filter(({ ticks }) => ticks >= timeoutTicks);
    this.#requests = this.#requests.filter(({ ticks }) => ticks < timeoutTicks);
    return late.flatMap(({ ids }) => ids);
  }

  /** Removes and returns all pending reads. */
  takeAll(): readonly number[] {
    const ids = this.#requests.flatMap((each) => each.ids);
    this.#requests = [];
    return ids;
  }

  #nextRequest(): number {
    if (this.#lastRequest === 0) {
      // Start below 2^51, so that incrementing stays within safe integers.
      this.#lastRequest = this.#random.below(2 ** 20) * 2 ** 31 + this.#random.below(2 ** 31);
    }
    return ++this.#lastRequest;
  }
}
