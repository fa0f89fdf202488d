/**
 * Open directory handles. The masters forget a removed directory at once, but fstat(2) must still
 * work on it, so the last attributes of each open directory are retained. So are those of the directories
 * that this mount has removed last, since one may be a program's working directory.
 */
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Caller, FileStatus } from "../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../operations.ts";
import type { SavedState, SavedTable } from "../saved-state.ts";
import type { CachedListings } from "./caching/cached-listings.ts";
import { openFlag } from "./protocol/structures.ts";
import { type Cursor, DirectoryStream } from "./directory-stream.ts";

/** State shared by all handles of a directory. */
interface Opened {
  readonly inode: InodeId;
  status?: FileStatus;
  handles: number;
}

interface SavedDirectory {
  readonly inode: InodeId;
  readonly caller: Caller | undefined;
  readonly status: FileStatus | undefined;
  readonly cursor: Cursor | undefined;
  /** Whether the handle reads and fills the kernel's cache of the listing. */
  readonly usesCache: boolean;
}

export class OpenDirectories {
  readonly #byHandle = new Map<
    number,
    { opened: Opened; stream: DirectoryStream; saved: SavedDirectory }
  >();
  readonly #byInode = new Map<InodeId, Opened>();
  readonly #removed = lru<InodeId, FileStatus>(1024);
  readonly #saved: SavedTable<SavedDirectory>;
  readonly #listings: CachedListings;
  #nextHandle = 1;

  constructor(operations: PosixOperations, state: SavedState, listings: CachedListings) {
    this.#listings = listings;
    this.#saved = state.table("directories");
    for (const [handle, saved] of this.#saved.inherited) {
      this.#enter(handle, saved.caller ? operations.as(saved.caller) : operations, saved);
      this.#nextHandle = Math.max(this.#nextHandle, handle + 1);
      if (saved.usesCache) listings.expire(saved.inode);
    }
  }

  /**
   * Opens a directory, and returns its handle and FOPEN_… flags. `status` is undefined if it has
   * already been removed.
   */
  open(
    inode: InodeId,
    by: PosixOperations,
    status: FileStatus | undefined,
  ): { handle: number; flags: number } {
    const { flags, names } = this.#listings.open(inode, by.files);
    const usesCache = (flags & openFlag.cacheDirectory) !== 0;
    // The kernel may return the first names from its cache, lose that cache, and send READDIR for
    // the rest. The stream has returned nothing by then, so it needs these names to find its place.
    const cursor = names && { from: 0, names };
    const saved = { inode, caller: by.caller, status, usesCache, cursor };
    this.#enter(this.#nextHandle, by, saved);
    this.#saved.set(this.#nextHandle, saved);
    return { handle: this.#nextHandle++, flags };
  }

  /** Must be awaited before the empty reply that ends a listing. */
  async ended(handle: number): Promise<void> {
    const saved = this.#byHandle.get(handle)?.saved;
    if (saved?.usesCache === true) await this.#listings.ended(saved.inode);
  }

  /**
   * Records that entries [from, to) were sent to the kernel, so that the listing can resume at any
   * of them if the FUSE process restarts.
   */
  listed(handle: number, from: number, to: number): void {
    const open = this.#byHandle.get(handle);
    if (open === undefined || to <= from) return;
    this.#saved.set(handle, { ...open.saved, cursor: open.stream.cursor(from, to) });
  }

  #enter(handle: number, by: PosixOperations, saved: SavedDirectory): void {
    const { inode, status, cursor } = saved;
    const stream = new DirectoryStream((after) => by.files.list(inode, after), cursor);
    const opened = this.#byInode.get(inode) ?? { inode, handles: 0 };
    opened.handles++;
    this.#byInode.set(inode, opened);
    this.#byHandle.set(handle, { opened, stream, saved });
    if (status !== undefined) this.note(status);
  }

  /** @throws WeirError `InvalidArgument` for a handle that is not open */
  streamOf(handle: number): DirectoryStream {
    const stream = this.#byHandle.get(handle)?.stream;
    if (stream !== undefined) return stream;
    const text = `Cannot read a directory: handle ${handle} is not open`;
    throw new WeirError("InvalidArgument", text);
  }

  /** Records attributes sent to the kernel, if the inode is an open directory. */
  note(status: FileStatus): void {
    const opened = this.#byInode.get(status.inode);
    if (opened !== undefined) opened.status = status;
  }

  /** Records the last attributes of a directory that this mount has removed. */
  removed(status: FileStatus): void {
    this.#removed.set(status.inode, status);
  }

  /** Returns the last recorded attributes of a directory that is open or was just removed. */
  lastOf(inode: InodeId): FileStatus | undefined {
    return this.#byInode.get(inode)?.status ?? this.#removed.get(inode);
  }

  close(handle: number, { isUndelivered = false } = {}): void {
    const open = this.#byHandle.get(handle);
    if (open === undefined) return;
    const { opened, saved } = open;
    if (saved.usesCache) this.#listings.close(opened.inode, isUndelivered);
    this.#byHandle.delete(handle);
    this.#saved.delete(handle);
    if (--opened.handles === 0) this.#byInode.delete(opened.inode);
  }
}
