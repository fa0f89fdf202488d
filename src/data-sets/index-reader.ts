/**
 * Queries one generation of a data set's index. Its rows are in the byte order of their keys, like
 * those of a bucket, so every directory's tree is one range of positions. A query reads one footer and
 * one page, whatever the size of the index.
 */
import { LRUCache } from "lru-cache";
import { bisect } from "../lib/collections/sorted-ids.ts";
import type { IndexPart, Span, Totals } from "../rpc/protocol/data-sets.ts";
import { Page, type Row } from "./page.ts";
import { decodeFooter, type PageSpan } from "./part.ts";
import { hasCode, WeirError } from "../lib/errors.ts";
import { noRows, sum, sumAll, totalsOf } from "./totals.ts";

export interface Entry extends Row {
  /** The number of rows before this one. */
  readonly position: number;
}

/** A part that is missing, replaced or corrupt. */
export class UnreadablePart extends WeirError {
  readonly part: IndexPart;

  constructor(part: IndexPart, cause: Error) {
    super("Corrupt", `Cannot read the index of a data set: ${cause.message}`, { cause });
    this.part = part;
  }
}

/** Returns whether the error of a read says something about the part, and not about an outage. */
export function isDamage(error: unknown): boolean {
  const isOwn = (each: unknown) => hasCode(each, "Corrupt", "NotFound", "Stale", "Conflict");
  return isOwn(error) || isOwn((error as Error).cause);
}

/** Returns exactly these bytes of a part, in a buffer that the reader may keep. */
export type ReadPart = (part: IndexPart, offset: number, length: number) => Promise<Buffer>;

/** Runs of pages and footers, which all readers of a process can share. */
export type IndexCache = LRUCache<string, Page[] | Footer>;

export function indexCache(maxSize: number): IndexCache {
  return new LRUCache({ maxSize });
}

/** The memory of one page's entry in a decoded footer, apart from its key. */
const spanBytes = 200;
/** About 700 kB. */
const pagesPerRun = 64;
const rowsAhead = 4096;
const slashCode = "/".charCodeAt(0);

/** Consecutive parts or pages, with the totals before each of them. */
export class Spans<T extends Span> {
  readonly all: readonly T[];
  /** Has one more element than `all`. */
  readonly before: Totals[] = [noRows];

  constructor(all: readonly T[]) {
    this.all = all;
    for (const span of all) this.before.push(sum(this.before.at(-1)!, span));
  }

  /** Returns the index of the span that would contain `key`. */
  ofKey(key: string): number {
    return Math.max(0, bisect(this.all.length, (i) => this.all[i]!.firstKey <= key) - 1);
  }

  /** Returns the index of the span with the row or file of this rank. */
  ofRank(unit: "rows" | "files", rank: number): number {
    return bisect(this.all.length, (i) => this.before[i + 1]![unit] <= rank);
  }
}

interface Footer {
  readonly pages: Spans<PageSpan>;
  readonly offsets: readonly number[];
}

/** A page, with the totals of all rows before it. */
interface Located {
  readonly page: Page;
  readonly before: Totals;
}

export class IndexReader {
  readonly totals: Totals;
  readonly #parts: Spans<IndexPart>;
  readonly #read: ReadPart;
  readonly #cache: IndexCache;
  readonly #pagesPerRead: number;
  readonly #loading = new Map<string, Promise<Page[] | Footer>>();

  /**
   * Queries fail with the errors of `read`, or with `UnreadablePart`.
   * @param options.readsAhead Fetch a page with its neighbours, which costs little more. That pays for
   *   a scan, and for random lookups if the whole index fits in the cache.
   */
  constructor(
    parts: Spans<IndexPart>,
    read: ReadPart,
    cache: IndexCache,
    { readsAhead = false } = {},
  ) {
    this.#pagesPerRead = readsAhead ? pagesPerRun : 1;
    this.#parts = parts;
    this.#read = read;
    this.#cache = cache;
    this.totals = parts.before.at(-1)!;
  }

  /** Returns the row at a position in [0, `totals.rows`). */
  async entryAt(position: number): Promise<Entry> {
    const { page, before } = await this.#pageOfRank("rows", position);
    return entryOf(page.rowAt(position - before.rows), position);
  }

  /** Returns the file of a rank in [0, `totals.files`). */
  async fileAt(rank: number): Promise<Entry> {
    const { page, before } = await this.#pageOfRank("files", rank);
    const index = page.indexOfFile(rank - before.files);
    return entryOf(page.rowAt(index), before.rows + index);
  }

  async find(key: string): Promise<Entry | undefined> {
    if (this.totals.rows === 0) return undefined;
    const { page, before } = await this.#pageOfKey(key);
    const index = page.countBefore(key);
    const row = index < page.rowCount ? page.rowAt(index) : undefined;
    return row?.key === key ? entryOf(row, before.rows + index) : undefined;
  }

  /** Returns the entry at a path. No index has both a file and a directory of one name. */
  async lookUp(path: string): Promise<Entry | undefined> {
    return (await this.find(path)) ?? this.find(`${path}/`);
  }

  /** Returns the totals of the tree below a directory's key, which is "" for the root. */
  async totalsBelow(directory: string): Promise<Totals> {
    if (directory === "") return this.totals;
    const from = await this.#totalsBefore(`${directory}\0`);
    return sum(await this.#totalsBefore(endOf(directory)), from, -1);
  }

  /**
   * Returns up to `limit` entries of a directory whose names follow `after`, in the order of the names.
   *
   * The index sorts the directory `a` as `a/`, after `a-b` and `a.c`. Before such a name is returned,
   * its prefixes are therefore looked up as directories.
   */
  async children(directory: string, after: string, limit: number): Promise<Entry[]> {
    const found: Entry[] = [];
    let last = after;
    for (let from = `${directory}${after}\0`; found.length < limit;) {
      const entries = await this.entriesFrom(from);
      for (const entry of entries) {
        if (entry.key < from) continue;
        if (!entry.key.startsWith(directory)) return found.slice(0, limit);
        const slash = entry.key.indexOf("/", directory.length);
        const name = entry.key.slice(directory.length, slash < 0 ? undefined : slash);
        from = entry.object === undefined ? endOf(`${directory}${name}/`) : `${entry.key}\0`;
        if (name <= last) continue;
        for (let length = 1; length < name.length; length++) {
          if (name.charCodeAt(length) > slashCode) continue;
          const prefix = name.slice(0, length);
          const earlier = prefix > last ? await this.find(`${directory}${prefix}/`) : undefined;
          if (earlier !== undefined) found.push(earlier);
        }
        found.push(entry);
        last = name;
        if (found.length >= limit) break;
      }
      if (entries.length === 0) break;
    }
    return found.slice(0, limit);
  }

  /** Yields the rows at the positions [from, to), in batches that are not empty. */
  async *between(from: number, to: number): AsyncGenerator<Entry[]> {
    for (let position = from; position < to;) {
      const { page, before } = await this.#pageOfRank("rows", position);
      const rows = page.rowsFrom(position - before.rows).slice(0, to - position);
      yield rows.map((row) => entryOf(row, position++));
    }
  }

  /** Returns the positions [from, to) of the rows below a directory, or of a file's own row. */
  async rangeOf(entry: Entry | undefined): Promise<Totals & { from: number; to: number }> {
    if (entry?.object) return { ...totalsOf(entry), from: entry.position, to: entry.position + 1 };
    const [from, totals] = [(entry?.position ?? -1) + 1, await this.totalsBelow(entry?.key ?? "")];
    return { ...totals, from, to: from + totals.rows };
  }

  /**
   * Divides the positions [from, to) where parts begin, or else where pages do. It reads at most a footer.
   * The `bytes` of a range are those of its whole part or page.
   */
  async divide(from: number, to: number): Promise<{ from: number; to: number; bytes: number }[]> {
    const overlaps = ({ all, before }: Spans<Span>, start: number) =>
      all
        .map(({ bytes }, i) => ({
          from: Math.max(from, start + before[i]!.rows),
          to: Math.min(to, start + before[i + 1]!.rows),
          bytes,
        }))
        .filter((each) => each.from < each.to);
    const part = this.#parts.ofRank("rows", from);
    if (to > this.#parts.before[part + 1]!.rows) return overlaps(this.#parts, 0);
    const { id } = this.#parts.all[part]!;
    const footer = (this.#cache.get(id) as Footer | undefined) ?? (await this.#footerOf(part));
    return overlaps(footer.pages, this.#parts.before[part]!.rows);
  }

  /** Returns the number of files before a position of at most `totals.rows`. */
  async filesBefore(position: number): Promise<number> {
    if (position === this.totals.rows) return this.totals.files;
    return (await this.#totalsBefore((await this.entryAt(position)).key)).files;
  }

  /** Returns the keys with which the pages of a part begin. */
  async pageKeys(partIndex: number): Promise<string[]> {
    return (await this.#footerOf(partIndex)).pages.all.map(({ firstKey }) => firstKey);
  }

  /** Returns the rest of the page that has the first key of at least `key`. Empty at the end. */
  async entriesFrom(key: string): Promise<Entry[]> {
    if (this.totals.rows === 0) return [];
    const start = await this.#pageOfKey(key);
    const position = start.before.rows + start.page.countBefore(key);
    if (position === this.totals.rows) return [];
    // A walk would otherwise stop at each run of pages, and twice at each part.
    const ahead = position + rowsAhead;
    if (this.#pagesPerRead > 1 && ahead < this.totals.rows)
      this.#pageOfRank("rows", ahead).catch(() => undefined);
    const { page, before } = await this.#pageOfRank("rows", position);
    return page.rowsFrom(position - before.rows).map((row, i) => entryOf(row, position + i));
  }

  async #totalsBefore(key: string): Promise<Totals> {
    const { page, before } = await this.#pageOfKey(key);
    const rows = page.rowsFrom(0).slice(0, page.countBefore(key));
    return sumAll([before, ...rows.map(totalsOf)]);
  }

  #pageOfKey(key: string): Promise<Located> {
    return this.#pageIn(this.#parts.ofKey(key), (pages) => pages.ofKey(key));
  }

  #pageOfRank(unit: "rows" | "files", rank: number): Promise<Located> {
    const part = this.#parts.ofRank(unit, rank);
    const within = rank - this.#parts.before[part]![unit];
    return this.#pageIn(part, (pages) => pages.ofRank(unit, within));
  }

  async #pageIn(partIndex: number, choose: (pages: Spans<PageSpan>) => number): Promise<Located> {
    const part = this.#parts.all[partIndex]!;
    const { id } = part;
    const footer = (this.#cache.get(id) as Footer | undefined) ?? (await this.#footerOf(partIndex));
    const index = choose(footer.pages);
    const first = index - (index % this.#pagesPerRead);
    const name = `${id} ${first} ${this.#pagesPerRead}`;
    const run =
      (this.#cache.get(name) as Page[] | undefined) ??
      (await this.#pagesOf(name, part, footer, first));
    const before = sum(this.#parts.before[partIndex]!, footer.pages.before[index]!);
    return { page: run[index - first]!, before };
  }

  #pagesOf(
    name: string,
    part: IndexPart,
    { pages, offsets }: Footer,
    first: number,
  ): Promise<Page[]> {
    const spans = pages.all.slice(first, first + this.#pagesPerRead);
    const bytes = spans.reduce((total, { length }) => total + length, 0);
    return this.#load(name, part, offsets[first]!, bytes, (run) => {
      let end = 0;
      return spans.map(({ length }) => new Page(run.subarray(end, (end += length))));
    });
  }

  #footerOf(partIndex: number): Promise<Footer> {
    const part = this.#parts.all[partIndex]!;
    return this.#load(part.id, part, part.footerOffset, part.size - part.footerOffset, footerOf);
  }

  #load<T extends Page[] | Footer>(
    name: string,
    part: IndexPart,
    offset: number,
    length: number,
    parse: (bytes: Buffer) => T,
  ): Promise<T> {
    const load = async () => {
      const value = parse(await this.#read(part, offset, length));
      const size = length + (Array.isArray(value) ? 0 : spanBytes * value.offsets.length);
      this.#cache.set(name, value, { size });
      return value;
    };
    const explained = (error: Error) => {
      throw isDamage(error) ? new UnreadablePart(part, error) : error;
    };
    const loading =
      this.#loading.get(name) ??
      load()
        .catch(explained)
        .finally(() => this.#loading.delete(name));
    this.#loading.set(name, loading);
    return loading as Promise<T>;
  }
}

function footerOf(bytes: Buffer): Footer {
  const pages = decodeFooter(bytes);
  let end = 0;
  return { pages: new Spans(pages), offsets: pages.map(({ length }) => (end += length) - length) };
}

function entryOf({ key, mtimeSec, object }: Row, position: number): Entry {
  return { key, mtimeSec, object, position };
}

/** Returns the least key beyond a directory's tree. "0" is the character after the slash. */
function endOf(directory: string): string {
  return `${directory.slice(0, -1)}0`;
}
