/**
 * A pool of reusable LevelDB write batches.
 *
 * The binding frees a batch's native memory only at garbage collection, and V8 cannot see that
 * memory, so unused batches pile up. The public `write` closes a batch permanently, so this pool
 * uses abstract-level's "Private API For Implementors" (see its README).
 *
 * Invariant: a batch is handed out empty and has one user at a time.
 */
import { WeirError } from "../../../lib/errors.ts";
import type { Ldb } from "../stored-rows.ts";

interface ChainedBatch {
  _put(key: Uint8Array, value: Uint8Array): void;
  _del(key: Uint8Array): void;
  _clear(): void;
  _write(options: { readonly sync: boolean }): Promise<void>;
}

/** Keys and values are copied immediately, so callers may reuse their buffers. */
export interface WriteBatch {
  put(key: Uint8Array, value: Uint8Array): void;
  delete(key: Uint8Array): void;
  /** Durably writes and releases the batch. @throws WeirError `Unavailable` if LevelDB is closed */
  write(): Promise<void>;
}

export class WriteBatches {
  readonly #level: Ldb;
  /** Idle batches. Each retains its peak memory allocation. */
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
        // Check that the database is open. The private `_write` does not, and would use freed
        // native memory.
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
