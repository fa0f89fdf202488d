/**
 * Computes one page of a bucket's keys from its directory tree. The walk seeks to its first key and
 * skips common prefixes, so its cost depends on the page and not on the bucket. Strings are latin1,
 * which makes their order that of S3: by UTF-8 bytes.
 *
 * Invariant: a key that exists during all pages of a listing is returned exactly once.
 */
import { type Directories, DirectoryCursor, type Entry, lastByte } from "./directory-cursor.ts";

/** How many subdirectories of one directory are read ahead. */
const maxPrefetched = 16;

export interface KeyQuery {
  readonly prefix: string;
  /** Empty for none. */
  readonly delimiter: string;
  /** Only keys and common prefixes that sort after this text are returned. */
  readonly after: string;
  readonly limit: number;
}

export interface ListedKey {
  readonly key: string;
  /** Undefined for a common prefix. */
  readonly object: Omit<Entry, "name"> | undefined;
}

export interface KeyPage {
  readonly keys: readonly ListedKey[];
  readonly isTruncated: boolean;
}

interface OpenDirectory {
  readonly entry: Omit<Entry, "name">;
  readonly cursor: DirectoryCursor;
  readonly first: Promise<Entry[]>;
}

export async function listKeys(directories: Directories, query: KeyQuery): Promise<KeyPage> {
  const keys = await new KeyWalk(directories, query).run();
  const { limit } = query;
  return { keys: keys.slice(0, limit), isTruncated: limit > 0 && keys.length > limit };
}

class KeyWalk {
  readonly #directories: Directories;
  readonly #query: KeyQuery;
  readonly #keys: ListedKey[] = [];
  /** Keys before this one are skipped. */
  #from: string;

  constructor(directories: Directories, query: KeyQuery) {
    const { prefix, after } = query;
    this.#directories = directories;
    this.#query = query;
    const group = this.#commonPrefixOf(after);
    const next = group === undefined ? `${after}\0` : group + lastByte;
    this.#from = after === "" || after < prefix ? prefix : next;
  }

  /** Returns up to one key more than the limit, which shows whether the page is the last. */
  async run(): Promise<ListedKey[]> {
    const { prefix } = this.#query;
    const base = prefix.slice(0, prefix.lastIndexOf("/") + 1);
    if (base === "/" || !this.#from.startsWith(prefix)) return [];
    const top = await this.#directories.find(base.slice(0, -1));
    if (top?.status.kind === "directory") await this.#visit(this.#open(top, base));
    return this.#keys;
  }

  get #missing(): number {
    return this.#query.limit + 1 - this.#keys.length;
  }

  #open(entry: OpenDirectory["entry"], base: string): OpenDirectory {
    const namePrefix = this.#query.prefix.slice(base.length);
    const cursor = new DirectoryCursor(this.#directories, entry.status, { base, namePrefix });
    const first = cursor.next(this.#from, this.#missing);
    // Avoid an unhandled rejection. A failed prefetch matters only if the walk reaches this
    // directory.
    first.catch(() => undefined);
    return { entry, cursor, first };
  }

  async #visit({ entry, cursor, first }: OpenDirectory): Promise<void> {
    const { base } = cursor;
    const entries = await first;
    if (cursor.isMarker && base !== "") this.#add(base, entry);
    await this.#addAll(base, entries);
    while (!cursor.isDone && this.#missing > 0) {
      await this.#addAll(base, await cursor.next(this.#from, this.#missing));
    }
  }

  async #addAll(base: string, entries: readonly Entry[]): Promise<void> {
    const keyOf = ({ name, status }: Entry) => base + name + (status.kind === "file" ? "" : "/");
    const toEnter = entries.filter(
      (entry) => entry.status.kind === "directory" && this.#mustEnter(keyOf(entry)),
    );
    const opened: OpenDirectory[] = [];
    for (const entry of entries) {
      if (this.#missing <= 0) return;
      while (toEnter.length > 0 && this.#hasRoomAfter(opened)) {
        const next = toEnter.shift()!;
        opened.push(this.#open(next, keyOf(next)));
      }
      if (opened[0]?.entry === entry) await this.#visit(opened.shift()!);
      else this.#add(keyOf(entry), entry);
    }
  }

  /** Estimates whether the page will need another directory after those that are being read. */
  #hasRoomAfter(opened: readonly OpenDirectory[]): boolean {
    const expected = opened.reduce((sum, { entry }) => sum + Math.max(1, entry.status.size), 0);
    return opened.length < maxPrefetched && expected < this.#missing;
  }

  #mustEnter(directory: string): boolean {
    return directory + lastByte > this.#from && this.#commonPrefixOf(directory) === undefined;
  }

  #add(key: string, object: ListedKey["object"]): void {
    if (key < this.#from) return;
    const group = this.#commonPrefixOf(key);
    this.#keys.push(group === undefined ? { key, object } : { key: group, object: undefined });
    if (group !== undefined) this.#from = group + lastByte;
  }

  #commonPrefixOf(key: string): string | undefined {
    const { prefix, delimiter } = this.#query;
    const index = delimiter === "" ? -1 : key.indexOf(delimiter, prefix.length);
    return index < 0 ? undefined : key.slice(0, index + delimiter.length);
  }
}
