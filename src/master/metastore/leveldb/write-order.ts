/**
 * Works around a stale-read bug in LevelDB 1.20 (google/leveldb 320) by making writes wait for
 * long-running readers.
 *
 * The bug: while a reader is open, compaction retains several versions of a key. LevelDB may split
 * them across two tables, move the newer one down a level and then return the older value.
 *
 * The workaround: a write's values stay in the memtable at least until the next write starts. That
 * next write first waits for all readers that could need the older values. By the time compaction
 * sees the new values, it therefore has only one version of each key to retain.
 *
 * Invariants
 * 1. Writes and `between` callbacks run serially.
 * 2. A write waits for all readers that started before the previous write finished.
 */
export class WriteOrder {
  #last: Promise<unknown> = Promise.resolve();
  /** One promise per open reader, resolved when the reader finishes. */
  readonly #readers = new Set<Promise<void>>();
  /** Resolves when the readers that were open at the end of the last write have finished. */
  #outdated: Promise<unknown> = Promise.resolve();

  /**
   * Registers a reader, and returns a function to call when it has finished. A reader must not wait
   * for a write, because that could deadlock.
   */
  read(): () => void {
    let end = (): void => undefined;
    const ended = new Promise<void>((resolve) => {
      end = resolve;
    });
    this.#readers.add(ended);
    return () => {
      this.#readers.delete(ended);
      end();
    };
  }

  write(write: () => Promise<void>): Promise<void> {
    return this.between(async () => {
      await this.#outdated;
      await write();
      this.#outdated = Promise.all(this.#readers);
    });
  }

  /** Runs `work` while no write is in progress. */
  between(work: () => Promise<void>): Promise<void> {
    const done = this.#last.then(work);
    this.#last = done.catch(() => undefined);
    return done;
  }
}
