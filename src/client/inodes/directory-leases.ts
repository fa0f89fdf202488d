/**
 * Serves lookups, listings and opens for one user from the client's cache. A directory's cached
 * listing is valid while the client holds a lease on that directory. Every method returns undefined
 * or false when the masters must be asked instead.
 *
 * Invariant: all users share the cached listings, so each method checks this user's permissions. If
 * access would be denied, or depends on an ACL or a remapped identity, the masters decide.
 */
import { stripeBytes } from "../../blocks/pages.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { InodeId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { LeaseMode } from "../../rpc/protocol/directory-leases.ts";
import { type Actor, type FileStatus, fileStatus } from "../../rpc/protocol/namespace.ts";
import { isSmallSize } from "../prefetch/small-file.ts";
import { type KeptListing, minLocalFileBytes } from "../file-system.ts";
import { isMoved, type Layouts } from "../read/layouts.ts";
import type { InodeClientOptions } from "../inode-client-options.ts";
import { missesPerPage } from "../directory-leases/demand.ts";
import { isObjectStart, type LeaseHolder, maxLeasedOpenBytes } from "../directory-leases/holder.ts";
import type { Entry, Listing } from "../metadata/listings.ts";
import { PageLoader, pageSize } from "../directory-leases/page-loader.ts";
import { isSameState, PathLeases } from "../directory-leases/path-leases.ts";
import type { LeaseTable } from "../directory-leases/table.ts";
import { TreeLeases } from "../directory-leases/tree-leases.ts";
import { may } from "../caller.ts";

const listAccess = permission.read | permission.execute;
/** Maximum number of directory listing pages that one `acquire` call fetches. */
const maxPagesAtOnce = 4;
/**
 * Reloading a page of a changed directory requires sorting all its names again. To amortize that
 * cost, a directory of N names is reloaded only after N / `sortedPerMiss` cache misses.
 */
const sortedPerMiss = 100;
/** A mount sorts and saves a kept listing when the directory is opened, even if nobody reads it. */
const maxKeptNames = 1000;
/** A page this small costs little more than one layout, unless it needs attributes from the UFS. */
const cheapPageSize = 32;
/** Each lookup of a large file pays for the attributes of this many of its siblings. */
const siblingsPerLargeFile = 16;

interface User {
  /** See `InodeMetadata.identity`. */
  readonly identity: Actor | "unknown";
}

export class DirectoryLeases {
  readonly table: LeaseTable;
  readonly paths: PathLeases;
  readonly trees: TreeLeases;
  readonly #options: InodeClientOptions;
  readonly #holder: LeaseHolder;
  readonly #loader: PageLoader;
  readonly #user: User;

  constructor(options: InodeClientOptions, holder: LeaseHolder, user: User) {
    this.table = holder.table;
    this.paths = new PathLeases(options, holder);
    this.trees = new TreeLeases(options, holder);
    this.#options = options;
    this.#holder = holder;
    this.#loader = new PageLoader(options, holder);
    this.#user = user;
  }

  get #caller(): Actor | "unknown" {
    return this.#user.identity;
  }

  /** Whether mkdir should also request a lease on the new directory. */
  get wantsNewDirectories(): boolean {
    return this.#caller !== "unknown" && this.#holder.mayLoad(undefined, 0);
  }

  /**
   * Returns whether this client has a valid lease on the directory, and a complete cached listing
   * that is not yet due for a sync with the UFS.
   */
  holds(directory: InodeId, mode: LeaseMode): boolean {
    const isComplete = this.#holder.listings.of(directory)?.isComplete === true;
    return isComplete && this.#loader.isHeld(directory, mode);
  }

  /**
   * Tries to lease the directory and cache its whole listing, and returns whether it succeeded.
   * Sends no request if that is already done, or if the masters recently refused the lease.
   * @throws WeirError if the masters do not respond
   */
  async acquire(directory: InodeId, mode: LeaseMode): Promise<boolean> {
    if (this.#caller === "unknown") return false;
    for (let pages = 0; pages < maxPagesAtOnce && !this.holds(directory, mode); pages++) {
      if (!(await this.#loader.advance(directory, mode))) break;
    }
    return this.holds(directory, mode);
  }

  /**
   * Looks up a name in the cached listing. Returns "absent" if it is known not to exist, and
   * undefined if the cache cannot tell.
   */
  child(directory: InodeId, name: string): InodeId | "absent" | undefined {
    return this.#listing(directory, permission.execute)?.child(name);
  }

  /** Implements `FileSystem.keepAbsent`. */
  keepAbsent(directory: InodeId, name: string, wantedMs: number): number {
    return this.child(directory, name) === "absent" ? this.table.promise(directory, wantedMs) : 0;
  }

  /** Implements `FileSystem.keepListing`. */
  keepListing(directory: InodeId, wantedMs: number): KeptListing | undefined {
    const listing = this.#listing(directory, listAccess);
    if (listing?.isComplete !== true || listing.entries.size > maxKeptNames) return undefined;
    return { names: listing.names, ms: this.table.promise(directory, wantedMs) };
  }

  /**
   * Returns an inode's cached status, without this client's uncommitted changes. Some fields can
   * change without the directory lease being recalled, so they may be outdated.
   */
  status(inode: InodeId): FileStatus | undefined {
    const { cache } = this.#options;
    const listed = cache.leased(inode);
    if (listed !== undefined) return listed.status;
    // The entry count of a directory without a listing grows unnoticed while it is loaded.
    const status = cache.lookedUp(inode)?.status;
    return status?.kind === "directory" ? undefined : status;
  }

  /** Returns the leased directory of a file that is not in the UFS, as far as the feed has reported. */
  parentOfDirty(inode: InodeId): InodeId | undefined {
    const entry = this.#options.cache.leased(inode);
    const isDirty = entry?.state === "current" && entry.status.persistence !== "persisted";
    return isDirty ? entry.listing.directory : undefined;
  }

  /**
   * Returns whether to fetch an inode's status again, because fields that the directory lease does
   * not protect have changed since it was cached.
   */
  shouldRefresh(inode: InodeId): boolean {
    const { listings, demand } = this.#holder;
    return listings.covered(inode)?.state === "lagging" && demand.mayRefresh();
  }

  /** Implements `FileSystem.keepUnchanged`. */
  keepUnchanged(status: FileStatus, wantedMs: number): number {
    const entry = this.#options.cache.leased(status.inode);
    if (entry === undefined) return this.paths.keepUnchanged(status, wantedMs);
    const isSame = isSameState(entry.status, status);
    return isSame ? this.table.promise(entry.listing.directory, wantedMs) : 0;
  }

  /**
   * Yields a directory's entries after `from` in byte order, and leases it if possible. Returns
   * false if the remaining entries must be listed without a lease.
   */
  async *list(directory: InodeId, from = ""): AsyncGenerator<Entry, boolean> {
    const { listings } = this.#holder;
    for (let after = from; ;) {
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

  /**
   * Opens a file for reading from cached metadata: returns its status and adds its block layout to
   * `layouts`. Returns undefined if the open must go to the masters.
   */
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

  /**
   * Returns the status for an open that only writes, or undefined if it must go to the masters. The
   * caller must hold the write lease of `version`. The directory's lease covers the name and the rights.
   */
  openToWrite({ inode, version }: FileStatus): FileStatus | undefined {
    const status = this.#options.cache.leased(inode)?.status;
    return status?.version === version && may(this.#caller, status, permission.write)
      ? status
      : undefined;
  }

  /**
   * Remembers the parent of a small file that was looked up on the masters, so that a later open of
   * the file knows which directory to lease.
   */
  onFound(directory: InodeId, { inode, kind, size }: FileStatus): void {
    if (kind !== "file" || size > maxLeasedOpenBytes) return;
    this.#holder.demand.parents.set(inode, directory);
  }

  /**
   * Counts a lookup of a listed name. If large files keep lacking their attributes, fetches those of
   * a small directory in the background. Readers of Parquet or video files would otherwise wait for a
   * request and a log entry before each first read, which often starts at the end.
   */
  onListedMiss(inode: InodeId): void {
    const entry = this.#holder.listings.covered(inode);
    if (entry?.status.attributesPending !== true || entry.status.size <= stripeBytes) return;
    const { directory, entries } = entry.listing;
    if (entries.size > pageSize || this.#listing(directory, listAccess) === undefined) return;
    void this.#reloadPageOf(entry, Math.max(2, entries.size / siblingsPerLargeFile));
  }

  /**
   * Counts a cache miss in a directory and, after enough misses, fetches more of its listing.
   * Returns whether it fetched any.
   */
  async onMiss(directory: InodeId): Promise<boolean> {
    const { listings, demand, loading } = this.#holder;
    if (this.holds(directory, "shared") || !this.#mayList(directory)) return false;
    const listing = listings.of(directory);
    const status = listing?.self.status ?? this.#options.cache.status(directory);
    // The masters decide when a directory is worth listing in the UFS. For one that has turned out
    // to be large, that takes too many lookups to keep asking.
    if (status?.loaded === false && status.size >= pageSize) return false;
    // Likewise, ask for the renewal of an outdated listing only after one miss per page.
    const isOutdated = listing !== undefined && this.table.freshMs(directory) === 0;
    const needed = isOutdated ? listing.entries.size / pageSize : undefined;
    const isFirst = listing === undefined && status?.loaded === true;
    const isDue =
      loading.has(directory) ||
      (isFirst ? demand.firstMiss(status) : demand.miss(directory, needed));
    return isDue && this.#loader.advance(directory, "shared", { ifCached: true });
  }

  /**
   * Tries to open a file from the cache alone. Returns "missing" if the metadata is not cached but
   * could be fetched, and undefined if only the masters can handle this open.
   */
  #open(inode: InodeId, layouts: Layouts): FileStatus | "missing" | undefined {
    const { cache } = this.#options;
    const listed = cache.leased(inode);
    const lookup = cache.lookedUp(inode);
    const entry = listed ?? lookup ?? this.#holder.listings.covered(inode);
    if (entry === undefined) return "missing";
    const { status } = entry;
    // Leave job outputs to the masters, which may have to run the job to produce the data.
    if (status.kind !== "file" || status.lineageId !== undefined) return undefined;
    if (!may(this.#caller, status, permission.read)) return undefined;
    const isLarge = status.size > maxLeasedOpenBytes;
    const leased = listed?.listing.directory ?? lookup?.lease;
    if (leased === undefined) return isLarge ? undefined : "missing";
    if (status.size === 0) return status;
    const cached = layouts.cached(status, 0);
    const layout = cached ?? listed?.layout ?? lookup?.layout;
    if (layout?.status.version !== status.version || isMoved(layout, status))
      return isLarge ? undefined : "missing";
    if (isLarge && !isObjectStart(layout)) return undefined;
    // A large immutable file may be opened with FUSE passthrough. Ask the masters in that case,
    // because the directory lease does not guarantee that the file is still immutable. In a
    // read-only mount it does. `cached` may be older than the lease, and than the policy.
    const mayPass =
      status.size >= minLocalFileBytes &&
      (status.isImmutable ?? (entry.layout ?? layout).status.isImmutable) === true;
    if (mayPass && !this.table.is(leased, "isReadOnly")) return undefined;
    if (cached === undefined) layouts.adopt(layout);
    return mayPass ? fileStatus.with(status, { isImmutable: true }) : status;
  }

  /**
   * Fetches attributes and block layouts for the listing page that contains an entry, once the
   * directory has had enough cache misses to justify it.
   */
  async #reloadPageOf({ listing, name, status }: Entry, misses = missesPerPage): Promise<void> {
    const { demand, loading } = this.#holder;
    const { directory } = listing;
    const unsorted = listing.sorted === undefined ? listing.entries.size : 0;
    const isCheap =
      listing.entries.size <= cheapPageSize &&
      [...listing.entries.values()].every(({ state }) => state !== "unknown");
    const needed = isCheap ? 1 : Math.max(misses, unsorted / sortedPerMiss);
    if (!loading.has(directory) && !demand.miss(directory, needed)) return;
    const { names, entries } = listing;
    const index = bisect(names.length, (at) => names[at]! < name);
    const start = index - (index % pageSize);
    const page = names.slice(start, start + pageSize).map((each) => entries.get(each)!);
    // Do not load the attributes of small files from the UFS now. Prefetching will get them in the
    // same UFS request as the content, and their layouts too.
    const namesOnly = isSmallSize(status.size) && this.#options.config.client.prefetchBytes > 0;
    // Skip the fetch if most of this page was fetched before. Otherwise a program that reads each
    // file right after writing it would reload a whole page for every few new files.
    const untried = page.filter(
      (each) => !each.isLocated && !(namesOnly && each.status.attributesPending === true),
    );
    if (!loading.has(directory) && untried.length * 2 < page.length) return;
    for (const entry of untried) entry.isLocated = true;
    const request = { after: names[start - 1], limit: pageSize, namesOnly };
    // Ignore errors. They may concern another file in the page, and must not fail this open.
    await this.#loader.load(directory, request).catch(() => undefined);
  }

  #listing(directory: InodeId, access: number): Listing | undefined {
    const listing = this.#options.cache.listing(directory);
    if (listing === undefined) return undefined;
    return this.#caller === "superuser" || may(this.#caller, listing.self.status, access)
      ? listing
      : undefined;
  }

  /**
   * Returns whether this user may be able to list the directory from the cache. If not, there is no
   * point in fetching its listing.
   */
  #mayList(directory: InodeId): boolean {
    const status =
      this.#holder.listings.of(directory)?.self.status ?? this.#options.cache.status(directory);
    return status === undefined
      ? this.#caller !== "unknown"
      : may(this.#caller, status, listAccess);
  }
}
