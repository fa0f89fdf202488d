/**
 * The directories that programs have open. One that is removed meanwhile is gone at the masters at once, and fstat(2) is still to
 * tell of it: so what was last shown of each is kept.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/namespace.ts";
import type { DirectoryStream } from "./directory-stream.ts";

/** What the handles of a directory share. */
interface Opened {
  readonly inode: InodeId;
  status?: FileStatus;
  handles: number;
}

export class OpenDirectories {
  readonly #byHandle = new Map<number, { opened: Opened; stream: DirectoryStream }>();
  readonly #byInode = new Map<InodeId, Opened>();
  #nextHandle = 1;

  /** Answers its handle. */
  open(inode: InodeId, stream: DirectoryStream): number {
    const opened = this.#byInode.get(inode) ?? { inode, handles: 0 };
    opened.handles++;
    this.#byInode.set(inode, opened);
    this.#byHandle.set(this.#nextHandle, { opened, stream });
    return this.#nextHandle++;
  }

  /** @throws WeirError `InvalidArgument` for a handle that is not open */
  streamOf(handle: number): DirectoryStream {
    const stream = this.#byHandle.get(handle)?.stream;
    if (stream !== undefined) return stream;
    const text = `Cannot read a directory: handle ${String(handle)} is not open`;
    throw new WeirError("InvalidArgument", text);
  }

  /** The kernel is told this of an inode, open or not. */
  note(status: FileStatus): void {
    const opened = this.#byInode.get(status.inode);
    if (opened !== undefined) opened.status = status;
  }

  /** What it was told last; undefined where nobody has the directory open. */
  lastOf(inode: InodeId): FileStatus | undefined {
    return this.#byInode.get(inode)?.status;
  }

  close(handle: number): void {
    const opened = this.#byHandle.get(handle)?.opened;
    if (opened === undefined) return;
    this.#byHandle.delete(handle);
    if (--opened.handles === 0) this.#byInode.delete(opened.inode);
  }
}
