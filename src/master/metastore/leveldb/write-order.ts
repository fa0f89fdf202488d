/**
 * When a batch may be written to LevelDB.
 *
 * For as long as a reader is open, LevelDB's compactions keep all values of a key that came after it. Its version 1.20 may put
 * these into two tables, move the newer ones a level down, and answer with an older one from then on (google/leveldb 320). A
 * value leaves memory for a table when a later batch begins, no sooner. So a batch waits for the readers that are older than the
 * one before it: no table ever has what an open reader does not see, and compactions keep one value of each key.
 *
 * Invariants
 * 1. Writes, and what is done between them, come one after the other.
 * 2. A write begins when all readers have ended that began before the end of the write before it.
 */
export class WriteOrder {
  #last: Promise<unknown> = Promise.resolve();
  /** The ends of the readers that are open. */
  readonly #readers = new Set<Promise<void>>();
  /** That of those which were open when the last write ended. */
  #outdated: Promise<unknown> = Promise.resolve();

  /** A reader begins, which is not to wait for a write; the returned function says that it has ended. */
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

  /** Nothing is written while `work` is in flight. */
  between(work: () => Promise<void>): Promise<void> {
    const done = this.#last.then(work);
    this.#last = done.catch(() => undefined);
    return done;
  }
}
