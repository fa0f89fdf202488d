/**
 * The log in memory: the entries behind the base, without gaps. The latest are as they came, all others packed.
 *
 * Invariants
 * 1. The packs and then the recent entries follow each other. The first pack may begin at or before the base, and ends behind it.
 * 2. Terms never fall from one entry to the next.
 * 3. The term of the base is known, so that an append right behind it can be checked.
 */
import assert from "node:assert/strict";
import { PackedEntries } from "./packed-entries.ts";
import type { Entry, Index, Term } from "./types.ts";

/** Most entries of a pack; as many behind it are not packed yet, since they are about to be sent and applied. */
const packEntries = 256;
/** With so many bytes a pack takes no further entry: it is copied in one turn. */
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

  /** The entry before the first kept one; its term is known, the entry is not. */
  get baseIndex(): Index {
    return this.#baseIndex;
  }
  get lastIndex(): Index {
    return (this.#packedTo + this.#recent.length) as Index;
  }
  get lastTerm(): Term {
    return this.termAt(this.lastIndex)!;
  }

  /** Term of the entry at `index`; undefined before the base and behind the last entry. */
  termAt(index: number): Term | undefined {
    if (index <= this.#baseIndex) return index === this.#baseIndex ? this.#baseTerm : undefined;
    const place = index - this.#packedTo - 1;
    return place >= 0 ? this.#recent[place]?.term : this.#packOf(index).termAt(index);
  }

  /** True when a log that ends in (index, term) has at least what this one has (section 5.4.1). */
  isUpToDate(index: number, term: number): boolean {
    return term > this.lastTerm || (term === this.lastTerm && index >= this.lastIndex);
  }

  append(entry: Entry): void {
    assert.equal(entry.index, this.lastIndex + 1, "an append leaves a gap");
    assert(entry.term >= this.lastTerm, "an append lowers the term");
    this.#recent.push(entry);
    if (this.#recent.length >= 2 * packEntries) this.#pack();
  }

  /** Drops the entry at `index` and all behind it. */
  truncateFrom(index: number): void {
    assert(index > this.#baseIndex, "a truncation reaches behind the base");
    if (index > this.#packedTo) {
      this.#recent.splice(index - this.#packedTo - 1);
      return;
    }
    const cut = this.#packOf(index);
    this.#recent = this.slice(Math.max(cut.firstIndex, this.#baseIndex + 1), index);
    this.#packs.length = this.#packs.indexOf(cut);
  }

  /**
   * Entries from `from` on, below `to`, of at most `maxBytes` of payload in all (but always the first one).
   * `from` is behind the base.
   */
  slice(from: number, to: number, maxBytes = Number.POSITIVE_INFINITY): Entry[] {
    assert(from > this.#baseIndex, "a slice reaches behind the base");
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

  /** Entries [from, to), which it has: they are unpacked as they are taken, whatever has become of the log by then. */
  lazySlice(from: number, to: number): Iterable<Entry> {
    assert(from > this.#baseIndex, "a slice reaches behind the base");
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

  /** The largest index at or before `index` whose term is at most `term`, and the term there (fast backtrack). */
  lastAtOrBelow(index: number, term: number): { index: Index; term: Term } {
    let at = Math.min(index, this.lastIndex);
    while (at > this.#baseIndex && this.termAt(at)! > term) at--;
    const found = this.termAt(at);
    // Behind the base terms are unknown; only the base itself can be agreed on, by a snapshot if need be.
    return found === undefined
      ? { index: this.#baseIndex, term: this.#baseTerm }
      : { index: at as Index, term: found };
  }

  /** Forgets entries at and before `index`, which becomes the base. */
  compact(index: Index): void {
    if (index <= this.#baseIndex) return;
    const term = this.termAt(index);
    assert(term !== undefined, "a compaction reaches behind the end of the log");
    this.#recent.splice(0, Math.max(0, index - this.#packedTo));
    this.#packs = this.#packs.filter(({ lastIndex }) => lastIndex > index);
    this.#baseIndex = index;
    this.#baseTerm = term;
  }

  /** Drops everything and starts behind a snapshot. */
  reset(index: Index, term: Term): void {
    this.#packs = [];
    this.#recent = [];
    this.#baseIndex = index;
    this.#baseTerm = term;
  }

  /** The index before the first recent entry. */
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

  /** `index`: behind the base, and packed. */
  #packOf(index: number): PackedEntries {
    let [low, high] = [0, this.#packs.length - 1];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.#packs[middle]!.lastIndex < index) low = middle + 1;
      else high = middle;
    }
    return this.#packs[low]!;
  }
}
