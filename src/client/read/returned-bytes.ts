/**
 * Remembers which parts of a file version a reader has returned. If that version disappears, the reader
 * may continue with another one only if the two agree in those parts.
 *
 * The kernel keeps pages beyond a close. A program that reads a file may thus get its start from an
 * earlier handle's pages, and only the rest from its own handle. Such handles therefore share one record.
 */
import { pageBytes } from "../../blocks/pages.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";

const maxFiles = 20_000;
/** A file of up to one page of the kernel is cached whole or not at all. */
const kernelPageBytes = 4096;

interface Range {
  readonly from: number;
  readonly to: number;
}

/** The returned bytes, rounded out to the pages in which workers cache them. */
export class ReturnedBytes {
  /** Sorted, and not adjacent. */
  readonly ranges: Range[] = [];
  readonly #maxRanges: number;

  /** Beyond `maxRanges`, one range stands for all. */
  constructor(maxRanges = 256) {
    this.#maxRanges = maxRanges;
  }

  covers(from: number, to: number): boolean {
    return this.ranges.some((range) => range.from <= from && to <= range.to);
  }

  add(start: number, end: number): void {
    if (end <= start || this.covers(start, end)) return;
    const { ranges } = this;
    const from = start - (start % pageBytes);
    const to = Math.ceil(end / pageBytes) * pageBytes;
    const isFull = ranges.length === this.#maxRanges;
    const first = isFull ? 0 : ranges.findLastIndex((range) => range.to < from) + 1;
    const last = isFull ? ranges.length : ranges.findLastIndex((range) => range.from <= to) + 1;
    const joined = ranges.slice(first, last);
    ranges.splice(first, joined.length, {
      from: Math.min(from, joined[0]?.from ?? from),
      to: Math.max(to, joined.at(-1)?.to ?? to),
    });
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
