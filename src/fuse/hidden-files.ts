/**
 * Files that lose a name while a program has them open, as libfuse 2 has it: it does not remove the name, it renames the file to a
 * hidden one, asks for that, and removes it when the file is closed. Others would see these names, and had to clean up after a mount
 * that was killed. So the name is removed at once, and what is hidden is known here alone.
 *
 * Invariants
 * 1. What somebody else calls so is a file like any other. libfuse counts its names up, and has the file open.
 * 2. A directory stays as long as a file is hidden in it: without it libfuse has no path for that file, and the binding ends the
 *    process when it is given none.
 * 3. libfuse removes a hidden name with the last handle that it knows of, and goes on using it for opens that were in flight: it is
 *    known until these are closed, too.
 */
import { WeirError } from "../lib/errors.ts";
import type { InodeId } from "../lib/ids.ts";
import type { Place } from "./operations.ts";

/** The number of a node, and how many names there were. */
const pattern = /^\.fuse_hidden[0-9a-f]{8}([0-9a-f]{8})$/;
/** Names that are on their way at a time come in any order. */
const maxAtOnce = 64;

interface Hidden {
  readonly inode: InodeId;
  readonly directory: InodeId;
  /** libfuse until it removes the name, and each who opens the file by it. */
  users: number;
}

export class HiddenFiles {
  readonly #files = new Map<string, Hidden>();
  /** Handles that were opened by a hidden name. */
  readonly #names = new Map<number, string>();
  #count = 0;

  /** Whether a file is to be hidden by its new name. */
  isHiding(name: string): boolean {
    const count = Number.parseInt(pattern.exec(name)?.[1] ?? "", 16);
    return Math.abs(count - this.#count) <= maxAtOnce && !this.#files.has(name);
  }

  hide({ parent: directory, name }: Place, inode: InodeId): void {
    this.#files.set(name, { inode, directory, users: 1 });
    this.#count = Math.max(this.#count, Number.parseInt(pattern.exec(name)![1]!, 16));
  }

  get isEmpty(): boolean {
    return this.#files.size === 0;
  }

  inodeOf(name: string | undefined): InodeId | undefined {
    return name === undefined ? undefined : this.#files.get(name)?.inode;
  }

  /** @throws WeirError `NotEmpty` when something is hidden in a directory that is to be taken away */
  needNoneIn(directory: InodeId): void {
    if ([...this.#files.values()].every((each) => each.directory !== directory)) return;
    const why = "a file that was in it is still open";
    throw new WeirError("NotEmpty", `Cannot remove inode ${String(directory)}: ${why}`);
  }

  /** Opens a file by its last name, hidden or not; answers the handle. */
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

  /** One of its users is done with a name. Answers whether it is a hidden one. */
  forget(name: string): boolean {
    const file = this.#files.get(name);
    if (file !== undefined && --file.users === 0) this.#files.delete(name);
    return file !== undefined;
  }
}
