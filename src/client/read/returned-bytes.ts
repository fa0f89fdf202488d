/**
 * Remembers which part of a file version a reader has returned. If that version disappears, the reader
 * may continue with another one only if the two agree in that part.
 *
 * The kernel keeps pages beyond a close. A program that reads a file may thus get its start from an
 * earlier handle's pages, and only the rest from its own handle. Such handles therefore share one record.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";

const maxFiles = 20_000;
/** A file of up to one page of the kernel is cached whole or not at all. */
const kernelPageBytes = 4096;

/** The smallest range [from, to) that covers all returned bytes. Empty while `to` is 0. */
export class ReturnedBytes {
  from = Infinity;
  to = 0;

  add(from: number, to: number): void {
    this.from = Math.min(this.from, from);
    this.to = Math.max(this.to, to);
  }
}

/** The records of the files that were last read into the kernel's page cache. */
export class PagedFiles {
  readonly #files = lru<InodeId, { version: number; bytes: ReturnedBytes }>(maxFiles);

  of({ inode, version, size }: FileStatus): ReturnedBytes {
    const known = this.#files.get(inode);
    if (known?.version === version) return known.bytes;
    const bytes = new ReturnedBytes();
    const isLatest = version > (known?.version ?? 0);
    if (isLatest && size > kernelPageBytes) this.#files.set(inode, { version, bytes });
    return bytes;
  }
}
