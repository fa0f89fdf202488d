/**
 * Decides which files of a directory to prefetch. The sorted listing is divided into fixed-size
 * groups called parts. Once enough of the directory is in use, or it is read in order, reading a
 * file triggers a prefetch of its part and the next one. Files that are only in the UFS wait in
 * their part until a read finds enough credit for them. Does no I/O.
 */
import { LRUCache } from "lru-cache";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { InodeId } from "../../lib/ids.ts";
import {
  creditRatio,
  filesPerRead,
  maxBulkLoadFiles,
  minCreditRatio,
  nearNames,
} from "../../rpc/protocol/bulk-reads.ts";
import type { Credit } from "./credit.ts";

/** Prefetching starts no sooner than when this many different files have been read. */
const leadingReads = 3;
/** After this long without a read, the directory's read history is reset. */
export const idleMs = 60_000;
/**
 * How long after prefetching a group of files a cache miss may trigger the same prefetch again. By
 * then the files may have moved, or more prefetch memory may be free.
 */
const repeatMs = 5000;
/** Sorting the names of a changing directory is expensive, so it is done at most this often. */
const resortMs = 1000;
/** Limit on the files that all scans remember. A scan can outlive its listing, and keeps its names. */
const maxFiles = 2_000_000;

/** Minimum number of files worth prefetching. For fewer, reading on demand takes fewer requests. */
export const minFiles = 4;

export interface ColdFile {
  readonly name: string;
  readonly inode: InodeId;
  readonly size: number;
}

export interface Part {
  /** The directory entry that precedes `names`; undefined at the start of the directory. */
  readonly after: string | undefined;
  readonly names: readonly string[];
  /** The files that were not found in a cache, and have not been requested yet. In name order. */
  cold: ColdFile[];
  /** When the prefetch of these files finished. Infinity until the caller sets it. */
  endedMs: number;
}

interface ScannedListing {
  /** In byte order. May be only the first names of the directory. */
  readonly names: readonly string[];
  readonly self: { readonly status: { readonly size: number } };
}

export class DirectoryScan {
  /** Whether this pass has asked a co-located worker for the locations of all files. */
  isLocated = false;
  /** Names the data set that the directory belongs to, once that is known. */
  dataSet: string | undefined;
  readonly #id = Symbol();
  /** The files read in this pass over the directory. */
  readonly #read = new Set<InodeId>();
  /** The sizes of the unread files that are charged to `#credit`. */
  readonly #charged = new Map<InodeId, number>();
  #credit: Credit | undefined;
  /** The size of this directory that `#credit` knows of. */
  #countedFiles = 0;
  /** Whether `#credit` has stopped taking this directory as evidence for its siblings. */
  #isLeftOut = false;
  /** The indexes in `#names` of the latest reads. */
  #ranks: number[] = [];
  #isInUse = false;
  /** The groups of files already chosen for prefetching, keyed by each group's first name. */
  readonly #parts = new Map<string, Part>();
  #names: readonly string[] = [];
  #sortedMs = Number.NEGATIVE_INFINITY;
  #readMs = Number.NEGATIVE_INFINITY;

  /** The memory in use, in files. */
  get size(): number {
    return 100 + Math.max(this.#read.size, this.#names.length);
  }

  /** Returns whether this scan's history had expired at the latest read of `other`. */
  isIdleAt(other: DirectoryScan): boolean {
    return other.#readMs - this.#readMs > idleMs;
  }

  wasRead(inode: InodeId): boolean {
    return this.#read.has(inode);
  }

  /** Records a file's first read after an open. `credit` is that of the directory's data set. */
  onRead({ inode, size }: Omit<ColdFile, "name">, credit: Credit, nowMs: number): void {
    const isMostlyRead = this.#read.size >= Math.max(leadingReads, this.#names.length / 2);
    const isOver = (isMostlyRead && this.#read.has(inode)) || this.#read.size >= maxFiles;
    if (isOver || nowMs - this.#readMs > idleMs || credit !== this.#credit) {
      this.#credit = credit;
      credit.directories++;
      this.#countedFiles = 0;
      this.#isLeftOut = false;
      this.#charged.clear();
      this.#read.clear();
      this.#parts.clear();
      this.#ranks = [];
      this.#isInUse = false;
      this.isLocated = false;
    }
    this.#readMs = nowMs;
    if (!this.#read.has(inode)) credit.onRead(this.#id, size, this.#isLeftOut);
    this.#read.add(inode);
    this.refund(inode);
  }

  /** Returns the charge for a file that has been read, or that was not loaded after all. */
  refund(inode: InodeId): void {
    this.#credit!.unreadBytes -= this.#charged.get(inode) ?? 0;
    this.#charged.delete(inode);
  }

  hasColdNear(name: string): boolean {
    return this.#partsNear(name).some(({ cold }) => cold.length > 0);
  }

  /**
   * Takes the next batch of files to load for a reader of `name`, and charges them to the credit.
   * `freeBytes` of the client's `budgetBytes` are available.
   */
  takeCold(name: string, space: { freeBytes: number; budgetBytes: number }): ColdFile[] {
    const credit = this.#credit!;
    const parts = this.#partsNear(name);
    const cold = parts.flatMap((part) => part.cold).filter(({ inode }) => !this.#read.has(inode));
    const wanted = [
      ...cold.filter((file) => file.name > name),
      ...cold.filter((file) => file.name < name),
    ].slice(0, maxBulkLoadFiles);
    const freeBytes = Math.min(space.freeBytes, credit.limitBytes - credit.unreadBytes);
    let leftBytes = freeBytes;
    // A sibling may be another data set, so its reads pay for no more than one batch here.
    const [reads, files] = [this.#read.size, this.#countedFiles];
    const limitFiles = Math.max(maxBulkLoadFiles, creditRatio({ reads, files }) * reads);
    const freeFiles = Math.max(0, limitFiles - this.#charged.size);
    const taken = wanted.slice(0, freeFiles).filter(({ size }) => (leftBytes -= size) >= 0);
    // Save up, because a batch costs tasks and log entries however small it is.
    const isSmall =
      taken.length < minFiles ||
      freeFiles < limitFiles / 4 ||
      freeBytes < Math.min(credit.limitBytes, space.budgetBytes) / 4;
    if (isSmall && taken.length < wanted.length) return [];
    for (const { inode, size } of taken) {
      this.refund(inode);
      this.#charged.set(inode, size);
      credit.unreadBytes += size;
    }
    const gone = new Set(taken);
    for (const part of parts)
      part.cold = part.cold.filter((file) => !gone.has(file) && !this.#read.has(file.inode));
    return taken;
  }

  /** Returns the groups of files to prefetch after `onRead` of the file called `name`. */
  partsAt(listing: ScannedListing, name: string, isHit: boolean): Part[] {
    const nowMs = this.#readMs;
    if (nowMs - this.#sortedMs >= resortMs && this.#names !== listing.names) {
      this.#names = listing.names;
      this.#sortedMs = nowMs;
      this.#forgetRemoved();
    }
    const rank = this.#rankOf(name);
    if (rank === undefined) return [];
    const files = Math.max(this.#names.length, listing.self.status.size);
    this.#count(rank, files);
    if (!this.#isInUse) {
      const ranks = [...this.#ranks.filter((each) => each !== rank), rank].slice(-leadingReads);
      const isInOrder =
        ranks.length === leadingReads && Math.max(...ranks) - Math.min(...ranks) < nearNames;
      this.#ranks = ranks;
      this.#isInUse = this.#read.size >= Math.max(leadingReads, files / filesPerRead);
      if (!this.#isInUse && !isInOrder) return [];
    }
    return startsAt(rank).flatMap((from) => {
      const first = this.#names[from];
      if (first === undefined) return [];
      const known = this.#parts.get(first);
      if (known !== undefined && (isHit || nowMs < known.endedMs + repeatMs)) return [];
      const names = this.#names.slice(from, from + maxBulkLoadFiles);
      const part = {
        after: this.#names[from - 1],
        names,
        cold: [],
        endedMs: Number.POSITIVE_INFINITY,
      };
      this.#parts.set(first, part);
      return part;
    });
  }

  #count(rank: number, files: number): void {
    const [credit, reads] = [this.#credit!, this.#read.size];
    credit.onListed({ rank, files, countedFiles: this.#isLeftOut ? files : this.#countedFiles });
    this.#countedFiles = files;
    if (this.#isLeftOut || minCreditRatio * reads < files - reads) return;
    // The lowest ratio pays for the rest here. These reads would make a sample of siblings look dense.
    this.#isLeftOut = true;
    credit.leaveOut({ reads, files });
  }

  #partsNear(name: string): Part[] {
    const rank = this.#rankOf(name);
    if (rank === undefined) return [];
    return startsAt(rank).flatMap((from) => this.#parts.get(this.#names[from] ?? "") ?? []);
  }

  #rankOf(name: string): number | undefined {
    const rank = bisect(this.#names.length, (at) => this.#names[at]! < name);
    return this.#names[rank] === name ? rank : undefined;
  }

  #forgetRemoved(): void {
    if (this.#read.size > 2 * this.#names.length) this.#read.clear();
    for (const first of this.#parts.keys()) {
      if ((this.#rankOf(first) ?? 1) % maxBulkLoadFiles !== 0) this.#parts.delete(first);
    }
  }
}

/** Returns where the part of `rank` and the next part start. */
function startsAt(rank: number): number[] {
  const start = rank - (rank % maxBulkLoadFiles);
  return [start, start + maxBulkLoadFiles];
}

/** The scans of the directories that were read most recently. */
export class DirectoryScans {
  readonly #scans = new LRUCache<InodeId, DirectoryScan>({ maxSize: maxFiles });

  get(directory: InodeId): DirectoryScan | undefined {
    return this.#scans.peek(directory);
  }

  /** Stores a scan after each use, and drops idle ones. The cache takes the size only of a new entry. */
  keep(directory: InodeId, scan: DirectoryScan): void {
    this.#scans.delete(directory);
    for (;;) {
      const [oldest] = this.#scans.rvalues();
      if (oldest?.isIdleAt(scan) !== true) break;
      this.#scans.pop();
    }
    this.#scans.set(directory, scan, { size: Math.min(scan.size, maxFiles) });
  }
}
