/**
 * An ordered log of block file changes, from which each master gets incremental reports.
 *
 * Invariant: a block file has at most one entry, for its latest change.
 */
import type { BlockFileId } from "../../blocks/types.ts";

export interface Change {
  readonly sequence: number;
  readonly blockFile: BlockFileId;
  readonly removed: boolean;
}

/**
 * Maximum number of block file removals to remember. A master that falls further behind than this
 * gets a full block report instead of an incremental one.
 */
const maxRemovals = 100_000;

export class ChangeLog {
  /** In ascending order of `sequence`: a change moves its entry to the end. */
  readonly #changes = new Map<string, Change>();
  /** The removals among `#changes`, in the same order. */
  readonly #removals = new Map<string, Change>();
  #sequence = 0;
  #trimmedUpTo = 0;

  /** Sequence number of the latest change, or 0. */
  get sequence(): number {
    return this.#sequence;
  }

  note(key: string, blockFile: BlockFileId, removed: boolean): void {
    const change = { sequence: ++this.#sequence, blockFile, removed };
    this.#forget(key);
    this.#changes.set(key, change);
    if (!removed) return;
    this.#removals.set(key, change);
    if (this.#removals.size <= maxRemovals) return;
    // Trim in batches: finding a Map's first entry is slow after many deletions.
    for (const [oldest, { sequence }] of this.#removals) {
      if (this.#removals.size <= 0.9 * maxRemovals) return;
      this.#trimmedUpTo = sequence;
      this.#forget(oldest);
    }
  }

  /** Sequence number of the newest removal that was discarded to limit the log's size, or 0. */
  get trimmedUpTo(): number {
    return this.#trimmedUpTo;
  }

  /** Iterates in sequence order, including changes added during the iteration. */
  values(): Iterator<Change> {
    return this.#changes.values();
  }

  #forget(key: string): void {
    this.#removals.delete(key);
    this.#changes.delete(key);
  }
}

/** A page of the changes after sequence number `from`. */
interface Page {
  readonly from: number | undefined;
  readonly found: readonly Change[];
  /** Sequence number of the last change scanned; `rest` continues after it. */
  readonly end: number;
  readonly rest: Iterator<Change>;
}

/**
 * One master's position in the change log. It can return the next page of changes, or the last page
 * again for a retry, without scanning the log from the start.
 */
export class ChangeReader {
  readonly #log: ChangeLog;
  #last: Page | undefined;

  constructor(log: ChangeLog) {
    this.#log = log;
  }

  /**
   * Returns up to `limit` changes after `sequence`, or undefined if the log no longer has them all.
   * `begunAt` is the sequence number at which the master's last full report began. Removals from
   * before `begunAt` are skipped, because that report never listed those block files.
   */
  since(sequence: number, limit: number, begunAt = 0): readonly Change[] | undefined {
    if (Math.max(sequence, begunAt) < this.#log.trimmedUpTo) return undefined;
    if (sequence === this.#log.sequence) return [];
    return this.#select(
      this.#pageAfter(sequence),
      limit,
      (change) => change.sequence > sequence && (!change.removed || change.sequence > begunAt),
    );
  }

  /** Returns the first page of a full report, which omits removals. */
  first(limit: number): readonly Change[] {
    return this.#select(this.#start(undefined), limit, ({ removed }) => !removed);
  }

  #start(from: number | undefined): Page {
    return { from, found: [], end: 0, rest: this.#log.values() };
  }

  /**
   * Returns the position from which to read the changes after `sequence`, reusing the last page if
   * possible. A reused page can list a block file twice if it has changed again.
   */
  #pageAfter(sequence: number): Page {
    const last = this.#last;
    if (last?.from === sequence) return last;
    if (last?.end === sequence) return { ...last, from: sequence, found: [] };
    return this.#start(sequence);
  }

  #select(page: Page, limit: number, matches: (change: Change) => boolean): readonly Change[] {
    const found = [...page.found];
    this.#last = undefined;
    const last = this.#log.sequence;
    let { end } = page;
    // Stop at the last entry without exhausting the iterator. It is reused for the next page, and
    // an exhausted Map iterator never yields entries that are added later.
    while (found.length < limit && end < last) {
      const next = page.rest.next();
      if (next.done === true) return found;
      end = next.value.sequence;
      if (matches(next.value)) found.push(next.value);
    }
    this.#last = { ...page, found, end };
    return found;
  }
}
