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

/** The names at consecutive positions, beginning with `from`. */
export interface Cursor {
  readonly from: number;
  readonly names: readonly string[];
}

export class DirectoryStream {
  readonly #list: (after?: string) => AsyncIterable<DirectoryEntry>;
  /** Entries [#start, #start + #entries.length). */
  #entries: DirectoryEntry[] = [];
  #start = 0;
  /** The names before the positions 1000, 2000 … */
  readonly #marks: string[] = [];
  #source: AsyncIterator<DirectoryEntry> | undefined;
  /** The name before `#start`. */
  #before: string | undefined;
  #inherited: Cursor | undefined;

  /** `list`: the names behind the given one. `inherited`: the previous process's last reply. */
  constructor(list: (after?: string) => AsyncIterable<DirectoryEntry>, inherited?: Cursor) {
    this.#list = list;
    this.#inherited = inherited;
  }

  /** Returns the names needed to continue at any position in [from, to], which were just read. */
  cursor(from: number, to: number): Cursor {
    const [start, end] = [from - this.#start, to - this.#start];
    const names = this.#entries.slice(Math.max(0, start - 1), end).map(({ name }) => name);
    return { from: from - 1, names: start > 0 ? names : [this.#before ?? "", ...names] };
  }

  /** The entry at a position; undefined at the end. Calls are not to overlap. Position 0 begins anew. */
  async at(position: number): Promise<DirectoryEntry | undefined> {
    // Counting from the start would skip names if earlier ones were removed, as `rm -r` does.
    const before = this.#inherited?.names[position - 1 - this.#inherited.from];
    this.#inherited = undefined;
    if (before !== undefined) [this.#start, this.#before] = [position, before];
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
        this.#before = this.#entries[keptEntries - 1]!.name;
        this.#entries = this.#entries.slice(keptEntries);
        this.#start += keptEntries;
      }
      if (count > position) return entry;
    }
  }

  async #next(): Promise<DirectoryEntry | undefined> {
    const last = this.#entries.at(-1)?.name ?? this.#before;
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
    const nearest = Math.min(Math.floor(position / markEvery), this.#marks.length);
    this.#before = this.#marks[nearest - 1];
    // An inherited stream has no marks before the position where it resumed.
    const mark = this.#before === undefined ? 0 : nearest;
    this.#marks.length = mark;
    this.#start = mark * markEvery;
    this.#entries = [];
    this.#source = undefined;
  }
}
