/** Accounts for prefetched files until they are read, which bounds the cost of wrong guesses. */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";

/** A file that stays unread for this long may give its share of the budget to another. */
const keepMs = 60_000;

export class UnreadFiles<T extends { readonly size: number }> {
  readonly #clock: Pick<Clock, "monotonicMs">;
  /** Oldest first. */
  readonly #files = new Map<InodeId, { readonly file: T; readonly atMs: number }>();
  #bytes = 0;

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  /** Adds a file, unless that would exceed the budget. Newer files never displace recent ones. */
  add(inode: InodeId, file: T, budgetBytes: number): boolean {
    const atMs = this.#clock.monotonicMs();
    this.delete(inode);
    const fits = () => this.#bytes + weightOf(file) <= budgetBytes;
    for (const [other, known] of this.#files) {
      if (fits() || atMs - known.atMs < keepMs) break;
      this.delete(other);
    }
    if (!fits()) return false;
    this.#files.set(inode, { file, atMs });
    this.#bytes += weightOf(file);
    return true;
  }

  get(inode: InodeId): T | undefined {
    return this.#files.get(inode)?.file;
  }

  /** Returns whether the file was present. */
  delete(inode: InodeId): boolean {
    const file = this.get(inode);
    if (file !== undefined) this.#bytes -= weightOf(file);
    return this.#files.delete(inode);
  }
}

/** Counts at least a page for each file, which also bounds the number of files. */
function weightOf({ size }: { readonly size: number }): number {
  return Math.max(size, 4096);
}
