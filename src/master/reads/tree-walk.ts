/** A walk over what lies below a directory, depth first, a bounded number of names at a time. */
import type { InodeId } from "../../lib/ids.ts";
import { inodeKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { namesBelow } from "./listings.ts";

interface Page {
  readonly directory: InodeId;
  readonly found: readonly { readonly name: string; readonly of: Inode }[];
  /** Names that were looked at, those that are passed over included. */
  readonly seen: number;
}

export class TreeWalk {
  readonly #reader: StateReader;
  readonly #isPassedOver: (inode: Inode) => boolean;
  /** Directories that are open, the last one first. */
  readonly #open: { readonly directory: InodeId; after: string | undefined }[];

  /** What `isPassedOver` says is left out, with all below it. */
  constructor(reader: StateReader, root: InodeId, isPassedOver: (inode: Inode) => boolean) {
    this.#reader = reader;
    this.#isPassedOver = isPassedOver;
    this.#open = [{ directory: root, after: undefined }];
  }

  /** The next names of one directory, at most `limit`; undefined at the end. */
  async next(limit: number): Promise<Page | undefined> {
    const at = this.#open[this.#open.length - 1];
    if (at === undefined) return undefined;
    const page = await namesBelow(this.#reader, at.directory, limit, at.after);
    if (page.length < limit) this.#open.pop();
    else at.after = page[page.length - 1]!.name;
    const keys = page.map(({ child }) => inodeKey(child));
    await this.#reader.readAhead(keys);
    const found: { name: string; of: Inode }[] = [];
    for (const { name, child } of page) {
      const inode = inodeOf(this.#reader, child);
      if (inode === undefined || this.#isPassedOver(inode)) continue;
      if (inode.kind === "directory") this.#open.push({ directory: child, after: undefined });
      found.push({ name, of: inode });
    }
    this.#reader.leaveBehind(keys);
    return { directory: at.directory, found, seen: page.length };
  }
}
