/**
 * Shares a gateway between users (lib/fair-queue.ts), and limits the requests that each has open.
 * A request waits for its turn before it starts, and again for each chunk of a large body.
 *
 * The limit applies to the sum over a gateway's processes. The counts of the others are up to half
 * a second old, so a burst can reach the limit in each process.
 */
import type { IncomingMessage } from "node:http";
import { WeirError } from "../lib/errors.ts";
import { FairQueue, type Leave, transferCost } from "../lib/fair-queue.ts";

/** An HTTP request takes about twice the CPU time of a call to a master. */
const requestCost = 2;

/** The refusal of a user's request because of that user's other requests: 429, or `SlowDown`. */
export class TooManyRequests extends WeirError {
  constructor(count: number) {
    super(
      "Unavailable",
      `Cannot serve the request: this user has ${count} requests open. ` +
        "Hint: retry, or raise gateway.maxRequestsPerUser",
    );
  }
}

interface Admitted {
  readonly queue: FairQueue;
  readonly uid: number;
  /** Ends the turn in which the request started. Undefined once it has ended. */
  leave: Leave | undefined;
}

const admitted = new WeakMap<IncomingMessage, Admitted>();

export class Admission {
  refusals = 0;
  /** The latest known sum of `open` over the gateway's other processes. */
  openElsewhere: ReadonlyMap<number, number> = new Map();
  readonly #maxRequestsPerUser: number;
  /** Pauses are long, because parsing and authenticating a request happen outside its turn. */
  readonly #queue = new FairQueue({ pauseFactor: 4 });
  /** The number of waiting and running requests by uid, over all of a user's tokens and keys. */
  readonly #open = new Map<number, number>();

  constructor(maxRequestsPerUser: number) {
    this.#maxRequestsPerUser = maxRequestsPerUser;
  }

  get open(): ReadonlyMap<number, number> {
    return this.#open;
  }

  /**
   * Runs `work` when it is the turn of the authenticated user.
   * @throws TooManyRequests; WeirError `Cancelled` if the client left while the request waited
   */
  async run<T>(request: IncomingMessage, uid: number, work: () => Promise<T>): Promise<T> {
    const count = this.#open.get(uid) ?? 0;
    const total = count + (this.openElsewhere.get(uid) ?? 0);
    if (total >= this.#maxRequestsPerUser) {
      this.refusals++;
      throw new TooManyRequests(total);
    }
    this.#open.set(uid, count + 1);
    const own: Admitted = { queue: this.#queue, uid, leave: undefined };
    try {
      const entered = this.#queue.enter(uid, requestCost);
      own.leave = entered instanceof Promise ? await entered : entered;
      if (request.socket.destroyed) {
        throw new WeirError("Cancelled", "Cannot serve the request: the connection ended");
      }
      admitted.set(request, own);
      return await work();
    } finally {
      endFirstTurn(own);
      const left = this.#open.get(uid)! - 1;
      if (left === 0) this.#open.delete(uid);
      else this.#open.set(uid, left);
    }
  }
}

/** Waits until a request may transfer a chunk. Call the result when that is done. */
export function chunkTurn(request: IncomingMessage, bytes: number): Leave | Promise<Leave> {
  const own = admitted.get(request);
  if (own === undefined) return () => undefined;
  endFirstTurn(own);
  return own.queue.enter(own.uid, transferCost(bytes));
}

function endFirstTurn(own: Admitted): void {
  own.leave?.();
  own.leave = undefined;
}
