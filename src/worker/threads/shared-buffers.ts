/** Limits the buffers that a worker's main thread shares with its data threads. */
import { recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";

export const sharedBufferBytes = 4 * 1024 * 1024;

/** Lends a limited number of buffers at once, in the order of the calls. */
export class SharedBuffers {
  readonly #waiting: (() => void)[] = [];
  #free: number;

  constructor(count: number) {
    this.#free = count;
  }

  /** Calls `use` with an uninitialized buffer, which no thread may access once `use` has ended. */
  async lend<T>(use: (buffer: Buffer) => Promise<T>): Promise<T> {
    if (this.#free > 0) this.#free--;
    else await new Promise<void>((resolve) => this.#waiting.push(resolve));
    const buffer = sharedBuffer(sharedBufferBytes);
    try {
      return await use(buffer);
    } finally {
      recycle(buffer);
      const next = this.#waiting.shift();
      if (next === undefined) this.#free++;
      else next();
    }
  }
}
