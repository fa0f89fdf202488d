/** How much the writers of a client may hold that is not committed: their memory is that of the whole mount. */

const totalBytes = 512 * 1024 * 1024;
/** A commit costs the masters an entry: one writer alone makes no more of them than that takes. */
const mostBytes = 64 * 1024 * 1024;
const leastBytes = 1024 * 1024;

export class WriteBudget {
  readonly #holders = new Set<object>();

  /** What each of them may hold now, in bytes, before it waits for a commit. */
  get shareBytes(): number {
    const even = totalBytes / Math.max(1, this.#holders.size);
    return Math.min(mostBytes, Math.max(leastBytes, even));
  }

  /** A writer has something that is not committed. */
  hold(writer: object): void {
    this.#holders.add(writer);
  }

  letGo(writer: object): void {
    this.#holders.delete(writer);
  }
}
