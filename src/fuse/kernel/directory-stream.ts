/**
 * One reading of a directory (opendir to closedir), page by page.
 *
 * Invariants
 * 1. A position is a count of names that came before. Reading goes on behind the last name that was given, so names that
 *    come and go meanwhile make it neither skip nor repeat others.
 * 2. An entry that is given once more is dated: the program has run meanwhile.
 * 3. What is held is bounded, whatever the directory has: the names around the position, and one of each `markEvery`.
 */
import type { DirectoryEntry } from "../../client/file-system.ts";

/** Entries that are kept for the kernel to come back to: more than one answer has. */
const keptEntries = 10_000;
const markEvery = 1000;

export class DirectoryStream {
  readonly #list: (after?: string) => AsyncIterable<DirectoryEntry>;
  /** Entries [#start, #start + #entries.length). */
  #entries: DirectoryEntry[] = [];
  #start = 0;
  /** The names before the positions 1000, 2000 … */
  readonly #marks: string[] = [];
  #source: AsyncIterator<DirectoryEntry> | undefined;

  /** `list`: the names of the directory behind the given one. */
  constructor(list: (after?: string) => AsyncIterable<DirectoryEntry>) {
    this.#list = list;
  }

  /** The entry at a position; undefined at the end. Calls are not to overlap. Position 0 begins anew. */
  async at(position: number): Promise<DirectoryEntry | undefined> {
    if (position === 0 || position < this.#start) this.#goTo(position);
    const known = this.#entries[position - this.#start];
    if (known !== undefined) return { name: known.name, status: known.status, isDated: true };
    for (;;) {
      const entry = await this.#next();
      if (entry === undefined) return undefined;
      this.#entries.push(entry);
      const count = this.#start + this.#entries.length;
      if (count % markEvery === 0) this.#marks[count / markEvery - 1] = entry.name;
      if (this.#entries.length === 2 * keptEntries) {
        this.#entries = this.#entries.slice(keptEntries);
        this.#start += keptEntries;
      }
      if (count > position) return entry;
    }
  }

  async #next(): Promise<DirectoryEntry | undefined> {
    const last = this.#entries.at(-1)?.name ?? this.#marks[this.#start / markEvery - 1];
    this.#source ??= this.#list(last)[Symbol.asyncIterator]();
    try {
      const next = await this.#source.next();
      if (next.done !== true) return next.value;
    } catch (error) {
      // Whoever tries again goes on behind the last name.
      this.#source = undefined;
      throw error;
    }
    return undefined;
  }

  /** Reads again from the last mark before the position. */
  #goTo(position: number): void {
    const mark = Math.min(Math.floor(position / markEvery), this.#marks.length);
    this.#marks.length = mark;
    this.#start = mark * markEvery;
    this.#entries = [];
    this.#source = undefined;
  }
}
