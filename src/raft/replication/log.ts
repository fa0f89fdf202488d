/**
 * The in-memory Raft log. It starts after the last compacted entry, called the base. Recent entries
 * are plain objects; older ones are packed into shared buffers to save memory.
 *
 * Invariants
 * 1. The packed entries, followed by the recent ones, have consecutive indexes. The first buffer
 *    may still contain entries that were compacted.
 * 2. Terms never decrease.
 * 3. The base's term is kept, for Raft's consistency check on an append that directly follows it.
 */
import { assert } from "../../lib/assert.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { PackedEntries } from "./packed-entries.ts";
import type { Entry, Index, Term } from "../types.ts";

/**
 * Maximum number of old entries that are packed into one buffer. At least this many of the newest
 * entries stay plain objects, since they will soon be sent and applied.
 */
const packEntries = 256;
/**
 * Target size of a buffer of packed entries. It is small because filling it blocks the event loop.
 */
const packBytes = 1024 * 1024;

export class Log {
  #packs: PackedEntries[] = [];
  #recent: Entry[] = [];
  #baseIndex: Index;
  #baseTerm: Term;

  constructor(base: { index: Index; term: Term }, entries: readonly Entry[]) {
    this.#baseIndex = base.index;
    this.#baseTerm = base.term;
    for (const entry of entries) this.append(entry);
  }

  /** The index before the first retained entry. Only its term is known. */
  get baseIndex(): Index {
    return this.#baseIndex;
  }
  get lastIndex(): Index {
    return (this.#packedTo + this.#recent.length) as Index;
  }
  get lastTerm(): Term {
    return this.termAt(this.lastIndex)!;
  }

  /** Returns the term at `index`, or undefined before `baseIndex` or after the last entry. */
  termAt(index: number): Term | undefined {
    if (index <= this.#baseIndex) return index === this.#baseIndex ? this.#baseTerm : undefined;
    const position = index - this.#packedTo - 1;
    return position >= 0 ? this.#recent[position]?.term : this.#packOf(index).termAt(index);
  }

  /** Returns whether a log ending at (index, term) is at least as up to date (section 5.4.1). */
  isUpToDate(index: number, term: number): boolean {
    return term > this.lastTerm || (term === this.lastTerm && index >= this.lastIndex);
  }

  append(entry: Entry): void {
    assert(entry.index === this.lastIndex + 1, "an append leaves a gap");
    assert(entry.term >= this.lastTerm, "an append lowers the term");
    this.#recent.push(entry);
    if (this.#recent.length >= 2 * packEntries) this.#pack();
  }

  /** Drops the entries at and after `index`. */
  truncateFrom(index: number): void {
    assert(index > this.#baseIndex, "a truncation reaches into compacted entries");
    if (index > this.#packedTo) {
      this.#recent.splice(index - this.#packedTo - 1);
      return;
    }
    const cut = this.#packOf(index);
    this.#recent = this.slice(Math.max(cut.firstIndex, this.#baseIndex + 1), index);
    this.#packs.length = this.#packs.indexOf(cut);
  }

  /**
   * Returns entries [from, to), limited to `maxBytes` but at least one. `from` must not be
   * compacted.
   */
  slice(from: number, to: number, maxBytes = Number.POSITIVE_INFINITY): Entry[] {
    assert(from > this.#baseIndex, "a slice reaches into compacted entries");
    const packedTo = this.#packedTo;
    const end = Math.min(to, this.lastIndex + 1);
    const entries: Entry[] = [];
    let bytes = 0;
    for (let index = from; index < end; index++) {
      const entry =
        index > packedTo ? this.#recent[index - packedTo - 1]! : this.#packOf(index).at(index);
      bytes += entry.payload.length;
      if (bytes > maxBytes && index > from) break;
      entries.push(entry);
    }
    return entries;
  }

  /** Returns entries [from, to), unpacked lazily and unaffected by later changes to the log. */
  lazySlice(from: number, to: number): Iterable<Entry> {
    assert(from > this.#baseIndex, "a slice reaches into compacted entries");
    const packs = this.#packs.filter((pack) => pack.lastIndex >= from && pack.firstIndex < to);
    const recent = this.slice(Math.max(from, this.#packedTo + 1), to);
    return (function* () {
      for (const pack of packs) {
        const end = Math.min(to, pack.lastIndex + 1);
        for (let at = Math.max(from, pack.firstIndex); at < end; at++) yield pack.at(at);
      }
      yield* recent;
    })();
  }

  /**
   * Finds the last entry at or before `index` whose term is at most `term`. After a rejected
   * append, this locates where the leader's and the follower's logs may agree.
   */
  lastAtOrBelow(index: number, term: number): { index: Index; term: Term } {
    let at = Math.min(index, this.lastIndex);
    while (at > this.#baseIndex && this.termAt(at)! > term) at--;
    const found = this.termAt(at);
    // The index has been compacted away, so return the compaction point. A follower that is further
    // behind needs a snapshot.
    return found === undefined
      ? { index: this.#baseIndex, term: this.#baseTerm }
      : { index: at as Index, term: found };
  }

  /** Discards the entries up to and including `index`, keeping only that entry's term. */
  compact(index: Index): void {
    if (index <= this.#baseIndex) return;
    const term = this.termAt(index);
    assert(term !== undefined, "a compaction goes past the end of the log");
    this.#recent.splice(0, Math.max(0, index - this.#packedTo));
    this.#packs = this.#packs.filter(({ lastIndex }) => lastIndex > index);
    this.#baseIndex = index;
    this.#baseTerm = term;
  }

  /** Drops all entries and restarts after a snapshot. */
  reset(index: Index, term: Term): void {
    this.#packs = [];
    this.#recent = [];
    this.#baseIndex = index;
    this.#baseTerm = term;
  }

  /**
   * The index of the last entry stored in a packed buffer, or the compaction point if there is
   * none.
   */
  get #packedTo(): number {
    return this.#packs.at(-1)?.lastIndex ?? this.#baseIndex;
  }

  #pack(): void {
    let count = 0;
    for (let bytes = 0; count < packEntries && bytes < packBytes; count++) {
      bytes += this.#recent[count]!.payload.length;
    }
    this.#packs.push(new PackedEntries(this.#recent.splice(0, count)));
  }

  /**
   * Returns the buffer that holds entry `index`. The entry must be packed and not yet compacted.
   */
  #packOf(index: number): PackedEntries {
    const packs = this.#packs;
    return packs[bisect(packs.length - 1, (at) => packs[at]!.lastIndex < index)]!;
  }
}
