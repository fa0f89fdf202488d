/**
 * The paged listing behind one directory handle (opendir to closedir).
 *
 * Invariants
 * 1. A position is the number of preceding names. Listing resumes after the last name returned, so
 *    concurrent changes never cause other names to be skipped or repeated.
 * 2. An entry that is returned again is marked `isDated`: its attributes may have changed.
 * 3. Only a window around the position and every `markEvery`-th name are held in memory.
 */
import type { DirectoryEntry } from "../../client/file-system.ts";

/**
 * Number of recent entries kept in memory in case the kernel asks for them again. It is more than
 * one readdir reply can hold.
 */
const keptEntries = 10_000;
const markEvery = 1000;

/** A saved slice of a directory listing: `names[i]` is the entry at position `from + i`. */
export interface Cursor {
  readonly from: number;
  readonly names: readonly string[];
}

export class DirectoryStream {
  readonly #list: (after?: string) => AsyncIterable<DirectoryEntry>;
  /** The buffered part of the listing. Its first entry is at position `#start`. */
  #entries: DirectoryEntry[] = [];
  #start = 0;
  /** Every 1000th name. After a backward seek, the listing restarts from one of these. */
  readonly #marks: string[] = [];
  #source: AsyncIterator<DirectoryEntry> | undefined;
  /** The name of the entry just before the first buffered one. */
  #before: string | undefined;
  #inherited: Cursor | undefined;

  /**
   * `list` yields the entries that follow a given name. `inherited` holds names that the kernel has
   * from elsewhere, so the listing can resume: from its cache, or from the previous FUSE process.
   */
  constructor(list: (after?: string) => AsyncIterable<DirectoryEntry>, inherited?: Cursor) {
    this.#list = list;
    this.#inherited = inherited;
  }

  /**
   * Returns the names that a restarted FUSE process would need to resume the listing at any
   * position in [from, to]. Those positions must just have been read.
   */
  cursor(from: number, to: number): Cursor {
    const [start, end] = [from - this.#start, to - this.#start];
    const names = this.#entries.slice(Math.max(0, start - 1), end).map(({ name }) => name);
    return { from: from - 1, names: start > 0 ? names : [this.#before ?? "", ...names] };
  }

  /** Returns an entry, or undefined at the end. Position 0 rewinds. Calls must not overlap. */
  async at(position: number): Promise<DirectoryEntry | undefined> {
    // Resume after the name that the previous serving process saved. Counting from the start would
    // skip entries if earlier ones have been removed, as during `rm -r`.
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
      // Discard the failed iterator, so that a retry starts a new listing after the last name
      // returned.
      this.#source = undefined;
      throw error;
    }
    return undefined;
  }

  /** Restarts the listing from the nearest name saved in `#marks` before `position`. */
  #goTo(position: number): void {
    const nearest = Math.min(Math.floor(position / markEvery), this.#marks.length);
    this.#before = this.#marks[nearest - 1];
    // If this listing was resumed after a restart of the FUSE process, `#marks` has no names for
    // the positions read before the restart. Seeking back there starts from the beginning.
    const mark = this.#before === undefined ? 0 : nearest;
    this.#marks.length = mark;
    this.#start = mark * markEvery;
    this.#entries = [];
    this.#source = undefined;
  }
}
