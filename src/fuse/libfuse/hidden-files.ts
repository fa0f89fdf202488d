/**
 * Files that are unlinked while open under libfuse 2. libfuse renames such a file to
 * `.fuse_hidden…` and unlinks it on close. Other clients would see those names, and a killed mount
 * would leak them. So Weir unlinks the file at once and keeps the hidden name only in memory.
 *
 * Invariants
 * 1. A user's file with such a name is an ordinary file. A rename by libfuse is recognized by its
 *    increasing counter and by the file being open.
 * 2. A directory with a hidden file cannot be removed. libfuse would have no path for the file,
 *    which crashes the binding.
 * 3. A hidden name stays valid until all handles opened through it are closed, because libfuse
 *    still uses it for opens that were in flight when it unlinked the name.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ParentAndName } from "../../client/path-names.ts";

/** Matches libfuse's node id followed by its counter of hidden names. */
const pattern = /^\.fuse_hidden[0-9a-f]{8}([0-9a-f]{8})$/;
/**
 * libfuse numbers its hidden names consecutively, but its renames can arrive out of order. A name
 * counts as libfuse's if its number is within this distance of the highest one seen.
 */
const maxAtOnce = 64;

interface Hidden {
  readonly inode: InodeId;
  readonly directory: InodeId;
  /** Reference count: one for libfuse until it unlinks the name, and one per handle. */
  users: number;
}

export class HiddenFiles {
  readonly #files = new Map<string, Hidden>();
  /** The `.fuse_hidden…` name of each handle that was opened through such a name. */
  readonly #names = new Map<number, string>();
  #count = 0;

  /** Returns whether a rename to `name` comes from libfuse hiding a file. */
  isHiding(name: string): boolean {
    const count = Number.parseInt(pattern.exec(name)?.[1] ?? "", 16);
    return Math.abs(count - this.#count) <= maxAtOnce && !this.#files.has(name);
  }

  hide({ parent: directory, name }: ParentAndName, inode: InodeId): void {
    this.#files.set(name, { inode, directory, users: 1 });
    this.#count = Math.max(this.#count, Number.parseInt(pattern.exec(name)![1]!, 16));
  }

  get isEmpty(): boolean {
    return this.#files.size === 0;
  }

  inodeOf(name: string | undefined): InodeId | undefined {
    return name === undefined ? undefined : this.#files.get(name)?.inode;
  }

  /** @throws WeirError `NotEmpty` if the directory contains a hidden file */
  requireNoneIn(directory: InodeId): void {
    if ([...this.#files.values()].every((each) => each.directory !== directory)) return;
    const reason = "a file that was in it is still open";
    throw new WeirError("NotEmpty", `Cannot remove inode ${directory}: ${reason}`);
  }

  /**
   * Calls `open` and returns its handle. If `name` is a `.fuse_hidden…` name tracked here, the name
   * stays valid until that handle is closed.
   */
  async open(name: string, open: () => Promise<number>): Promise<number> {
    const file = this.#files.get(name);
    if (file === undefined) return open();
    file.users++;
    try {
      const handle = await open();
      this.#names.set(handle, name);
      return handle;
    } catch (error) {
      this.forget(name);
      throw error;
    }
  }

  closed(handle: number): void {
    const name = this.#names.get(handle);
    this.#names.delete(handle);
    if (name !== undefined) this.forget(name);
  }

  /**
   * Drops one reference to a `.fuse_hidden…` name. Returns false if the name is not tracked here.
   */
  forget(name: string): boolean {
    const file = this.#files.get(name);
    if (file !== undefined && --file.users === 0) this.#files.delete(name);
    return file !== undefined;
  }
}
