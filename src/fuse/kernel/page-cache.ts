/**
 * What the kernel may keep of the bytes of files. Its page cache is one for each inode, whoever has it open, and versions of a
 * file are not to mix in it.
 *
 * Invariants
 * 1. The pages of an inode are of one version, `cached`, or follow from it by what this mount wrote: who opens a later one that
 *    others made begins without them. So what was closed elsewhere is seen by who opens the file here.
 * 2. Who opens another version than that which somebody still reads here goes past the cache.
 * 3. Who alone fills an empty file, and cannot read it, goes past the cache too: to put each byte there first is a third of what
 *    a large write costs. So does whoever opens a file while somebody writes it so.
 * 4. An open by invariant 2 leaves the pages alone that somebody writes to, and the first one behind a filler drops none: see
 *    read-order.ts for what a drop does to a write.
 */
import { dropOldest } from "../../lib/collections/drop-oldest.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { openFlag } from "./protocol/structures.ts";

/** Files whose pages are remembered; those of others are dropped when they are opened. */
const maxFiles = 100_000;

interface OpenFile {
  readonly inode: InodeId;
  /** The version that it reads now; undefined where it only writes. */
  readonly version: () => number | undefined;
  /** How, if at all: by the kernel's pages, `beside` them by invariant 2, or `past` them by invariant 3. */
  readonly writes: "cached" | "beside" | "past" | undefined;
  /** It fills the file past the pages, and nobody else has opened that since. */
  isAlone: boolean;
}

/** What is done through a handle. */
export interface Use {
  /** The version that it reads, at any time; absent where it only writes. */
  readonly reads?: (() => number) | undefined;
  readonly writes?: boolean;
}

export class PageCache {
  readonly #cached = new Map<InodeId, number>();
  /** Files that were filled past the pages and not opened since: nothing need be dropped, which might come as late as an append. */
  readonly #pageless = new Map<InodeId, true>();
  readonly #files = new Map<number, OpenFile>();
  /** Inode → its handles. */
  readonly #open = new Map<InodeId, Set<number>>();
  readonly #isOwn: (inode: InodeId, from: number, to: number) => boolean;
  /** Whether invariant 3 applies: before Linux 6.6 nobody could map what was opened so, and such writes left the pages as they were. */
  mayWritePast = false;

  /** `isOwn`: whether this mount alone made the versions of a file behind `from`, up to `to`. */
  constructor(isOwn: (inode: InodeId, from: number, to: number) => boolean) {
    this.#isOwn = isOwn;
  }

  /** Whether this mount has the file open. */
  isOpen(inode: InodeId): boolean {
    return this.#open.has(inode);
  }

  /** Whether the kernel may keep its pages for who opens this version. */
  has({ inode, version }: FileStatus): boolean {
    const cached = this.#cached.get(inode);
    return cached !== undefined && this.#isOwn(inode, cached, version);
  }

  /** The flags for a file that was opened. */
  open(handle: number, status: FileStatus, { reads, writes = false }: Use = {}): number {
    const { inode, version, size } = status;
    const others = [...(this.#open.get(inode) ?? [])].map((each) => this.#files.get(each)!);
    const isPageless = this.#pageless.delete(inode);
    const fillsAlone = writes && reads === undefined && size === 0 && others.length === 0;
    const isPast =
      (fillsAlone && this.mayWritePast) || others.some((each) => each.writes === "past");
    const isBeside = others.some((each) => (each.version() ?? version) !== version);
    const way = isPast ? "past" : isBeside ? "beside" : "cached";
    for (const each of others) each.isAlone = false;
    this.#enter(handle, {
      ...{ inode, version: () => reads?.(), writes: writes ? way : undefined },
      isAlone: isPast && fillsAlone,
    });
    if (isPast) {
      this.forget(inode);
      return openFlag.directIo;
    }
    // The kernel drops the pages even for such an open. That is good for sendfile(2), which reads by them in any case, but must not
    // come in the middle of a write to them (read-order.ts).
    const isWritten = others.some((each) => each.writes === "cached");
    if (isBeside) return openFlag.directIo | (isWritten ? openFlag.keepCache : 0);
    const isKept = isPageless || this.has(status);
    this.#cached.delete(inode);
    this.#cached.set(inode, version);
    dropOldest(this.#cached, maxFiles);
    return isKept ? openFlag.keepCache : 0;
  }

  /** Continues a handle of the previous serving process. */
  restore(handle: number, inode: InodeId, use: Use & { readonly isDirect: boolean }): void {
    const way = use.isDirect ? "past" : "cached";
    const writes = use.writes === true ? way : undefined;
    this.#enter(handle, { inode, version: () => use.reads?.(), writes, isAlone: false });
  }

  /**
   * Whoever has the file open reads this version from now on: makes the kernel forget what it has of earlier ones, unless it
   * follows from them by what this mount wrote.
   */
  async renew(status: FileStatus, drop: () => Promise<void>): Promise<void> {
    const { inode, version } = status;
    if (!this.has(status)) {
      // Who opens it meanwhile begins without them, too.
      this.#cached.delete(inode);
      await drop();
    }
    this.#cached.set(inode, version);
  }

  /** The kernel may have pages of what was written and lost: no version has them. */
  forget(inode: InodeId): void {
    this.#cached.delete(inode);
  }

  /** Answers whether others may have mapped pages while it wrote past them: of these some kernels keep what was there before. */
  close(handle: number): boolean {
    const file = this.#files.get(handle);
    if (file === undefined) return false;
    this.#files.delete(handle);
    const open = this.#open.get(file.inode)!;
    open.delete(handle);
    if (open.size === 0) this.#open.delete(file.inode);
    const wrotePast = file.writes === "past" || file.writes === "beside";
    if (wrotePast) this.forget(file.inode);
    if (file.isAlone) this.#pageless.set(file.inode, true);
    dropOldest(this.#pageless, maxFiles);
    return wrotePast && open.size > 0;
  }

  #enter(handle: number, file: OpenFile): void {
    this.#files.set(handle, file);
    const open = this.#open.get(file.inode);
    if (open === undefined) this.#open.set(file.inode, new Set([handle]));
    else open.add(handle);
  }
}
