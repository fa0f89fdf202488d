/**
 * Keeps the kernel from showing bytes that nobody wrote at the end of a growing file.
 *
 * The kernel fills the rest of a file's last page with zeros, and hides them only by the file's size.
 * It raises that size before it repairs the page, so a concurrent reader can get the zeros:
 *
 * - Another mount appends. Reader A asks for the size. The kernel stores it, and then drops the
 *   file's pages one by one. Reader B copies the last page meanwhile.
 * - This mount appends. The kernel copies the bytes into the page. Before it sends WRITE, an open
 *   drops the page, and a reader fetches it again (read-order.ts).
 * - Both append. The kernel puts this mount's bytes where the other mount's belong.
 *
 * Invariant: no reply raises the size of a file that is open for reading until such a page is gone.
 */
import type { Clock } from "../../../lib/clock.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { pageBytes } from "../protocol/negotiation.ts";

/**
 * A drop cannot pass a page that the waiting write has locked. That is the write's last page, which
 * is not up to date and so does no harm. All earlier pages are gone by then.
 */
const writeWaitMs = 50;
/** A drop that takes longer is stuck behind a request that waits out an outage. */
const sizeWaitMs = 5000;

interface FileEnd {
  /** The kernel's size is at most this, and its pages have no filler before it. */
  size: number;
  /** The latest version whose size the kernel was told. */
  version: number;
  hasReader: boolean;
  /** The last page may have been cached since the latest drop began. */
  wasRead: boolean;
  /** The kernel may drop the pages at any moment, or has done so since the last repair. */
  isDisturbed: boolean;
  /** The drop that prepares for a larger size. */
  growth: { readonly size: number; readonly done: Promise<void> } | undefined;
}

export class FileEnds {
  readonly #files = new Map<InodeId, FileEnd>();
  readonly #held = new WeakSet<FileStatus>();
  readonly #dropPages: (inode: InodeId) => Promise<void>;
  readonly #clock: Clock;

  constructor(dropPages: (inode: InodeId) => Promise<void>, clock: Clock) {
    this.#dropPages = dropPages;
    this.#clock = clock;
  }

  /** Records an open. The pages of a file that was not open are valid, or are dropped by the open. */
  opened(status: FileStatus, use: { reads: boolean; keepsPages: boolean }): void {
    const { inode, size, version } = status;
    const file = this.#files.get(inode);
    if (file === undefined) {
      const first = { hasReader: use.reads, wasRead: use.keepsPages, isDisturbed: false };
      this.#files.set(inode, { ...first, size, version, growth: undefined });
      return;
    }
    file.hasReader ||= use.reads;
    file.isDisturbed ||= !use.keepsPages;
  }

  /** Records the close of a file's last handle. */
  closed(inode: InodeId): void {
    this.#files.delete(inode);
  }

  /** Records a read through the page cache that extends to the offset `to`. */
  read(inode: InodeId, to: number): void {
    const file = this.#files.get(inode);
    if (file !== undefined && to > file.size) file.wasRead = true;
  }

  /** Records a size that the kernel takes from a call of its own. */
  resized(inode: InodeId, size: number): void {
    const file = this.#files.get(inode);
    if (file !== undefined) file.size = size;
  }

  /** Records a write up to the offset `to`. Returns whether it makes the file longer. */
  extend(inode: InodeId, to: number): boolean {
    const file = this.#files.get(inode);
    if (file === undefined || to <= file.size) return false;
    file.size = to;
    return true;
  }

  /**
   * Drops the pages before the reply to a write that has made the file longer, if they may be wrong.
   * Returns undefined if that is unnecessary.
   */
  repair(inode: InodeId, { isMisplaced }: { isMisplaced: boolean }): Promise<void> | undefined {
    const file = this.#files.get(inode);
    if (!file?.hasReader || !file.wasRead || !(isMisplaced || file.isDisturbed)) return undefined;
    file.wasRead = false;
    return this.#drop(inode, writeWaitMs).then((isDone) => {
      file.isDisturbed = !isDone;
    });
  }

  /** Resolves when the kernel may be told the size in `status`. */
  async prepare(status: FileStatus): Promise<void> {
    const { inode, size } = status;
    const file = this.#files.get(inode);
    while (file !== undefined && isUnsafe(file, size)) {
      file.growth ??= { size, done: this.#grow(inode, file, size) };
      const { growth } = file;
      await growth.done;
      if (growth.size >= size) return;
    }
  }

  /**
   * Returns the attributes for a reply that cannot wait for `prepare`, with the old size if necessary.
   * A LOOKUP may hold the lock of the mount's root, which a drop needs.
   */
  shown(status: FileStatus): FileStatus {
    const file = this.#files.get(status.inode);
    if (file === undefined) return status;
    if (isUnsafe(file, status.size)) {
      const held = { ...status, size: file.size };
      this.#held.add(held);
      return held;
    }
    file.isDisturbed ||= file.size !== status.size;
    // In the same version, a smaller size predates a write, and the kernel ignores the reply.
    if (status.size > file.size || status.version > file.version) file.size = status.size;
    file.version = Math.max(file.version, status.version);
    return status;
  }

  /** Whether `shown` held the size back. The kernel must ask again before it uses the attributes. */
  isHeld(status: FileStatus): boolean {
    return this.#held.has(status);
  }

  /** Records that the pages are being dropped for another reason. */
  disturb(inode: InodeId): void {
    const file = this.#files.get(inode);
    if (file !== undefined) file.isDisturbed = true;
  }

  /** The handles follow the size once it was reported, so a page that is read again has all bytes. */
  async #grow(inode: InodeId, file: FileEnd, size: number): Promise<void> {
    file.wasRead = false;
    file.isDisturbed = true;
    await this.#drop(inode, sizeWaitMs);
    file.size = Math.max(file.size, size);
    file.growth = undefined;
  }

  /** Returns whether the drop has ended in time. If it fails, the next open drops the pages. */
  #drop(inode: InodeId, waitMs: number): Promise<boolean> {
    const { promise, resolve } = Promise.withResolvers<boolean>();
    const cancel = this.#clock.after(waitMs, () => resolve(false));
    const end = () => resolve(true);
    this.#dropPages(inode).then(end, end);
    return promise.finally(cancel);
  }
}

function isUnsafe(file: FileEnd, size: number): boolean {
  return file.hasReader && size > file.size && file.size % pageBytes !== 0;
}
