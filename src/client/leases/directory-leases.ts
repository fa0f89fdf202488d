/**
 * Answers one caller's reads from leased directories. Every method returns undefined or false when
 * the masters must be asked instead.
 *
 * Invariant: all callers share the listings, so each answer checks this caller's permissions. Only
 * the masters deny access, and only they evaluate ACLs and remapped identities.
 */
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { InodeId } from "../../lib/ids.ts";
import { mayAccess, permission } from "../../rpc/posix/access.ts";
import type { LeaseMode } from "../../rpc/protocol/directory-leases.ts";
import { type Caller, type FileStatus, maxNameBytes } from "../../rpc/protocol/namespace.ts";
import { isSmallSize } from "../prefetch/small-file.ts";
import { minLocalFileBytes } from "../file-system.ts";
import { isMoved, type Layouts } from "../read/layouts.ts";
import type { InodeClientOptions } from "../shared-parts.ts";
import { missesPerPage } from "./demand.ts";
import { type LeaseHolder, maxLeasedOpenBytes } from "./holder.ts";
import type { Entry, Listing } from "./listings.ts";
import { PageLoader, pageSize } from "./page-loader.ts";
import type { LeaseTable } from "./table.ts";

const listAccess = permission.read | permission.execute;
/** `acquire` fetches at most this many pages in one call. */
const maxPagesAtOnce = 4;
/** A listing that has changed must be sorted again. Each miss pays for this many of its names. */
const sortedPerMiss = 100;

export class DirectoryLeases {
  readonly table: LeaseTable;
  readonly #options: InodeClientOptions;
  readonly #holder: LeaseHolder;
  readonly #loader: PageLoader;
  readonly #caller: Caller | undefined | "unknown";

  /** `caller` is the result of `callerToMasters`. */
  constructor(
    options: InodeClientOptions,
    holder: LeaseHolder,
    caller: Caller | undefined | "unknown",
  ) {
    this.table = holder.table;
    this.#options = options;
    this.#holder = holder;
    this.#loader = new PageLoader(options, holder);
    this.#caller = caller;
  }

  /** Whether a new directory should be leased by the command that creates it. */
  get wantsNewDirectories(): boolean {
    return this.#caller !== "unknown" && this.#holder.mayLoad(undefined, 0);
  }

  /** Returns whether the lease is trusted, and all names are cached and need no UFS sync. */
  holds(directory: InodeId, mode: LeaseMode): boolean {
    const isComplete = this.#holder.listings.of(directory)?.isComplete === true;
    return isComplete && this.#loader.isHeld(directory, mode);
  }

  /**
   * Tries to make `holds` true. It sends nothing if that is so already, or after a recent refusal.
   * @throws WeirError if the masters do not respond
   */
  async acquire(directory: InodeId, mode: LeaseMode): Promise<boolean> {
    if (this.#caller === "unknown") return false;
    for (let pages = 0; pages < maxPagesAtOnce && !this.holds(directory, mode); pages++) {
      if (!(await this.#loader.advance(directory, mode))) break;
    }
    return this.holds(directory, mode);
  }

  /** Returns a leased directory's status. Its times, size and link count may be outdated. */
  directoryStatus(directory: InodeId): FileStatus | undefined {
    return this.#listing(directory, 0)?.self.status;
  }

  /** Returns the inode of a name, or "absent". */
  child(directory: InodeId, name: string): InodeId | "absent" | undefined {
    if (name === "." || name === ".." || name.length > maxNameBytes) return undefined;
    const listing = this.#listing(directory, permission.execute);
    if (listing?.decides(name) !== true) return undefined;
    return listing.entries.get(name)?.inode ?? "absent";
  }

  /** Returns an inode's committed status. Fields that leases do not cover may be outdated. */
  status(inode: InodeId): FileStatus | undefined {
    return this.#entry(inode)?.status;
  }

  /** Returns whether the status should be fetched for the sake of those other fields. */
  shouldRefresh(inode: InodeId): boolean {
    const { listings, demand } = this.#holder;
    return listings.covered(inode)?.state === "lagging" && demand.mayRefresh();
  }

  /** Implements `FileSystem.keepUnchanged`. */
  keepUnchanged({ inode, version, ctime }: FileStatus, wantedMs: number): number {
    const entry = this.#holder.listings.covered(inode);
    if (entry === undefined || entry.state === "unknown") return 0;
    const now = entry.status;
    const isSame =
      now.version === version && now.ctime.sec === ctime.sec && now.ctime.nsec === ctime.nsec;
    return isSame ? this.table.promise(entry.listing.directory, wantedMs) : 0;
  }

  /**
   * Yields a directory's entries after `from` in byte order, and leases it if possible. Returns
   * false if the remaining entries must be listed without a lease.
   */
  async *list(directory: InodeId, from = ""): AsyncGenerator<Entry, boolean> {
    const { listings } = this.#holder;
    for (let after = from; ; ) {
      const listing = this.#listing(directory, listAccess);
      if (listing !== undefined) {
        const { names, isComplete } = listing;
        for (let i = bisect(names.length, (at) => names[at]! <= after); i < names.length; i++) {
          if (listings.of(directory) !== listing) return false;
          after = names[i]!;
          const entry = listing.entries.get(after);
          if (entry !== undefined) yield entry;
        }
        if (isComplete) return true;
        if (listing.names !== names || listing.isComplete) continue;
      }
      const known = listings.of(directory);
      if (after > (known?.upTo ?? "") || !this.#mayList(directory)) return false;
      if (!(await this.#loader.advance(directory))) return false;
    }
  }

  /** Returns the status of a file that may be opened for reading, and puts its layout in place. */
  async open(inode: InodeId, layouts: Layouts): Promise<FileStatus | undefined> {
    const opened = this.#open(inode, layouts);
    if (opened !== "missing") return opened;
    const { listings, demand } = this.#holder;
    const entry = listings.covered(inode);
    const directory = entry?.listing.directory ?? demand.parents.get(inode);
    if (directory === undefined) return undefined;
    if (entry === undefined || this.#listing(directory, listAccess) === undefined) {
      await this.onMiss(directory);
    } else await this.#reloadPageOf(entry);
    const again = this.#open(inode, layouts);
    return again === "missing" ? undefined : again;
  }

  /** Records where a lookup without a lease found a file. */
  onFound(directory: InodeId, { inode, kind, size }: FileStatus): void {
    if (kind !== "file" || size > maxLeasedOpenBytes) return;
    this.#holder.demand.parents.set(inode, directory);
  }

  /** Records that a name was not cached. Returns whether more of the directory is cached now. */
  async onMiss(directory: InodeId): Promise<boolean> {
    const { listings, demand, loading } = this.#holder;
    if (this.holds(directory, "shared") || !this.#mayList(directory)) return false;
    const listing = listings.of(directory);
    const status = listing?.self.status ?? this.#options.cache.status(directory);
    // Looking up a few names must not load a whole directory from the UFS.
    if (status?.loaded !== true) return false;
    // A renewal syncs the whole directory, whereas a lookup in a large one syncs only its name.
    const needed = this.table.freshMs(directory) === 0 ? status.size / pageSize : undefined;
    const isDue =
      loading.has(directory) ||
      (listing === undefined ? demand.firstMiss(status) : demand.miss(directory, needed));
    return isDue && this.#loader.advance(directory);
  }

  /** Returns "missing" if fetching a page may allow the open. */
  #open(inode: InodeId, layouts: Layouts): FileStatus | "missing" | undefined {
    const entry = this.#holder.listings.covered(inode);
    if (entry === undefined) return "missing";
    const { status } = entry;
    // Opening a job's output may have to run the job.
    if (status.kind !== "file" || status.lineageId !== undefined) return undefined;
    if (status.size > maxLeasedOpenBytes || !this.#may(status, permission.read)) return undefined;
    if (this.#entry(inode) === undefined) return "missing";
    if (status.size === 0) return status;
    const cached = layouts.cached(status, 0);
    const layout = cached ?? entry.layout;
    if (layout?.status.version !== status.version || isMoved(layout, status)) return "missing";
    // Passthrough relies on the file being immutable now, which a lease does not cover.
    const wasImmutable = (status.isImmutable ?? layout.status.isImmutable) === true;
    if (wasImmutable && status.size >= minLocalFileBytes) return undefined;
    if (cached === undefined) layouts.adopt(layout);
    return status;
  }

  /** Fetches the missing attributes and layouts around an entry, if they are in demand. */
  async #reloadPageOf({ listing, name, status }: Entry): Promise<void> {
    const { demand, loading } = this.#holder;
    const { directory } = listing;
    const unsorted = listing.sorted === undefined ? listing.entries.size : 0;
    const needed = Math.max(missesPerPage, unsorted / sortedPerMiss);
    if (!loading.has(directory) && !demand.miss(directory, needed)) return;
    const { names, entries } = listing;
    const place = bisect(names.length, (at) => names[at]! < name);
    const start = place - (place % pageSize);
    const page = names.slice(start, start + pageSize).map((each) => entries.get(each)!);
    // A program that reads each file right after writing it gains nothing from whole pages.
    const untried = page.filter(({ isLocated }) => !isLocated);
    if (!loading.has(directory) && untried.length * 2 < page.length) return;
    for (const entry of untried) entry.isLocated = true;
    // Prefetching gets the attributes of small objects with their content, at no extra cost.
    const namesOnly = isSmallSize(status.size) && this.#options.config.client.prefetchBytes > 0;
    const request = { after: names[start - 1], limit: pageSize, namesOnly };
    // The open must not fail because of another file in the page.
    await this.#loader.load(directory, request).catch(() => undefined);
  }

  #entry(inode: InodeId): Entry | undefined {
    const entry = this.#holder.listings.covered(inode);
    if (entry === undefined || entry.state === "unknown") return undefined;
    const { directory } = entry.listing;
    // The sync interval concerns a directory's entries and not its own attributes.
    const ms = directory === inode ? this.table.remainingMs(inode) : this.table.freshMs(directory);
    return ms > 0 ? entry : undefined;
  }

  #listing(directory: InodeId, access: number): Listing | undefined {
    const listing = this.#holder.listings.of(directory);
    if (listing === undefined || this.table.freshMs(directory) === 0) return undefined;
    return this.#caller === undefined || this.#may(listing.self.status, access)
      ? listing
      : undefined;
  }

  /** Returns false if the directory's listing is known to be of no use to this caller. */
  #mayList(directory: InodeId): boolean {
    const status =
      this.#holder.listings.of(directory)?.self.status ?? this.#options.cache.status(directory);
    return status === undefined ? this.#caller !== "unknown" : this.#may(status, listAccess);
  }

  #may(status: FileStatus, access: number): boolean {
    const caller = this.#caller;
    if (caller === undefined) return true;
    return caller !== "unknown" && status.hasAcl !== true && mayAccess(caller, status, access);
  }
}
