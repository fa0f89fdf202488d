/**
 * Decides when a worker grants credit to a writer, and how much. The window follows bandwidth and
 * delay. Both ends avoid the silly window syndrome (RFC 1122, 4.2.3.3 and 4.2.3.4), in which
 * messages are split by small grants, are granted back alone, and so get ever smaller.
 *
 * Invariant: a writer that has less than half of the announced window gets a grant once its chunks
 * are consumed. It may therefore wait for that much; see `SendWindow`.
 */
import { type CreditShare, smallestChunkBytes } from "./credit.ts";
import { PathEstimate } from "./path-estimate.ts";

const minWindowBytes = 4 * 1024 * 1024;
const maxWindowBytes = 16 * 1024 * 1024;
/** Credit is granted when the writer has used this fraction of the window. */
const grantStep = 1 / 4;

export interface Grant {
  readonly bytes: number;
  /** All the credit of the stream, including what is in flight. */
  readonly window: number;
}

export class WriteWindow {
  readonly #share: CreditShare;
  readonly #path = new PathEstimate();
  #announcedBytes = 0;
  #openedMs = 0;

  constructor(share: CreditShare) {
    this.#share = share;
  }

  /** Returns the first credit, which is also the first window. */
  open(): number {
    this.#openedMs = performance.now();
    return this.#fillTo(minWindowBytes).bytes;
  }

  /** Records that a chunk has been stored and forwarded. Returns a grant if one is due. */
  consumed(cost: number): Grant | undefined {
    const nowMs = performance.now();
    this.#path.noteRoundTrip(nowMs - this.#openedMs);
    this.#path.noteConsumed(cost, nowMs);
    this.#share.give(cost);
    if (this.#share.held > this.#announcedBytes * (1 - grantStep)) return undefined;
    const wanted = Math.max(minWindowBytes, this.#path.bytesAt(nowMs));
    return this.#fillTo(Math.min(maxWindowBytes, wanted));
  }

  /** Takes back the credit of an idle writer. Returns the announcement of its smaller window. */
  released(bytes: number): Grant {
    this.#share.give(bytes);
    return this.#fillTo(smallestChunkBytes);
  }

  #fillTo(windowBytes: number): Grant {
    const bytes = this.#share.take(windowBytes - this.#share.held);
    this.#announcedBytes = this.#share.held;
    return { bytes, window: this.#announcedBytes };
  }
}
