/**
 * Buffers that a worker's main thread shares with its data threads. They are kept for reuse, because
 * shared memory is freed only after every thread that has seen it has collected its garbage.
 */
import { untilFree } from "../../lib/os/guarded-file.ts";

export const sharedBufferBytes = 4 * 1024 * 1024;

/** The most recently used one is last. Pages that were never touched take no memory. */
const spares: Buffer[] = [];

/** Lends a limited number of buffers at once, in the order of the calls. */
export class SharedBuffers {
  readonly #waiting: (() => void)[] = [];
  #free: number;

  constructor(count: number) {
    this.#free = count;
  }

  get isExhausted(): boolean {
    return this.#free === 0;
  }

  /** Calls `use` with an uninitialized buffer, which no thread may access once `use` has ended. */
  async lend<T>(use: (buffer: Buffer) => Promise<T>): Promise<T> {
    if (this.#free > 0) this.#free--;
    else await new Promise<void>((resolve) => this.#waiting.push(resolve));
    const buffer = spares.pop() ?? Buffer.from(new SharedArrayBuffer(sharedBufferBytes));
    try {
      return await use(buffer);
    } finally {
      // A call on a hung disk may still access the buffer.
      if (untilFree(buffer) === undefined) spares.push(buffer);
      const next = this.#waiting.shift();
      if (next === undefined) this.#free++;
      else next();
    }
  }
}
