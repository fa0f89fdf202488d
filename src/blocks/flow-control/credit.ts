/**
 * Credit-based flow control. The NATS server disconnects slow consumers, so a sender may send only
 * as many bytes as the receiver has granted. The streams of a connection share one pool of credit.
 *
 * Invariants
 * 1. All streams together never hold more than `totalBytes` of credit.
 * 2. Each stream can always get `floorBytes`, so stalled streams cannot starve others.
 * 3. Workers that forward writes to each other cannot deadlock on the stream limit. Streams that
 *    forward to another worker may use only half of the limit, those with two workers downstream a
 *    quarter, and so on. The rest stays available for streams nearer the end of a chain.
 */
import { systemClock } from "../../lib/clock.ts";
import { removeItem } from "../../lib/collections/lists.ts";
import { Overloaded } from "../../lib/fair-queue.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import { durationText } from "../../lib/units.ts";

/**
 * A sender may pause until it has this much credit, so a receiver must grant more to any stream
 * that has less.
 */
export const smallestChunkBytes = 32 * 1024;

/**
 * Returns how much flow control credit a chunk of `length` bytes costs. Tiny chunks are charged 1
 * KiB, so that a sender cannot queue a huge number of them.
 */
export function chunkCost(length: number): number {
  return Math.max(length, 1024);
}

export interface CreditOptions {
  readonly totalBytes: number;
  readonly floorBytes: number;
  /** Maximum number of open streams. `floorBytes` of the total is reserved for each. */
  readonly streams: number;
}

const defaults: CreditOptions = {
  // Well below the 64 MiB that nats-server buffers for a connection (`max_pending`).
  totalBytes: 40 * 1024 * 1024,
  floorBytes: smallestChunkBytes,
  streams: 512,
};

interface Waiter {
  readonly behind: number;
  readonly begin: () => void;
}

/** A receiver's credit, shared by the streams of one connection. */
export class CreditPool {
  readonly #options: CreditOptions;
  readonly #waiting: Waiter[] = [];
  /** Counts of open streams, indexed by their number of downstream workers. */
  readonly #open: number[] = [];
  #sharedFree: number;
  #held = 0;

  constructor(options: Partial<CreditOptions> = {}) {
    this.#options = { ...defaults, ...options };
    this.#sharedFree = this.#sharedTotal;
  }

  get #sharedTotal(): number {
    return this.#options.totalBytes - this.#options.streams * this.#options.floorBytes;
  }

  /** Total flow control credit that all streams currently hold, in bytes. */
  get heldBytes(): number {
    return this.#held;
  }

  /**
   * Opens a stream's credit account. Waits in FIFO order while too many streams are open. `behind`
   * is the number of further workers to which the stream's data is forwarded.
   * @throws WeirError `Busy` after `waitMs`; the abort reason if cancelled
   */
  async open(options: {
    waitMs: number;
    behind?: number | undefined;
    signal?: AbortSignal | undefined;
  }): Promise<CreditShare> {
    options.signal?.throwIfAborted();
    const behind = options.behind ?? 0;
    // If the limits allow this stream, open it without queueing. This is fair: any queued stream
    // has a longer replication chain and is blocked by the stricter limit for such chains.
    if (this.#hasSpace(behind)) this.#count(behind, 1);
    else await this.#waitForSlot(behind, options);
    let held = 0;
    let shared = 0;
    let closed = false;
    const { floorBytes } = this.#options;
    return {
      get held() {
        return held;
      },
      take: (requested, mode) => {
        if (closed || requested <= 0) return 0;
        const floor = Math.min(requested, Math.max(0, floorBytes - (held - shared)));
        const sharers = mode === "unfair" ? 1 : this.#openFrom(0);
        const fair = Math.floor(this.#sharedTotal / sharers) - shared;
        const more = Math.max(0, Math.min(requested - floor, fair, this.#sharedFree));
        this.#sharedFree -= more;
        shared += more;
        held += floor + more;
        this.#held += floor + more;
        return floor + more;
      },
      give: (bytes) => {
        if (closed) return;
        const back = Math.min(bytes, shared);
        this.#sharedFree += back;
        shared -= back;
        held -= bytes;
        this.#held -= bytes;
      },
      close: () => {
        if (closed) return;
        closed = true;
        this.#sharedFree += shared;
        this.#held -= held;
        this.#count(behind, -1);
        this.#beginWaiting();
      },
    };
  }

  #count(behind: number, change: 1 | -1): void {
    this.#open[behind] = (this.#open[behind] ?? 0) + change;
  }

  /** Counts the open streams with at least `behind` downstream workers. */
  #openFrom(behind: number): number {
    let count = 0;
    for (let at = behind; at < this.#open.length; at++) count += this.#open[at] ?? 0;
    return count;
  }

  #hasSpace(behind: number): boolean {
    for (let at = 0; at <= behind; at++) {
      if (this.#openFrom(at) >= Math.max(1, this.#options.streams >> at)) return false;
    }
    return true;
  }

  #beginWaiting(): void {
    for (const waiter of [...this.#waiting]) {
      if (this.#openFrom(0) >= this.#options.streams) return;
      if (!this.#hasSpace(waiter.behind)) continue;

      this.#count(waiter.behind, 1);
      waiter.begin();
    }
  }

  #waitForSlot(
    behind: number,
    { waitMs, signal }: { waitMs: number; signal?: AbortSignal | undefined },
  ): Promise<void> {
    return scopedWait(({ resolve, reject, onEnd, onAbort }) => {
      const waiter = { behind, begin: resolve };
      this.#waiting.push(waiter);
      onEnd(() => removeItem(this.#waiting, waiter));
      onAbort(signal, () => reject(signal?.reason as Error));
      const giveUp = (): void => {
        const reason = `too many are open (${this.#openFrom(0)}); gave up after waiting ${durationText(waitMs)}`;
        reject(new Overloaded(`Cannot open a block stream: ${reason}`));
      };
      onEnd(systemClock.after(waitMs, giveUp));
    });
  }
}

/** The flow control credit that one stream holds from a `CreditPool`. */
export interface CreditShare {
  /** Bytes of credit that the stream has taken from the pool and not yet returned. */
  readonly held: number;
  /**
   * Takes up to `requested` bytes and returns the amount that may be granted to the sender. That is
   * at most an even share of the pool, unless the mode is `unfair`.
   */
  take(requested: number, mode?: "unfair"): number;
  /** Gives credit back to the pool, for bytes that were received and consumed. */
  give(bytes: number): void;
  close(): void;
}

/** Tracks how many more bytes the receiver has allowed a sender to send. */
export class SendWindow {
  #available: number;
  #windowBytes = Number.POSITIVE_INFINITY;
  #wake: (() => void) | undefined;
  #error: Error | undefined;

  constructor(credit: number) {
    this.#available = credit;
  }

  get available(): number {
    return this.#available;
  }

  /** If the receiver announces its `windowBytes`, no call waits for more than half of them. */
  grant(bytes: number, windowBytes = this.#windowBytes): void {
    this.#windowBytes = windowBytes;
    this.#available += bytes;
    this.#wake?.();
  }

  /** Gives up the credit beyond a stream's guaranteed minimum, and returns its amount. */
  release(): number {
    const bytes = Math.max(0, this.#available - smallestChunkBytes);
    this.#available -= bytes;
    return bytes;
  }

  /** Fails current and future waits. */
  abort(error: Error): void {
    this.#error ??= error;
    this.#wake?.();
  }

  /** Waits for `min` bytes of credit. Must not run concurrently with itself or `take`. */
  async has(min: number): Promise<void> {
    await this.take(min, 0);
  }

  /** Waits for at least `min` bytes of credit and takes up to `max`. One caller at a time. */
  async take(min: number, max: number): Promise<number> {
    while (this.#error === undefined && this.#available < Math.min(min, this.#windowBytes / 2)) {
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    if (this.#error !== undefined) throw this.#error;
    const taken = Math.min(this.#available, max);
    this.#available -= taken;
    return taken;
  }
}
