/**
 * Reads a directory in S3's key order. The masters sort by name, but a subdirectory's keys sort as
 * `name/`: after the files `name-1` and `name.txt`, since "-" and "." precede "/". The cursor holds
 * a subdirectory back until it has passed those names. All strings are latin1.
 */
import { isUtf8 } from "node:buffer";
import { hasCode } from "../../../lib/errors.ts";
import { type FileStatus, maxNameBytes } from "../../../rpc/protocol/namespace.ts";
import { isMarker } from "../markers.ts";

export interface Entry {
  readonly name: string;
  readonly status: FileStatus;
  /** The value of `digestXattr`. */
  readonly xattr?: Uint8Array | undefined;
}

interface Page {
  readonly entries: readonly Entry[];
  readonly more: boolean;
  /** The directory's status, after any sync that the listing caused. */
  readonly status?: FileStatus | undefined;
}

export interface Directories {
  /** Returns up to `limit` entries in name order. @throws WeirError as `masterApi.list` */
  page(directory: FileStatus, after: string | undefined, limit: number): Promise<Page>;
  /** Finds a directory by its path within the bucket. The empty path is the bucket. */
  find(path: string): Promise<Omit<Entry, "name"> | undefined>;
}

/**
 * A byte that never occurs in UTF-8, so `text + lastByte` sorts after every key that starts with
 * `text`.
 */
export const lastByte = "\xff";
/** The page size after skipping a common prefix, when another such skip is likely. */
const limitAfterSkip = 16;

/** Returns whether a file name can be written as a key, which is Unicode text. */
export function isText(name: string): boolean {
  return !/[\x80-\xff]/.test(name) || isUtf8(Buffer.from(name, "latin1"));
}

export class DirectoryCursor {
  /** The key of the directory with its final slash, or empty for the bucket. */
  readonly base: string;
  isDone = false;
  /** Whether the directory was itself an object at the last read. */
  isMarker = false;
  readonly #directories: Directories;
  #status: FileStatus;
  readonly #namePrefix: string;
  /**
   * Subdirectories that were read but whose turn in key order has not come. This is a stack in
   * which each name is a prefix of the next: ["a", "a-1"] is returned as "a-1/", then "a/".
   */
  #delayed: Entry[] | undefined;
  #after: string | undefined;
  #limit = Infinity;

  constructor(directories: Directories, status: FileStatus, { base = "", namePrefix = "" }) {
    this.base = base;
    this.#directories = directories;
    this.#status = status;
    this.#namePrefix = namePrefix;
  }

  /**
   * Returns the next files and subdirectories, about `count` of them. Entries whose keys all
   * precede the key `from` may be left out. `from` must not decrease between calls.
   */
  async next(from: string, count: number): Promise<Entry[]> {
    const bound = from.startsWith(this.base) ? firstName(from.slice(this.base.length)) : "";
    const delayed = (this.#delayed ??= await this.#subdirectoriesAcross(bound));
    this.#seek(bound);
    const limit = Math.min(this.#limit, Math.max(count, limitAfterSkip));
    const page = await this.#read(limit);
    this.isDone = page?.more !== true;
    this.isMarker = page !== undefined && isMarker(page.status ?? this.#status);
    const ordered: Entry[] = [];
    for (const entry of page?.entries ?? []) {
      const { name, status } = entry;
      this.#after = name;
      if (name < bound) continue;
      if (!name.startsWith(this.#namePrefix)) {
        this.isDone = true;
        break;
      }
      while (delayed.length > 0 && `${delayed.at(-1)!.name}/` < name) ordered.push(delayed.pop()!);
      if (!isText(name)) continue;
      // A prefix that was emptied through a mount has no keys.
      if (status.prefix === "implicit" && status.loaded && status.size === 0) continue;
      if (status.kind === "directory") delayed.push(entry);
      else if (status.kind === "file") ordered.push(entry);
    }
    return this.isDone ? ordered.concat(delayed.reverse()) : ordered;
  }

  /** Returns undefined if the directory has been removed. */
  async #read(limit: number): Promise<Page | undefined> {
    try {
      return await this.#directories.page(this.#status, this.#after, limit);
    } catch (error) {
      // Either error may mean that the directory was removed, because the masters deny access to a
      // removed directory until it is garbage-collected. Look up its path again to find out.
      if (!hasCode(error, "NotFound", "PermissionDenied")) throw error;
      const current = await this.#directories.find(this.base.slice(0, -1));
      if (current?.status.inode === this.#status.inode) throw error;
      if (current?.status.kind !== "directory") return undefined;
      // Another directory now has this path, so continue the listing there. A job replaces its
      // output directory atomically, and keys that exist in both versions must not be missed.
      this.#status = current.status;
      return this.#read(limit);
    }
  }

  #seek(bound: string): void {
    this.#limit *= 2;
    if (bound === "") return;
    const last = bound.charCodeAt(bound.length - 1);
    const before = bound.slice(0, -1) + (last > 0 ? String.fromCharCode(last - 1) + lastByte : "");
    if (this.#after !== undefined && this.#after >= before) return;
    if (this.#after !== undefined) this.#limit = limitAfterSkip;
    this.#after = before;
  }

  /**
   * Finds the subdirectories that a seek to `bound` would wrongly skip. For example, the name "a"
   * sorts before the bound "a.txt", but its keys ("a/…") sort after that bound.
   */
  async #subdirectoriesAcross(bound: string): Promise<Entry[]> {
    if (this.#status.loaded && this.#status.nlink === 2) return [];
    const names: string[] = [];
    for (let end = Math.max(1, this.#namePrefix.length); end < bound.length; end++) {
      if (bound[end]! <= "/") names.push(bound.slice(0, end));
    }
    const found = await Promise.all(names.map((name) => this.#directories.find(this.base + name)));
    return found.flatMap((entry, index) =>
      entry?.status.kind === "directory" ? [{ ...entry, name: names[index]! }] : [],
    );
  }
}

/**
 * Returns a relative key's first component, with its slash if it has one. The rest of the key does
 * not affect how it sorts among the directory's entries.
 */
function firstName(key: string): string {
  return key.slice(0, Math.min(key.indexOf("/") + 1 || Infinity, maxNameBytes + 1));
}
