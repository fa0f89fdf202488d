/**
 * A client's table of the files that are open, being opened or being truncated, for all its users.
 *
 * Invariant: an inode has one `SharedFile`, from the first call that needs it until the last close.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { EditListener } from "../file-system.ts";
import type { InodeWriter } from "../write/inode-writer.ts";
import { SharedFile } from "./shared-file.ts";

export class SharedFiles {
  onEdited: EditListener | undefined;
  readonly #files = new Map<InodeId, SharedFile>();

  get size(): number {
    return this.#files.size;
  }

  get all(): SharedFile[] {
    return [...this.#files.values()];
  }

  get writers(): InodeWriter[] {
    return this.all.flatMap((file) => file.writer ?? []);
  }

  get(inode: InodeId): SharedFile | undefined {
    return this.#files.get(inode);
  }

  /** Returns the inode's entry, and adds one if there is none. */
  ensure(inode: InodeId): SharedFile {
    return this.#files.getOrInsertComputed(inode, () => new SharedFile(inode));
  }

  /** Removes an entry that has no handle and no call in progress. Returns whether it did. */
  removeIfUnused(file: SharedFile): boolean {
    const isUnused = file.handles.size === 0 && file.pins === 0 && this.get(file.inode) === file;
    return isUnused && this.#files.delete(file.inode);
  }
}
