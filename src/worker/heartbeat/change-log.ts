/**
 * Which block files changed since when, for the reports to the masters: each master is told what it has not
 * acknowledged yet, in the order of the changes.
 *
 * Invariant: a block file has one entry at most, that of its last change.
 */
import type { BlockFileId } from "../../blocks/types.ts";

export interface Change {
  readonly sequence: number;
  readonly blockFile: BlockFileId;
  readonly removed: boolean;
}

/** Removals that are remembered for masters which are away; those that miss more get a full report. */
const maxRemovals = 100_000;

export class ChangeLog {
  /** In ascending order of `sequence`: a change moves its entry to the end. */
  readonly #changes = new Map<string, Change>();
  /** Those that are removals, in the same order. */
  readonly #removals = new Map<string, Change>();
  #sequence = 0;
  #forgottenUpTo = 0;

  /** The last change so far; 0 before the first. */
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
    // Many at once: to find the first one takes a while where many before it are gone.
    for (const [oldest, { sequence }] of this.#removals) {
      if (this.#removals.size <= 0.9 * maxRemovals) return;
      this.#forgottenUpTo = sequence;
      this.#forget(oldest);
    }
  }

  /** Removals up to this change are forgotten; 0 while none is. */
  get forgottenUpTo(): number {
    return this.#forgottenUpTo;
  }

  /** In the order of `sequence`; changes that come while somebody goes through them are there as well. */
  values(): Iterator<Change> {
    return this.#changes.values();
  }

  #forget(key: string): void {
    this.#removals.delete(key);
    this.#changes.delete(key);
  }
}

/** A part of the log, as it was given to who asked for what comes after `from`. */
interface Page {
  readonly from: number | undefined;
  readonly found: readonly Change[];
  /** The last change that was looked at, and those behind it. */
  readonly end: number;
  readonly rest: Iterator<Change>;
}

/**
 * What one master is told of the changes, page by page. Neither the next page nor the same one again, whose answer was lost, takes a
 * walk from the start of the log.
 */
export class ChangeReader {
  readonly #log: ChangeLog;
  #last: Page | undefined;

  constructor(log: ChangeLog) {
    this.#log = log;
  }

  /**
   * Up to `limit` changes after `sequence`, oldest first; `undefined` when removals since then are forgotten. Those up to
   * `begunAt` are left out, and may be forgotten: the master began with nothing there.
   */
  since(sequence: number, limit: number, begunAt = 0): readonly Change[] | undefined {
    if (Math.max(sequence, begunAt) < this.#log.forgottenUpTo) return undefined;
    if (sequence === this.#log.sequence) return [];
    return this.#select(
      this.#pageAfter(sequence),
      limit,
      (change) => change.sequence > sequence && (!change.removed || change.sequence > begunAt),
    );
  }

  /** The first `limit` for a master that knows nothing: it needs no removals. */
  first(limit: number): readonly Change[] {
    return this.#select(this.#start(undefined), limit, ({ removed }) => !removed);
  }

  #start(from: number | undefined): Page {
    return { from, found: [], end: 0, rest: this.#log.values() };
  }

  /** Where to go on for the changes after one. What was found before may have changed again since: it is there twice then. */
  #pageAfter(sequence: number): Page {
    const last = this.#last;
    if (last?.from === sequence) return last;
    if (last?.end === sequence) return { ...last, from: sequence, found: [] };
    return this.#start(sequence);
  }

  #select(page: Page, limit: number, isWanted: (change: Change) => boolean): readonly Change[] {
    const found = [...page.found];
    this.#last = undefined;
    const last = this.#log.sequence;
    let { end } = page;
    // Not beyond the last one: an iterator that ended would not see what comes after it.
    while (found.length < limit && end < last) {
      const next = page.rest.next();
      if (next.done === true) return found;
      end = next.value.sequence;
      if (isWanted(next.value)) found.push(next.value);
    }
    this.#last = { ...page, found, end };
    return found;
  }
}
