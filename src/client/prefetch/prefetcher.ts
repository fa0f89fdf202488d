/**
 * When a program reads small files in a directory on which this client has a lease, prefetches the
 * directory's other small files. If a worker on this machine has a file, only its location is
 * fetched. If a remote worker has it, its content is fetched. Otherwise a worker is asked to load
 * it from the UFS.
 *
 * Invariants
 * 1. Prefetched data is keyed by inode, write id and size, so it cannot be mistaken for another
 *    version. Opening a file still selects the version and checks permissions.
 * 2. A read never fails because of a prefetch. It waits only for a load of its own file from the
 *    UFS, and all reads that wait for the same batch share a timeout of `maxWaitMs`.
 */
import pMap from "p-map";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { Entry, Listing } from "../directory-leases/listings.ts";
import { DirectoryScan, type Part } from "./directory-scan.ts";
import { batchesOf, FetchedFiles } from "./fetched-files.ts";
import { LocatedFiles } from "./located-files.ts";
import { isSmallSize, type SmallFile, smallFileOf } from "./small-file.ts";
import { Slots } from "./slots.ts";
import { loadBudgetBytes, UnreadFiles } from "./unread-files.ts";
import type { BlockClient } from "../../blocks/types.ts";
import type { LeaseHolder } from "../directory-leases/holder.ts";
import { PageLoader, type PageLoaderOptions } from "../directory-leases/page-loader.ts";
import type { ReplicaChoice } from "../read/replica-choice.ts";
import type { ColocatedWorkers } from "../short-circuit/colocated-workers.ts";
import type { Workers } from "../workers.ts";
import type { Logger } from "../../lib/logger.ts";

/**
 * Maximum concurrent requests to load files from the UFS. Each request reads `bulkLoadConcurrency`
 * files at once, for a total of 32.
 */
const loadsAtOnce = 2;
const fetchesAtOnce = 8;
/** Minimum number of files worth prefetching. For fewer, reading on demand takes fewer requests. */
const minFiles = 4;
const maxWaitMs = 2000;
/**
 * Reads do not wait for a prefetch when more batches than this are queued, because it would be
 * unlikely to finish within `maxWaitMs`.
 */
const maxAwaitedParts = 32;
/** Queued work is dropped once no small file has been read for this long. */
const abandonMs = 5000;

export interface PrefetcherOptions extends PageLoaderOptions {
  readonly leaseHolder: LeaseHolder;
  readonly blocks: BlockClient;
  readonly workers: Workers;
  readonly sharing: ColocatedWorkers;
  readonly replicas: ReplicaChoice;
  readonly logger: Logger;
}

export class Prefetcher {
  /**
   * Bytes of files that were prefetched from the UFS and then read. The client counts them as cache
   * misses, because to the worker these reads look like hits.
   */
  missBytes = 0;
  /** Number of prefetch batches that are running or queued. Each covers part of a directory. */
  runningParts = 0;
  readonly #options: PrefetcherOptions;
  readonly #pages: PageLoader;
  readonly #located: LocatedFiles;
  readonly #fetched: FetchedFiles;
  readonly #loaded: UnreadFiles<{ readonly size: number; isDone: boolean }>;
  readonly #scans = new WeakMap<Listing, DirectoryScan>();
  readonly #loads = new Slots(loadsAtOnce);
  readonly #fetches = new Slots(fetchesAtOnce);
  #readMs = Number.NEGATIVE_INFINITY;

  constructor(options: PrefetcherOptions) {
    const { blocks, clock, config, leaseHolder } = options;
    const { prefetchBytes, readAheadBytes } = config.client;
    this.#options = options;
    this.#pages = new PageLoader(options, leaseHolder);
    this.#located = new LocatedFiles(clock);
    this.#fetched = new FetchedFiles(blocks, clock, Math.min(prefetchBytes, readAheadBytes));
    this.#loaded = new UnreadFiles(clock);
  }

  /** Returns whether `read` is likely to succeed. */
  has(layout: FileLayout): boolean {
    const file = smallFileOf(layout);
    return file !== undefined && this.#has(file);
  }

  /** Fills `target` from `position` of a prefetched file, and returns where the bytes came from. */
  async read(
    layout: FileLayout,
    target: Uint8Array,
    position: number,
  ): Promise<"local" | "remote" | undefined> {
    const file = smallFileOf(layout);
    if (file === undefined || position + target.length > file.size) return undefined;
    if (this.#fetched.read(file, target, position)) return "remote";
    return (await this.#located.read(file, target, position)) ? "local" : undefined;
  }

  /** Records the first read of an open file, which may start prefetching its neighbours. */
  onRead(layout: FileLayout): void {
    const { leaseHolder, clock, logger } = this.#options;
    const file = smallFileOf(layout);
    if (file === undefined) return;
    if (this.#loaded.get(file.inode)?.isDone === true) this.missBytes += file.size;
    this.#loaded.delete(file.inode);
    const entry = leaseHolder.listings.covered(file.inode);
    if (entry === undefined) return;
    const { listing, name } = entry;
    if (!this.#scans.has(listing)) this.#scans.set(listing, new DirectoryScan(listing));
    this.#readMs = clock.monotonicMs();
    for (const part of this.#scans.get(listing)!.onRead(name, this.#has(file), this.#readMs)) {
      this.runningParts++;
      void this.#prefetch(listing, part, layout.cache !== false)
        .catch((err: unknown) => logger.debug({ err }, "prefetch failed"))
        .then(() => {
          part.endedMs = clock.monotonicMs();
          this.runningParts--;
        });
    }
  }

  close(): void {
    this.#readMs = Number.NEGATIVE_INFINITY;
    this.#located.close();
  }

  get #isActive(): boolean {
    return this.#options.clock.monotonicMs() - this.#readMs < abandonMs;
  }

  #has(file: SmallFile): boolean {
    return this.#located.has(file) || this.#fetched.has(file);
  }

  #isWanted({ listing, name }: Entry): boolean {
    return this.#isActive && !this.#scans.get(listing)!.wasRead(name);
  }

  async #prefetch(listing: Listing, part: Part, mayCache: boolean): Promise<void> {
    const entries = part.names.flatMap((name) => listing.entries.get(name) ?? []);
    if (entries.filter((entry) => this.#isWanted(entry)).length < minFiles) return;
    const missing = (await this.#gather(entries)).filter((entry) => this.#isWanted(entry));
    if (missing.length === 0 || !mayCache) return;
    await this.#announce(missing, this.#loadAndGather(listing, part, missing));
  }

  /**
   * Marks these files as being prefetched, so that readers wait for `work` instead of loading each
   * file themselves.
   */
  async #announce(entries: readonly Entry[], work: Promise<void>): Promise<void> {
    let waiting: Promise<void> | undefined;
    const wait = async () => {
      if (this.runningParts > maxAwaitedParts) return;
      await (waiting ??= new Promise((resolve) => {
        const cancel = this.#options.clock.after(maxWaitMs, resolve);
        void work.then(cancel, cancel).then(resolve);
      }));
    };
    for (const entry of entries) entry.untilPrefetched = wait;
    try {
      await work;
    } finally {
      for (const entry of entries) entry.untilPrefetched = undefined;
    }
  }

  async #loadAndGather(listing: Listing, { after, names }: Part, entries: Entry[]): Promise<void> {
    const { directory } = listing;
    const { loading, listings } = this.#options.leaseHolder;
    if (!(await this.#loads.run(() => this.#load(directory, entries)))) return;
    const missing = await this.#gather(entries);
    if (missing.length === 0) return;
    // List the files again, to get their attributes and locations now that they are cached.
    while (loading.has(directory)) await loading.get(directory);
    if (!this.#isActive || listings.of(directory) !== listing) return;
    await this.#pages.load(directory, { after, limit: names.length, namesOnly: true });
    await this.#gather(missing);
  }

  /**
   * Prefetches the small files among `entries` that a worker has cached. Returns those that no
   * worker has, or whose locations are unknown.
   */
  async #gather(entries: readonly Entry[]): Promise<Entry[]> {
    const missing: Entry[] = [];
    const files = new Map<SmallFile, Entry>();
    for (const entry of entries) {
      const { layout } = entry;
      const file = layout && smallFileOf(layout);
      if (file !== undefined) files.set(file, entry);
      else if (layout === undefined) {
        const { kind, size } = entry.status;
        if (kind === "file" && isSmallSize(size)) missing.push(entry);
      }
    }
    const left = () => [...files.keys()].filter((file) => !this.#has(file));
    await this.#locate(left);
    const lacking = await this.#fetch(left(), (file) => this.#isWanted(files.get(file)!));
    return [...missing, ...lacking.map((file) => files.get(file)!)];
  }

  /**
   * Looks for the files on the workers on this machine. Asks all of them, because the locations in
   * the directory listing may be out of date.
   */
  async #locate(left: () => SmallFile[]): Promise<void> {
    const { sharing, workers, replicas } = this.#options;
    const holders = new Set(left().flatMap(({ locations }) => locations));
    for (const { id } of await workers.live()) {
      if (!this.#isActive || replicas.avoids(id)) continue;
      const worker = holders.has(id) || sharing.isProven(id) ? await sharing.prove(id) : undefined;
      const files = worker === undefined ? [] : left();
      if (files.length > 0) await this.#located.locate(worker!, files);
    }
  }

  /** Fetches files from remote workers. Returns those that none of them seems to have. */
  async #fetch(files: SmallFile[], isWanted: (file: SmallFile) => boolean): Promise<SmallFile[]> {
    const { replicas } = this.#options;
    const order = replicas.inOrder([...new Set(files.flatMap(({ locations }) => locations))]);
    const sourceOf = ({ locations }: SmallFile): WorkerId | undefined =>
      order.find((id) => locations.includes(id));
    const fetchFrom = (worker: WorkerId) =>
      pMap(
        batchesOf(files.filter((file) => sourceOf(file) === worker)),
        (batch) => this.#fetches.run(() => this.#fetched.fetch(worker, batch.filter(isWanted))),
        { concurrency: fetchesAtOnce / 2 },
      );
    const lacking = await Promise.all(order.filter((id) => !replicas.avoids(id)).map(fetchFrom));
    return [...files.filter(({ locations }) => locations.length === 0), ...lacking.flat(2)];
  }

  /**
   * Asks a worker to load files from the UFS, as many as the prefetch size limit allows. Returns
   * false if no file was requested.
   */
  async #load(directory: InodeId, entries: readonly Entry[]): Promise<boolean> {
    const { masters, workers, sharing, config } = this.#options;
    const live = workers.liveNow();
    const near = live.filter(({ id }) => sharing.isProven(id));
    const budgetBytes = loadBudgetBytes(config.client.prefetchBytes, near.length > 0 ? near : live);
    const files = entries
      .filter((entry) => this.#isWanted(entry))
      .map(({ inode, status }) => ({ inode, size: status.size, isDone: false }))
      .filter((file) => this.#loaded.add(file.inode, file, budgetBytes));
    if (files.length === 0) return false;
    try {
      const { loaded } = await masters.call(
        masterApi.prefetch,
        { directory, inodes: files.map(({ inode }) => inode), near: near.map(({ id }) => id) },
        { deadlineMs: config.client.operationTimeoutMs, idempotent: true },
      );
      for (const file of files) file.isDone = loaded.includes(file.inode);
      return true;
    } finally {
      for (const { inode, size, isDone } of files) {
        if (!isDone) this.#loaded.delete(inode);
        // The program read the file while it was loading, so `onRead` did not count the miss.
        else if (this.#loaded.get(inode) === undefined) this.missBytes += size;
      }
    }
  }
}
