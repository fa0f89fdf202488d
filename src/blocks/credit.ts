/**
 * Credit: how many bytes a sender may have in flight. The receiver owns it, per connection, since the NATS server cuts a
 * connection that lets too much pile up; a sender only counts down what it was granted.
 *
 * Invariants
 * 1. The sum of what all shares of a pool hold never exceeds `totalBytes`.
 * 2. A share can always take what it lacks of `floorBytes`: every open stream makes progress, however many stall.
 * 3. A stream that waits for a pool elsewhere never waits for one that waits for it: of `streams`, at most a half are open
 *    with one more pool behind them, a quarter with two, and so on. What has none behind always has room of its own.
 */
import { WeirError } from "../lib/errors.ts";

/**
 * No sender waits for more credit than this before it sends a chunk: a stream on whose way less is left is given more. A
 * smaller chunk is not worth its message.
 */
export const smallestChunkBytes = 32 * 1024;

export interface CreditOptions {
  readonly totalBytes: number;
  readonly floorBytes: number;
  /** Streams that may be open at once; floors of all of them are part of the total. */
  readonly streams: number;
}

const defaults: CreditOptions = {
  totalBytes: 24 * 1024 * 1024,
  floorBytes: smallestChunkBytes,
  streams: 512,
};

interface Turn {
  readonly behind: number;
  readonly begin: () => void;
}

/** A receiver's credit, shared by the streams of one connection. */
export class CreditPool {
  readonly #options: CreditOptions;
  readonly #waiting: Turn[] = [];
  /** Open streams, by the number of pools behind them. */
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

  /** Bytes granted and not yet given back, of all streams together. */
  get heldBytes(): number {
    return this.#held;
  }

  /**
   * A share for one stream; waits in order of arrival while too many are open. `behind`: how many workers further down a
   * chain the stream will wait for, while it holds the share.
   * @throws WeirError `Busy` after `waitMs`, or the reason of the signal
   */
  async open(options: {
    waitMs: number;
    behind?: number | undefined;
    signal?: AbortSignal | undefined;
  }): Promise<CreditShare> {
    options.signal?.throwIfAborted();
    const behind = options.behind ?? 0;
    // Whoever waits cannot begin yet, so nobody is overtaken who could.
    if (this.#hasSpace(behind)) this.#count(behind, 1);
    else await this.#turn(behind, options);
    let held = 0;
    let shared = 0;
    let closed = false;
    const { floorBytes } = this.#options;
    return {
      get held() {
        return held;
      },
      take: (wanted) => {
        if (closed || wanted <= 0) return 0;
        const floor = Math.min(wanted, Math.max(0, floorBytes - (held - shared)));
        const fair = Math.floor(this.#sharedTotal / this.#openFrom(0)) - shared;
        const more = Math.max(0, Math.min(wanted - floor, fair, this.#sharedFree));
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

  /** Open streams with at least so many pools behind them. */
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
    for (const turn of [...this.#waiting]) {
      if (this.#openFrom(0) >= this.#options.streams) return;
      if (!this.#hasSpace(turn.behind)) continue;
      this.#waiting.splice(this.#waiting.indexOf(turn), 1);
      this.#count(turn.behind, 1);
      turn.begin();
    }
  }

  #turn(
    behind: number,
    options: { waitMs: number; signal?: AbortSignal | undefined },
  ): Promise<void> {
    return new Promise((resolve, reject) => {
      const stop = (): void => {
        clearTimeout(timer);
        options.signal?.removeEventListener("abort", onAbort);
      };
      const leave = (error: Error): void => {
        const at = this.#waiting.indexOf(turn);
        if (at >= 0) this.#waiting.splice(at, 1);
        stop();
        reject(error);
      };
      const turn = {
        behind,
        begin: (): void => {
          stop();
          resolve();
        },
      };
      const onAbort = (): void => {
        leave(options.signal?.reason as Error);
      };
      const timer = setTimeout(() => {
        leave(
          new WeirError(
            "Busy",
            `Cannot open a block stream: ${this.#openFrom(0)} are open and none ended in ${options.waitMs} ms`,
          ),
        );
      }, options.waitMs);
      options.signal?.addEventListener("abort", onAbort, { once: true });
      this.#waiting.push(turn);
    });
  }
}

/** One stream's part of a pool. */
export interface CreditShare {
  /** Bytes taken and not given back. */
  readonly held: number;
  /** Takes up to `wanted` bytes; what it returns may be granted to the sender. */
  take(wanted: number): number;
  /** Bytes that were received and consumed. */
  give(bytes: number): void;
  close(): void;
}

/** A sender's side: what it was granted and has not sent yet. */
export class SendWindow {
  #available: number;
  #wake: (() => void) | undefined;
  #error: Error | undefined;

  constructor(credit: number) {
    this.#available = credit;
  }

  get available(): number {
    return this.#available;
  }

  grant(bytes: number): void {
    this.#available += bytes;
    this.#wake?.();
  }

  /** Ends all waiting, now and later. */
  abort(error: Error): void {
    this.#error ??= error;
    this.#wake?.();
  }

  /** Waits until there are `min` bytes of credit. One caller at a time, this or `take`. */
  async has(min: number): Promise<void> {
    await this.take(min, 0);
  }

  /** Waits for at least `min` bytes of credit and takes up to `max`. One caller at a time. */
  async take(min: number, max: number): Promise<number> {
    while (this.#error === undefined && this.#available < min) {
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    if (this.#error !== undefined) throw this.#error;
    const taken = Math.min(this.#available, max);
    this.#available -= taken;
    return taken;
  }
}
