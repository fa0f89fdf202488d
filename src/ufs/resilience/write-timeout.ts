/** The timeout of a guarded write (guarded.ts), which restarts with each chunk. */
import type { Clock } from "../../lib/clock.ts";

/**
 * A timeout for a UFS write. It does not run while the write waits for input data or buffer memory.
 */
export class WriteTimeout {
  readonly #clock: Clock;
  readonly #limitMs: number;
  readonly #onLate: () => void;
  /** Cancels the timeout, if it is running. */
  #timer: (() => void) | undefined;
  #ended = false;
  sourceFailed = false;

  constructor(clock: Clock, limitMs: number, onLate: () => void) {
    this.#clock = clock;
    this.#limitMs = limitMs;
    this.#onLate = onLate;
    this.#start();
  }

  /**
   * Wraps the stream of data to write, so that the timeout runs only while the UFS processes a
   * chunk.
   */
  async *over(
    source: AsyncIterable<Uint8Array>,
    onChunk?: (bytes: number) => void,
  ): AsyncIterable<Uint8Array> {
    this.#cancel();
    const chunks = source[Symbol.asyncIterator]();
    try {
      for (;;) {
        const next = await chunks.next().catch((thrown: unknown) => {
          this.sourceFailed = true;
          throw thrown;
        });
        if (next.done === true) return;
        this.#start();
        onChunk?.(next.value.length);
        yield next.value;
        this.#cancel();
      }
    } finally {
      this.#start();
      await chunks.return?.();
    }
  }

  async untimed<T>(waiting: Promise<T>): Promise<T> {
    this.#cancel();
    try {
      return await waiting;
    } finally {
      this.#start();
    }
  }

  /** Restarts the timeout, unless it is stopped. */
  extend(): void {
    if (this.#timer !== undefined) this.#start();
  }

  end(): void {
    this.#cancel();
    this.#ended = true;
  }

  #start(): void {
    this.#cancel();
    if (!this.#ended) this.#timer = this.#clock.after(this.#limitMs, this.#onLate);
  }

  #cancel(): void {
    this.#timer?.();
    this.#timer = undefined;
  }
}
