/** Lets the changes of one block file take turns, also before it exists. */
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";

export class Turns {
  /** The last queued change of each block file. */
  readonly #last = new Map<string, Promise<unknown>>();

  /** Runs `change` after the earlier changes of the same block file. */
  async run<T>(id: BlockFileId, change: () => Promise<T>): Promise<T> {
    const key = blockFileName(id);
    const running = (this.#last.get(key) ?? Promise.resolve()).then(change, change);
    this.#last.set(key, running);
    try {
      return await running;
    } finally {
      if (this.#last.get(key) === running) this.#last.delete(key);
    }
  }

  /** Waits for the changes that are queued now. */
  async settle(): Promise<void> {
    await Promise.allSettled(this.#last.values());
  }
}
