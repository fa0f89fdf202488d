/**
 * Decides which files of a directory to prefetch. The sorted listing is divided into fixed-size
 * groups called parts. Reading a file triggers a prefetch of its part and the next one, which helps
 * whether files are read in order or shuffled. Does no I/O.
 */
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { maxBulkLoadFiles } from "../../rpc/protocol/bulk-reads.ts";

/** Prefetching starts when this many different files have been read. */
const leadingReads = 3;
/** After this long without a read, the directory's read history is reset. */
const idleMs = 60_000;
/**
 * How long after prefetching a group of files a cache miss may trigger the same prefetch again. By
 * then the files may have moved, or more prefetch memory may be free.
 */
const repeatMs = 5000;
/** Sorting the names of a changing directory is expensive, so it is done at most this often. */
const resortMs = 1000;

export interface Part {
  /** The directory entry that precedes `names`; undefined at the start of the directory. */
  readonly after: string | undefined;
  readonly names: readonly string[];
  /** When the prefetch of these files finished. Infinity until the caller sets it. */
  endedMs: number;
}

export class DirectoryScan {
  readonly #listing: { readonly names: readonly string[] };
  /** The names read in this pass over the directory. */
  readonly #read = new Set<string>();
  /** The groups of files already chosen for prefetching, keyed by each group's first name. */
  readonly #parts = new Map<string, Part>();
  #names: readonly string[] = [];
  #sortedMs = Number.NEGATIVE_INFINITY;
  #readMs = Number.NEGATIVE_INFINITY;

  /** `listing.names` is in byte order. */
  constructor(listing: { readonly names: readonly string[] }) {
    this.#listing = listing;
  }

  wasRead(name: string): boolean {
    return this.#read.has(name);
  }

  /** Records a file's first read after an open. Returns the groups of files to prefetch now. */
  onRead(name: string, isHit: boolean, nowMs: number): Part[] {
    const isMostlyRead = this.#read.size >= Math.max(leadingReads, this.#names.length / 2);
    const isNextPass = isMostlyRead && this.#read.has(name);
    if (isNextPass || nowMs - this.#readMs > idleMs) {
      this.#read.clear();
      this.#parts.clear();
    }
    this.#readMs = nowMs;
    if (this.#read.add(name).size < leadingReads) return [];
    if (nowMs - this.#sortedMs >= resortMs && this.#names !== this.#listing.names) {
      this.#names = this.#listing.names;
      this.#sortedMs = nowMs;
      this.#forgetRemoved();
    }
    const place = this.#placeOf(name);
    if (place === undefined) return [];
    const start = place - (place % maxBulkLoadFiles);
    return [start, start + maxBulkLoadFiles].flatMap((from) => {
      const first = this.#names[from];
      if (first === undefined) return [];
      const known = this.#parts.get(first);
      if (known !== undefined && (isHit || nowMs < known.endedMs + repeatMs)) return [];
      const names = this.#names.slice(from, from + maxBulkLoadFiles);
      const part = { after: this.#names[from - 1], names, endedMs: Number.POSITIVE_INFINITY };
      this.#parts.set(first, part);
      return part;
    });
  }

  #placeOf(name: string): number | undefined {
    const place = bisect(this.#names.length, (at) => this.#names[at]! < name);
    return this.#names[place] === name ? place : undefined;
  }

  #forgetRemoved(): void {
    if (this.#read.size > this.#names.length) this.#read.clear();
    for (const first of this.#parts.keys()) {
      if ((this.#placeOf(first) ?? 1) % maxBulkLoadFiles !== 0) this.#parts.delete(first);
    }
  }
}
