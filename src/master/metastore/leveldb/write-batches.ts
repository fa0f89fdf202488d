/**
 * LevelDB's write batches, used again and again.
 *
 * The binding frees the memory of a batch when V8 collects its object, and V8 does not know of that memory: a master that installed a
 * snapshot kept what it had written, and freed all of it in one turn. The public `write` closes a batch for good, so they are spoken to by
 * the methods that abstract-level defines for its implementations (its README, "Private API For Implementors").
 *
 * Invariant: a batch is given out empty, and to one at a time.
 */
import { WeirError } from "../../../lib/errors.ts";
import type { Ldb } from "../stored-rows.ts";

interface ChainedBatch {
  _put(key: Uint8Array, value: Uint8Array): void;
  _del(key: Uint8Array): void;
  _clear(): void;
  _write(options: { readonly sync: boolean }): Promise<void>;
}

/** Keys and values are copied as they are given. */
export interface WriteBatch {
  put(key: Uint8Array, value: Uint8Array): void;
  delete(key: Uint8Array): void;
  /** The last thing that is done with it; resolves when all is on disk. @throws WeirError `Unavailable` when LevelDB is closed */
  write(): Promise<void>;
}

export class WriteBatches {
  readonly #level: Ldb;
  /** Each keeps the memory of the most that it has held. */
  readonly #spare: ChainedBatch[] = [];

  constructor(level: Ldb) {
    this.#level = level;
  }

  take(): WriteBatch {
    const batch = this.#spare.pop() ?? (this.#level.batch() as unknown as ChainedBatch);
    return {
      put: (key, value) => batch._put(key, value),
      delete: (key) => batch._del(key),
      write: async () => {
        // The binding would write through a pointer that is gone.
        if (this.#level.status !== "open") {
          throw new WeirError("Unavailable", "Cannot write to the metadata store: it is closed");
        }
        await batch._write({ sync: true });
        batch._clear();
        this.#spare.push(batch);
      },
    };
  }
}
