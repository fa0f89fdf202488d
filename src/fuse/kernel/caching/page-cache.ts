/**
 * Decides how each open uses the kernel's page cache. All handles of an inode share its pages, and
 * different versions of a file must not mix there.
 *
 * Invariants
 * 1. An inode's pages hold one version (`#cached`) plus this mount's writes. Opening a later
 *    version from another client drops them, which gives close-to-open consistency.
 * 2. An open uses direct I/O while another handle still reads a different version.
 * 3. The sole, write-only handle of an empty file uses direct I/O to save a copy. While such a
 *    handle exists, other opens of the file use direct I/O too.
 * 4. Dropping pages can race with a write (read-order.ts), so two kinds of open skip it: an open of
 *    a different version while another handle writes through the cache, and the first open of a
 *    file that was written only with direct I/O.
 * 5. Opens keep the pages only once an earlier drop is known to have happened. The kernel drops them
 *    in the opening thread, after our reply. Thread A may be told to drop them and not run for a
 *    while. If thread B's open kept them meanwhile, B would read the old version.
 */
import { addToSet, deleteFromSet } from "../../../lib/collections/groups.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { type InodeId, isDataSetId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { openFlag } from "../protocol/structures.ts";

/** Maximum number of tracked files. Opening an untracked file drops its pages. */
const maxFiles = 400_000;

type FileVersion = Pick<FileStatus, "inode" | "version">;

interface OpenFile {
  readonly inode: InodeId;
  /** Returns the version that the handle reads, or undefined if it is write-only. */
  readonly version: () => number | undefined;
  /**
   * How the handle writes: through the page cache, directly because another handle reads a
   * different version (`divergent`), or directly because an empty file is being filled (`filling`).
   */
  readonly writes: "cached" | "divergent" | "filling" | undefined;
  /** The handle is filling an empty file with direct I/O, and nobody has opened the file since. */
  isSoleWriter: boolean;
}

/** The access mode of a handle. */
export interface Use {
  /** Returns the version that the handle reads. Absent if it is write-only. */
  readonly reads?: (() => number) | undefined;
  readonly writes?: boolean;
}

export class PageCache {
  readonly #cached = lru<InodeId, number>(maxFiles);
  /**
   * Files that were written with direct I/O only and so have no cached pages. Their next open skips
   * cache invalidation, which could race with an append.
   */
  readonly #pageless = lru<InodeId, true>(maxFiles);
  /** For open files whose pages may not have been dropped yet, the handles that were told to. */
  readonly #droppers = new Map<InodeId, Set<number>>();
  readonly #files = new Map<number, OpenFile>();
  /** The open handles of each inode. */
  readonly #open = new Map<InodeId, Set<number>>();
  readonly #isOwn: (inode: InodeId, from: number, to: number) => boolean;
  /**
   * Lets the sole writer of an empty file use direct I/O. Requires Linux 6.6: on older kernels,
   * direct I/O prevents mmap and leaves stale pages.
   */
  allowsDirectWrites = false;

  /** `isOwn` returns whether this mount wrote all versions in (from, to]. */
  constructor(isOwn: (inode: InodeId, from: number, to: number) => boolean) {
    this.#isOwn = isOwn;
  }

  /** Whether this mount has the file open. */
  isOpen(inode: InodeId): boolean {
    return this.#open.has(inode);
  }

  inodeOf(handle: number): InodeId | undefined {
    return this.#files.get(handle)?.inode;
  }

  /** Returns whether the cached pages are valid for this version. */
  has({ inode, version }: FileVersion): boolean {
    // The id of a data set's file stands for one content, even after a restart or a restore.
    if (isDataSetId(inode)) return true;
    const cached = this.#cached.get(inode);
    return cached !== undefined && this.#isOwn(inode, cached, version);
  }

  /**
   * Returns whether the open handles have reached this version, but the pages have not. While a handle
   * stays with replaced content, the pages are its own, and the others use direct I/O.
   */
  lagsBehind({ inode, version }: FileVersion): boolean {
    const handles = [...(this.#open.get(inode) ?? [])].map((each) => this.#files.get(each)!);
    const isReached = handles.every((each) => (each.version() ?? version) >= version);
    const isOlder = (this.#cached.get(inode) ?? 0) < version && !this.has({ inode, version });
    return handles.length > 0 && isReached && isOlder;
  }

  /** Registers a handle and returns its FOPEN_… flags. */
  open(handle: number, status: FileStatus, { reads, writes = false }: Use = {}): number {
    const { inode, version, size } = status;
    const others = [...(this.#open.get(inode) ?? [])].map((each) => this.#files.get(each)!);
    const isPageless = this.#pageless.delete(inode);
    const fillsEmptyFile = writes && reads === undefined && size === 0 && others.length === 0;
    const isFilling =
      (fillsEmptyFile && this.allowsDirectWrites) ||
      others.some((each) => each.writes === "filling");
    const isDivergent = others.some((each) => (each.version() ?? version) !== version);
    const mode = isFilling ? "filling" : isDivergent ? "divergent" : "cached";
    for (const each of others) each.isSoleWriter = false;
    this.#enter(handle, {
      inode,
      version: () => reads?.(),
      writes: writes ? mode : undefined,
      isSoleWriter: isFilling && fillsEmptyFile,
    });
    if (isFilling) {
      this.forget(inode);
      return openFlag.directIo;
    }
    // Without `keepCache`, the kernel drops the file's cached pages even on a direct I/O open. That
    // keeps sendfile(2), which always uses the page cache, from reading stale data. But keep the
    // pages if another handle writes through the cache, since a drop can race with a write
    // (read-order.ts).
    const isWritten = others.some((each) => each.writes === "cached");
    if (isDivergent) return openFlag.directIo | (isWritten ? openFlag.keepCache : 0);
    const keepsPages = isPageless || this.has(status);
    if (!isDataSetId(inode)) this.#cached.set(inode, version);
    if (!keepsPages && size > 0) this.#droppers.set(inode, new Set());
    const droppers = this.#droppers.get(inode)?.add(handle);
    return keepsPages && droppers === undefined ? openFlag.keepCache : 0;
  }

  /** Records a request on a handle, which shows that the kernel has completed its open. */
  used(inode: InodeId, handle: number): void {
    if (this.#droppers.get(inode)?.has(handle) === true) this.#droppers.delete(inode);
  }

  /** Registers a handle that was opened before this process took over the mount. */
  restore(handle: number, inode: InodeId, use: Use & { readonly isDirect: boolean }): void {
    const mode = use.isDirect ? "filling" : "cached";
    const writes = use.writes === true ? mode : undefined;
    this.#enter(handle, { inode, version: () => use.reads?.(), writes, isSoleWriter: false });
  }

  /**
   * Records that the file's open handles now read this version. Calls `drop` to invalidate the
   * kernel's cached pages if they hold different content.
   */
  async renew(status: FileVersion, drop: () => Promise<void>): Promise<void> {
    const { inode, version } = status;
    if (!this.has(status)) {
      // Mark the pages as invalid first, so that an open that arrives during the drop does not keep
      // them.
      this.#cached.delete(inode);
      await drop();
    }
    this.#cached.set(inode, version);
  }

  /** Marks the pages as invalid, for example after a failed write. The next open drops them. */
  forget(inode: InodeId): void {
    this.#cached.delete(inode);
  }

  /**
   * Unregisters a handle. Returns true if its writes bypassed the page cache and other handles are
   * still open, since their memory mappings may now be stale. `isUndelivered` means that the kernel
   * never got the reply to the open, and so has dropped nothing.
   */
  close(handle: number, { isUndelivered = false } = {}): boolean {
    const file = this.#files.get(handle);
    if (file === undefined) return false;
    if (isUndelivered) this.forget(file.inode);
    this.used(file.inode, handle);
    this.#files.delete(handle);
    deleteFromSet(this.#open, file.inode, handle);
    const wroteDirectly = file.writes === "filling" || file.writes === "divergent";
    if (wroteDirectly) this.forget(file.inode);
    if (file.isSoleWriter) this.#pageless.set(file.inode, true);
    return wroteDirectly && this.#open.has(file.inode);
  }

  #enter(handle: number, file: OpenFile): void {
    this.#files.set(handle, file);
    addToSet(this.#open, file.inode, handle);
  }
}
