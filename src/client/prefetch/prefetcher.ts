/**
 * Chooses the files to prefetch, and hands them to the `FetchQueue` in batches. Small files are
 * chosen from the listing of a leased directory. If a worker on this machine has one, only its
 * location is fetched, and if a remote worker has it, its content. For larger files, see
 * partitions.ts.
 *
 * Invariants
 * 1. Prefetched data is keyed by inode, write id and size, so it cannot be mistaken for another
 *    version. Opening a file still selects the version and checks permissions.
 * 2. A read never fails because of a prefetch, and never waits for a batch.
 * 3. Only a read starts a batch, so prefetching stops when the program stops reading.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { LeaseHolder } from "../directory-leases/holder.ts";
import { type Entry, type Listing, positionOfRead } from "../metadata/listings.ts";
import { PageLoader } from "../directory-leases/page-loader.ts";
import type { ReadRange } from "../file-system.ts";
import type { ReplicaChoice } from "../read/replica-choice.ts";
import { Credit } from "./credit.ts";
import {
  type ColdFile,
  DirectoryScan,
  DirectoryScans,
  idleMs,
  minFiles,
  type Part,
} from "./directory-scan.ts";
import { Partitions } from "./partitions.ts";
import type { FetchQueue, FetchQueueOptions } from "./queue.ts";
import { isSmallSize, smallFileOf } from "./small-file.ts";
import type { LeaseOptions } from "../directory-leases/unlisted.ts";

/** Locating this many files on a co-located worker costs little more than locating one. */
const maxLocatedSiblings = 64;
/** Queued small files are dropped once none has been read for this long. */
const abandonMs = 20_000;
/** Number of data sets whose credit is remembered. */
const maxCredits = 1000;

export interface PrefetcherOptions extends LeaseOptions, FetchQueueOptions {
  /** Without directory leases, only partitions are prefetched. */
  readonly leaseHolder?: LeaseHolder | undefined;
  readonly queue: FetchQueue;
  readonly replicas: ReplicaChoice;
}

export class Prefetcher {
  readonly #queue: FetchQueue;
  readonly #options: PrefetcherOptions;
  readonly #scans = new DirectoryScans();
  #smallReadMs = Number.NEGATIVE_INFINITY;
  readonly #credits = lru<string, { credit: Credit; usedMs: number }>(maxCredits);
  readonly #partitions: Partitions;

  constructor(options: PrefetcherOptions) {
    this.#options = options;
    this.#queue = options.queue;
    this.#partitions = new Partitions(this.#queue, options.clock);
  }

  /** Returns a range of the file's content, if that was prefetched. */
  read(layout: FileLayout, range: ReadRange): Uint8Array | undefined {
    const file = smallFileOf(layout);
    return file && this.#queue.unread.read(file.range, range);
  }

  /** Records the first read of an open file, which may start prefetching its small neighbours. */
  onFirstRead(layout: FileLayout): void {
    const { leaseHolder, clock } = this.#options;
    const file = smallFileOf(layout);
    if (file === undefined || leaseHolder === undefined) return;
    const { inode } = file.range.blockFile;
    this.#queue.onUsed(inode);
    const entry = leaseHolder.listings.covered(inode);
    const directory = entry?.listing.directory ?? leaseHolder.demand.parents.get(inode);
    if (directory === undefined) return;
    const scan = this.#scans.get(directory) ?? new DirectoryScan();
    this.#smallReadMs = clock.monotonicMs();
    // Reads from before the lease count too, because each file that is read on demand costs more.
    scan.onRead(
      { inode, size: file.range.length },
      this.#creditOf(directory, scan),
      this.#smallReadMs,
    );
    const parts = entry ? scan.partsAt(entry.listing, entry.name, this.#queue.has(file)) : [];
    this.#scans.keep(directory, scan);
    if (entry === undefined) return;
    const load = () => {
      if (layout.cache !== false) this.#loadNear(entry, scan);
    };
    for (const part of parts)
      this.#queue.enqueue(() => this.#survey(entry.listing, part).then(load));
    load();
  }

  /**
   * Locates a small file on a co-located holder, together with the others of a small directory that
   * the holder has. This replaces the file's own request and moves no data, so unlike a batch it
   * needs no evidence that the others will be read. Never rejects.
   */
  async locateWithSiblings(layout: FileLayout): Promise<void> {
    const { leaseHolder, owners, replicas } = this.#options;
    const file = smallFileOf(layout);
    const listing = file && leaseHolder?.listings.covered(file.range.blockFile.inode)?.listing;
    if (file === undefined || listing === undefined || this.#queue.has(file)) return;
    if (listing.entries.size > maxLocatedSiblings) return;
    const holder = replicas.inOrder(file.range.holders).find((id) => owners.isNear(id));
    const scan = this.#scans.get(listing.directory);
    // Ask once, because the holder may have evicted the files.
    if (holder === undefined || scan?.isLocated !== false) return;
    scan.isLocated = true;
    const missing = [...listing.entries.values()]
      .flatMap(({ layout: its, inode }) =>
        its && inode !== layout.status.inode ? (smallFileOf(its) ?? []) : [],
      )
      .filter((each) => each.range.holders.includes(holder) && !this.#queue.has(each));
    if (missing.length > 0)
      await Promise.allSettled([file, ...missing].map((each) => this.#queue.locate(holder, each)));
  }

  /** Records that half of a file has been read. Reading only headers prefetches no partitions. */
  onHalfRead(layout: FileLayout): void {
    this.#partitions.onHalfRead(layout);
  }

  close(): void {
    this.#smallReadMs = Number.NEGATIVE_INFINITY;
    this.#partitions.close();
  }

  #creditOf(directory: InodeId, scan: DirectoryScan): Credit {
    const status = scan.dataSet === undefined ? this.#options.cache.status(directory) : undefined;
    if (status !== undefined) scan.dataSet = `${status.mountId}/${status.parent}`;
    const [key, usedMs] = [scan.dataSet ?? `${directory}`, this.#smallReadMs];
    const known = this.#credits.get(key);
    const credit = known && usedMs - known.usedMs <= idleMs ? known.credit : new Credit();
    this.#credits.set(key, { credit, usedMs });
    return credit;
  }

  get #isActive(): boolean {
    return this.#options.clock.monotonicMs() - this.#smallReadMs < abandonMs;
  }

  #isWanted({ listing, inode }: Entry): boolean {
    return this.#isActive && this.#scans.get(listing.directory)?.wasRead(inode) === false;
  }

  /** Prefetches the cached files of a part, and notes the others in it. */
  async #survey(listing: Listing, part: Part): Promise<void> {
    const { unread } = this.#queue;
    const entries = part.names.flatMap((name) => listing.entries.get(name) ?? []);
    try {
      if (entries.filter((entry) => this.#isWanted(entry)).length < minFiles) return;
      // Files that were used or written before may be cached, and then need no credit.
      if (entries.filter(lacksOnlyLayout).length >= minFiles) {
        const request = { after: part.after, limit: part.names.length, namesOnly: true };
        await new PageLoader(this.#options, this.#options.leaseHolder!).load(
          listing.directory,
          request,
        );
      }
      const missing = new Set(await this.#gather(entries));
      part.cold = entries
        .filter((entry) => missing.has(entry) && !unread.isLoading(entry.inode))
        .map(({ name, inode, status }) => ({ name, inode, size: status.size }));
    } finally {
      part.endedMs = this.#options.clock.monotonicMs();
    }
  }

  /** Queues loads of the files near one that was read, as far as credit and budget allow. */
  #loadNear({ listing, name }: Entry, scan: DirectoryScan): void {
    while (scan.hasColdNear(name) && this.#queue.mayLoad) {
      const { unread, budgetBytes } = this.#queue;
      const taken = scan.takeCold(name, { budgetBytes, freeBytes: unread.freeBytes(budgetBytes) });
      if (taken.length === 0) return;
      // Reserve the budget now, because several batches run at once.
      for (const { inode, size } of taken) unread.add(inode, size, budgetBytes);
      this.#queue.enqueue(() => this.#load(listing, scan, taken));
    }
  }

  /**
   * Has files loaded from the UFS, and caches their attributes, layouts and locations or content.
   */
  async #load(listing: Listing, scan: DirectoryScan, taken: readonly ColdFile[]): Promise<void> {
    const { directory } = listing;
    const leaseHolder = this.#options.leaseHolder!;
    const { listings } = leaseHolder;
    const { unread, mayLoad } = this.#queue;
    const wasRead = (inode: InodeId) => unread.get(inode) === undefined;
    const notLoaded = new Set(taken.map(({ inode }) => inode));
    const inodes = [...notLoaded].filter((inode) => !wasRead(inode));
    try {
      if (inodes.length === 0 || !mayLoad || !this.#isActive) return;
      const files = { directory, inodes };
      const { loaded, located } = await this.#queue.load({ files }, wasRead);
      for (const { inode } of loaded) notLoaded.delete(inode);
      // As with a page of the listing, the lease must have been held throughout.
      if (located === undefined || listings.of(directory) !== listing) return;
      for (const layout of located.layouts) {
        const { status } = layout;
        if (listings.covered(status.inode)?.listing !== listing) continue;
        listings.update(status.inode, status, positionOfRead(located.appliedIndex));
        leaseHolder.onLayout(layout, located.token);
      }
    } finally {
      for (const inode of notLoaded) {
        scan.refund(inode);
        unread.delete(inode);
      }
    }
    await this.#gather(inodes.flatMap((inode) => listings.covered(inode) ?? []));
  }

  /**
   * Prefetches the small files among `entries` that a worker has cached. Returns those that are
   * still missing, or whose layouts are unknown.
   */
  async #gather(entries: readonly Entry[]): Promise<Entry[]> {
    const isMissing = async (entry: Entry) => {
      const { layout, status } = entry;
      if (layout === undefined) return status.kind === "file" && isSmallSize(status.size);
      const [file, isWanted] = [smallFileOf(layout), () => this.#isWanted(entry)];
      if (file === undefined || !this.#isActive) return false;
      return !(await this.#queue.want(file, { purpose: "neighbour", isWanted })) && isWanted();
    };
    const outcomes = await Promise.all(entries.map(isMissing));
    return entries.filter((_, index) => outcomes[index]);
  }
}

function lacksOnlyLayout({ state, status, isLocated }: Entry): boolean {
  return !isLocated && state !== "unknown" && status.kind === "file" && isSmallSize(status.size);
}
