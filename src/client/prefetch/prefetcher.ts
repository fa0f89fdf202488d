/**
 * Chooses the files to prefetch, and hands them to the `Scheduler` in batches. Small files are
 * chosen from the listing of a leased directory. If a worker on this machine has one, only its
 * place is fetched, and if a remote worker has it, its content. Partitions of a data set, such as
 * zarr chunks, are chosen by the leader, because they can be spread over many directories.
 *
 * Invariants
 * 1. Prefetched data is keyed by inode, write id and size, so it cannot be mistaken for another
 *    version. Opening a file still selects the version and checks permissions.
 * 2. A read never fails because of a prefetch. It waits only for a load of its own small file from
 *    the UFS, or for that file's place. All reads that wait for the same batch share one timeout.
 * 3. Only a read starts a batch, so prefetching stops when the program stops reading.
 */
import pMap from "p-map";
import type { BlockClient } from "../../blocks/types.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import {
  isPartitionSize,
  maxPartitionBytes,
  partitionSamples,
} from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout, FileStatus } from "../../rpc/protocol/namespace.ts";
import type { LeaseHolder } from "../directory-leases/holder.ts";
import type { Entry, Listing } from "../metadata/listings.ts";
import { PageLoader, type PageLoaderOptions } from "../directory-leases/page-loader.ts";
import type { LocatedPages } from "../read/located-pages.ts";
import type { ReplicaChoice } from "../read/replica-choice.ts";
import { DirectoryScan, DirectoryScans, idleMs, type Part } from "./directory-scan.ts";
import { Scheduler, type SchedulerOptions } from "./scheduler.ts";
import { batchesOf, isSmallSize, rangeOf, type SmallFile, smallFileOf } from "./small-file.ts";

/** Concurrent requests of one batch for the content of files on one remote worker. */
const fetchesAtOnce = 4;
/** Minimum number of files worth prefetching. For fewer, reading on demand takes fewer requests. */
const minFiles = 4;
/** Locating this many files on a co-located worker costs little more than locating one. */
const maxLocatedSiblings = 64;
/** Queued small files are dropped once none has been read for this long. */
const abandonMs = 20_000;
/** Number of partitions whose reads are remembered. */
const maxRemembered = 20_000;

export interface PrefetcherOptions extends PageLoaderOptions, SchedulerOptions {
  /** Without directory leases, only partitions are prefetched. */
  readonly leaseHolder?: LeaseHolder | undefined;
  readonly blocks: BlockClient;
  readonly pages: LocatedPages;
  readonly replicas: ReplicaChoice;
}

export class Prefetcher {
  readonly scheduler: Scheduler;
  readonly #options: PrefetcherOptions;
  readonly #scans = new DirectoryScans();
  #smallReadMs = Number.NEGATIVE_INFINITY;
  /** When partitions were read. */
  readonly #partitionReadMs = lru<InodeId, number>(maxRemembered);
  /** The latest partitions that were read, oldest first, and how many were read without a pause. */
  #samples: InodeId[] = [];
  #partitionReads = 0;
  /** The leader has to list directories to judge the reads, so it is not asked after each. */
  #neededReads = partitionSamples;
  /** The partition after which the next batch starts. Undefined if nothing is left to load. */
  #cursor: InodeId | undefined;
  #partitionBatch: "none" | "running" | "due again" = "none";

  constructor(options: PrefetcherOptions) {
    this.#options = options;
    this.scheduler = new Scheduler(options);
  }

  /** Fills `target` from `position`, if the file's content was prefetched. */
  read(layout: FileLayout, target: Uint8Array, position: number): boolean {
    const file = smallFileOf(layout);
    return file !== undefined && this.scheduler.unread.read(file, target, position);
  }

  /** Records the first read of an open file, which may start prefetching its small neighbours. */
  onFirstRead(layout: FileLayout): void {
    const { leaseHolder, clock } = this.#options;
    const file = smallFileOf(layout);
    if (file === undefined || leaseHolder === undefined) return;
    this.scheduler.onUsed(file.inode);
    const entry = leaseHolder.listings.covered(file.inode);
    const directory = entry?.listing.directory ?? leaseHolder.demand.parents.get(file.inode);
    if (directory === undefined) return;
    const scan = this.#scans.get(directory) ?? new DirectoryScan();
    this.#smallReadMs = clock.monotonicMs();
    // Reads from before the lease count too, because each file that is read on demand costs more.
    scan.onRead(file.inode, this.#smallReadMs);
    const parts = entry ? scan.partsAt(entry.listing, entry.name, this.#has(file)) : [];
    this.#scans.keep(directory, scan);
    for (const part of parts) {
      const { listing } = entry!;
      const entries = part.names.flatMap((each) => listing.entries.get(each) ?? []);
      const mayCache = layout.cache !== false;
      const batch = this.scheduler.enqueue(() => this.#prefetch(listing, part, entries, mayCache));
      void batch.done.then(() => (part.endedMs = clock.monotonicMs()));
      const cold = entries.filter((each) => each.state === "unknown" && isCold(each.status));
      if (mayCache && this.scheduler.mayLoad) void this.#announce(cold, batch.done, batch.hurry);
    }
  }

  /**
   * Locates a small file on a co-located holder, together with the others of a small directory that
   * the holder has. This replaces the file's own request and moves no data, so unlike a batch it
   * needs no evidence that the others will be read. Never rejects.
   */
  async locateWithSiblings(layout: FileLayout): Promise<void> {
    const { leaseHolder, owners, pages, replicas } = this.#options;
    const file = smallFileOf(layout);
    const listing = file && leaseHolder?.listings.covered(file.inode)?.listing;
    if (file === undefined || listing === undefined || this.#has(file)) return;
    if (listing.entries.size > maxLocatedSiblings) return;
    const holder = replicas.inOrder(file.locations).find((id) => owners.isNear(id));
    const scan = this.#scans.get(listing.directory);
    // Ask once, because the holder may have evicted the files.
    if (holder === undefined || scan?.isLocated !== false) return;
    scan.isLocated = true;
    const shared = await owners.shared(holder).catch(() => undefined);
    if (shared === undefined) return;
    const siblings = [...listing.entries.values()]
      .flatMap(({ layout: its }) => (its && smallFileOf(its)) ?? [])
      .filter((each) => each.inode !== file.inode && each.locations.includes(holder));
    const missing = siblings.filter((each) => !this.#has(each));
    if (missing.length > 0) await pages.locate(shared, [file, ...missing].map(rangeOf));
  }

  /** Records that half of a file has been read. Reading only headers prefetches no partitions. */
  onHalfRead({ status: { inode, size }, ufs, cache }: FileLayout): void {
    if (!isPartitionSize(size) || ufs === undefined || cache === false) return;
    if (this.#wasRead(inode)) return;
    this.#partitionReadMs.set(inode, this.#options.clock.monotonicMs());
    if (!this.scheduler.onUsed(inode)) this.#cursor = inode;
    if (!this.#wasRead(this.#samples.at(-1))) {
      this.#partitionReads = 0;
      this.#neededReads = partitionSamples;
    }
    this.#samples = [...this.#samples, inode].slice(-partitionSamples);
    if (++this.#partitionReads >= this.#neededReads) this.#schedulePartitions();
  }

  close(): void {
    this.#smallReadMs = Number.NEGATIVE_INFINITY;
    this.#cursor = undefined;
  }

  #wasRead(partition: InodeId | undefined): boolean {
    const atMs = partition && this.#partitionReadMs.get(partition);
    return atMs !== undefined && this.#options.clock.monotonicMs() - atMs < idleMs;
  }

  /** Runs one batch of partitions at a time, because each continues where the last one ended. */
  #schedulePartitions(): void {
    const isRunning = this.#partitionBatch !== "none";
    this.#partitionBatch = isRunning ? "due again" : "running";
    if (isRunning) return;
    this.scheduler.enqueue(() =>
      this.#loadPartitions().finally(() => {
        const isDue = this.#partitionBatch === "due again";
        this.#partitionBatch = "none";
        if (isDue) this.#schedulePartitions();
      }),
    );
  }

  async #loadPartitions(): Promise<void> {
    const { unread, budgetBytes, mayLoad } = this.scheduler;
    const [after, maxBytes] = [this.#cursor, unread.freeBytes(budgetBytes)];
    if (after === undefined || maxBytes <= 0 || !mayLoad) return;
    const partitions = { samples: this.#samples, reads: this.#partitionReads, after, maxBytes };
    const wasRead = (inode: InodeId) => this.#wasRead(inode);
    const { loaded, isSparse } = await this.scheduler.load({ partitions }, wasRead);
    // A client cannot tell a hit from a miss, so it backs off while the leader finds nothing to load.
    const hadBudget = maxBytes >= Math.min(maxPartitionBytes, budgetBytes / 2);
    if (isSparse || (loaded.length === 0 && hadBudget)) this.#neededReads = 2 * partitions.reads;
    if (this.#cursor === after) this.#cursor = loaded.at(-1)?.inode;
  }

  get #isActive(): boolean {
    return this.#options.clock.monotonicMs() - this.#smallReadMs < abandonMs;
  }

  #has(file: SmallFile): boolean {
    const { pages } = this.#options;
    return this.scheduler.unread.hasContent(file) || pages.has(rangeOf(file), file.size);
  }

  #isWanted({ listing, inode }: Entry): boolean {
    return this.#isActive && this.#scans.get(listing.directory)?.wasRead(inode) === false;
  }

  async #prefetch(listing: Listing, part: Part, entries: Entry[], mayCache: boolean) {
    if (entries.filter((entry) => this.#isWanted(entry)).length < minFiles) return;
    const missing = (await this.#gather(entries)).filter((entry) => this.#isWanted(entry));
    if (missing.length === 0 || !mayCache || !this.scheduler.mayLoad) return;
    await this.#announce(missing, this.#loadAndGather(listing, part, missing));
  }

  /** Makes readers of these files wait for `work`, instead of loading each file themselves. */
  async #announce(entries: readonly Entry[], work: Promise<void>, hurry?: () => void) {
    let waiting: Promise<void> | undefined;
    const wait = () => {
      hurry?.();
      return (waiting ??= this.scheduler.waitFor(work));
    };
    for (const entry of entries) entry.untilPrefetched ??= wait;
    await work.finally(() => {
      for (const entry of entries) entry.untilPrefetched = undefined;
    });
  }

  async #loadAndGather(listing: Listing, { after, names }: Part, entries: Entry[]): Promise<void> {
    const { directory } = listing;
    const leaseHolder = this.#options.leaseHolder!;
    const { loading, listings } = leaseHolder;
    // Reserve the budget first, because several batches run at once.
    const { unread, budgetBytes } = this.scheduler;
    const fitting = entries.filter(({ inode, status }) =>
      unread.add(inode, status.size, budgetBytes),
    );
    if (fitting.length === 0) return;
    const files = { directory, inodes: fitting.map(({ inode }) => inode) };
    await this.scheduler.load({ files }, (inode) => unread.get(inode) === undefined);
    const missing = await this.#gather(entries);
    if (missing.length === 0) return;
    // List the files again, to get their attributes and locations now that they are cached.
    while (loading.has(directory)) await loading.get(directory);
    if (!this.#isActive || listings.of(directory) !== listing) return;
    const request = { after, limit: names.length, namesOnly: true };
    await new PageLoader(this.#options, leaseHolder).load(directory, request);
    await this.#gather(missing);
  }

  /**
   * Prefetches the small files among `entries` that a worker has cached. Returns those that are
   * still missing, or whose layouts are unknown.
   */
  async #gather(entries: readonly Entry[]): Promise<Entry[]> {
    const missing: Entry[] = [];
    const files = new Map<SmallFile, Entry>();
    for (const entry of entries) {
      const { layout, status } = entry;
      const file = layout && smallFileOf(layout);
      if (file !== undefined) files.set(file, entry);
      else if (!layout && status.kind === "file" && isSmallSize(status.size)) missing.push(entry);
    }
    await this.#options.owners.ready();
    const left = () => [...files.keys()].filter((file) => !this.#has(file));
    const isWanted = (file: SmallFile) => this.#isWanted(files.get(file)!);
    const sources = new Map(left().map((file) => [file, this.#sourcesOf(file)]));
    for (const round of [0, 1]) {
      const byWorker = new Map<WorkerId, SmallFile[]>();
      for (const file of left()) {
        const worker = sources.get(file)?.[round];
        if (worker !== undefined) byWorker.set(worker, [...(byWorker.get(worker) ?? []), file]);
      }
      await Promise.all(Array.from(byWorker, ([id, its]) => this.#getFrom(id, its, isWanted)));
    }
    return [
      ...missing,
      ...left()
        .filter(isWanted)
        .map((file) => files.get(file)!),
    ];
  }

  /** Returns the nearest holder, which saves the owner a copy, and then the owner. */
  #sourcesOf({ locations, placedBy }: SmallFile): WorkerId[] {
    const { replicas, owners } = this.#options;
    const holders = replicas.inOrder(locations);
    const all = placedBy ? [...holders.slice(0, 1), ...owners.of(placedBy).slice(0, 1)] : holders;
    return [...new Set(all)].filter((id) => !replicas.isDown(id));
  }

  /** Gets the places of files from a co-located worker, or their content from a remote one. */
  async #getFrom(worker: WorkerId, files: SmallFile[], isWanted: (file: SmallFile) => boolean) {
    const { owners, pages, logger } = this.#options;
    const shared = this.#isActive ? await owners.shared(worker) : undefined;
    if (shared !== undefined) return pages.locate(shared, files.map(rangeOf));
    const fetch = (batch: SmallFile[]) => this.#fetchBatch(worker, batch.filter(isWanted));
    await pMap(batchesOf(files), fetch, { concurrency: fetchesAtOnce }).catch((err: unknown) =>
      logger.debug({ err, worker }, "prefetch failed"),
    );
  }

  /** Fetches as many files as fit in the budget. */
  async #fetchBatch(worker: WorkerId, batch: readonly SmallFile[]): Promise<void> {
    const { unread, budgetBytes } = this.scheduler;
    const contents = batch.flatMap((file) => unread.reserve(file, budgetBytes) ?? []);
    if (contents.length === 0) return;
    const reads = contents.map(({ file }) => ({ ...rangeOf(file), cache: false }));
    const request = { reads, token: batch[0]!.token };
    try {
      const found = await this.#options.blocks.readBatch?.(worker, request);
      for (const [index, content] of contents.entries()) content.bytes = found?.[index];
    } finally {
      for (const { file, bytes } of contents) if (bytes === undefined) unread.delete(file.inode);
    }
  }
}

/** A small file without attributes has not been read before, so a batch will have to load it. */
function isCold({ kind, size, attributesPending }: FileStatus): boolean {
  return kind === "file" && isSmallSize(size) && attributesPending === true;
}
