/** Traverses subtrees and key ranges in bounded pages. */
import type { InodeId } from "../../lib/ids.ts";
import { inodeKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, primaryLinkOf } from "../state/core/queries.ts";
import type { StateReader, PointReader, KeyRange } from "../metastore/types.ts";
import { namesBelow } from "./listings.ts";

interface Page {
  readonly directory: InodeId;
  readonly found: readonly { readonly name: string; readonly node: Inode }[];
  /** Number of entries scanned, including skipped ones. */
  readonly seen: number;
}

/** A depth-first traversal of a subtree. */
export class TreeWalk {
  readonly #reader: StateReader;
  readonly #isSkipped: (inode: Inode) => boolean;
  /** Stack of unfinished directories. */
  readonly #open: { readonly directory: InodeId; after: string | undefined }[];

  /** Skips the inodes for which `isSkipped` returns true, along with their subtrees. */
  constructor(reader: StateReader, root: InodeId, isSkipped: (inode: Inode) => boolean) {
    this.#reader = reader;
    this.#isSkipped = isSkipped;
    this.#open = [{ directory: root, after: undefined }];
  }

  /** Returns up to `limit` entries of one directory, or undefined when the walk is complete. */
  async next(limit: number): Promise<Page | undefined> {
    const at = this.#open[this.#open.length - 1];
    if (at === undefined) return undefined;
    const page = await namesBelow(this.#reader, at.directory, limit, at.after);
    if (page.length < limit) this.#open.pop();
    else at.after = page[page.length - 1]!.name;
    const keys = page.map(({ child }) => inodeKey(child));
    await this.#reader.readAhead(keys);
    const found: { name: string; node: Inode }[] = [];
    for (const { name, child } of page) {
      const inode = inodeOf(this.#reader, child);
      if (inode === undefined || this.#isSkipped(inode)) continue;
      if (inode.kind === "directory") this.#open.push({ directory: child, after: undefined });
      found.push({ name, node: inode });
    }
    this.#reader.evictReadAhead(keys);
    return { directory: at.directory, found, seen: page.length };
  }
}

const pageSize = 500;

/** Pages through a key range, wrapping around to its start after the last key. */
export class RangeWalk {
  readonly #reader: StateReader;
  #from: string | undefined;

  constructor(reader: StateReader) {
    this.#reader = reader;
  }

  /** Returns the next page of keys. The caller may extend the end of the range between calls. */
  async next({ from, to }: KeyRange): Promise<string[]> {
    const page = await this.#reader.iterate({ from: this.#from ?? from, to }, pageSize);
    const keys = page.map(([key]) => key);
    this.#from = keys.length < pageSize ? undefined : `${keys.at(-1)!}\0`;
    return keys;
  }
}

/** Returns a directory's path relative to an ancestor, with a trailing slash unless it is empty. */
export function pathBetween(reader: PointReader, ancestor: InodeId, directory: InodeId): string {
  let path = "";
  for (let at = directory; at !== ancestor;) {
    const link = primaryLinkOf(reader, at);
    if (link === undefined) break;
    path = `${link.name}/${path}`;
    at = link.parent;
  }
  return path;
}
