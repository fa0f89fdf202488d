/**
 * Leases the directories that paths lead through, without listing them. The cached name of a
 * directory or symbolic link may be used only under a lease: after another client's `mv d d.bak`,
 * `cd d && rm *` must not reach the renamed directory. The same leases cover the files that are looked
 * up there (lookup-loader.ts).
 */
import type { InodeId } from "../../lib/ids.ts";
import { maxLeasesPerSession } from "../../rpc/protocol/directory-leases.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { positionOfRead } from "../metadata/listings.ts";
import { acquireUnlisted, type LeaseOptions } from "./unlisted.ts";
import type { LeaseHolder } from "./holder.ts";

/** The rest of a session's leases is for listings and deferred changes. A wide lease saves many. */
const maxShare = { path: 1 / 2, wide: 3 / 4 };

/** Returns whether a path can lead through the inode, and another client can change its name. */
export function needsNameLease({ kind }: FileStatus): boolean {
  return kind === "directory" || kind === "symlink";
}

/** Returns whether two statuses of an inode have the same content version and change time. */
export function isSameState(a: FileStatus, b: FileStatus): boolean {
  return a.version === b.version && a.ctime.sec === b.ctime.sec && a.ctime.nsec === b.ctime.nsec;
}

export class PathLeases {
  readonly #options: LeaseOptions;
  readonly #holder: LeaseHolder;

  constructor(options: LeaseOptions, holder: LeaseHolder) {
    this.#options = options;
    this.#holder = holder;
  }

  /** Returns whether another client's change to a cached name would have ended a lease. */
  covers(parent: InodeId, name: string, inode: InodeId): boolean {
    const { table, listings } = this.#holder;
    const { cache } = this.#options;
    const listed = listings.of(parent)?.entries.get(name)?.inode;
    if (listed === inode && table.remainingMs(parent) > 0) return true;
    if (cache.lookedUpName(parent, name)?.inode === inode) return true;
    if (cache.name(parent, name) !== inode) return false;
    const index = cache.indexOfName(parent, name);
    return [inode, parent].some(
      (each) => table.isHeldSince(each, index) && table.remainingMs(each) > 0,
    );
  }

  /**
   * Implements `FileSystem.keepName`. A directory needs its own lease, which also covers the rights
   * that the kernel checks on the way through it.
   */
  keepName(parent: InodeId, name: string, { inode, kind }: FileStatus, wantedMs: number): number {
    if (wantedMs === 0 || !this.covers(parent, name, inode)) return 0;
    const { table } = this.#holder;
    const lookup = this.#options.cache.lookedUpName(parent, name);
    if (lookup?.inode === inode)
      return table.promiseUnlisted(lookup.lease, wantedMs, table.lookupMs(lookup));
    const leased = kind === "directory" ? inode : parent;
    this.#want(leased);
    return table.promiseUnlisted(leased, wantedMs, this.#options.cache.nameLeftMs(parent, name));
  }

  /** Implements `FileSystem.keepUnchanged` for a file that is in no cached listing. */
  keepUnchanged(status: FileStatus, wantedMs: number): number {
    const { table } = this.#holder;
    const { cache } = this.#options;
    const lookup = cache.lookedUp(status.inode);
    if (lookup !== undefined && isSameState(lookup.status, status))
      return table.promiseUnlisted(lookup.lease, wantedMs, table.lookupMs(lookup));
    const found = wantedMs > 0 ? cache.statusWithParent(status.inode) : undefined;
    if (found === undefined || !table.has(found.parent) || !isSameState(found.status, status))
      return 0;
    if (table.isHeldSince(found.parent, found.index))
      return table.promiseUnlisted(found.parent, wantedMs, found.leftMs);
    // The file may have changed before the grant, so read it once more.
    cache.forgetStatus(status.inode);
    return 0;
  }

  /** Counts a lookup that went to the masters although the name was cached. */
  onRepeated(parent: InodeId, name: string, { inode, kind }: FileStatus): void {
    if (this.covers(parent, name, inode)) return;
    if (kind === "directory") this.#want(inode);
    this.#want(parent);
  }

  /** Returns whether a file's cached name is older than a lease that another lookup could use. */
  predatesLease(parent: InodeId, name: string, { persistence }: FileStatus): boolean {
    const { table } = this.#holder;
    if (persistence !== "persisted" || table.remainingMs(parent) === 0) return false;
    return !table.isHeldSince(parent, this.#options.cache.indexOfName(parent, name));
  }

  /** Counts a lookup of an uncached name in a directory, and may request a lease beside it. */
  onMiss(status: FileStatus): void {
    const { table, listings, demand, covering } = this.#holder;
    const { inode, parent } = status;
    if (table.has(inode) || listings.lookups.of(inode)) return;
    const above = parent && this.#options.cache.status(parent);
    const purpose = demand.missUncovered(status, above?.mountPoint ? undefined : above?.parent);
    const leased = purpose === "wide" ? parent! : inode;
    if (purpose === undefined || (purpose === "path" && covering.has(leased))) return;
    const request: Promise<unknown> = this.#acquire(leased, purpose)
      .catch(() => undefined)
      .then(() => covering.get(leased) === request && covering.delete(leased));
    covering.set(leased, request);
  }

  /**
   * Waits for the requested leases that may cover a directory. Returns whether one was granted after
   * log index `index`.
   */
  async isGrantedAfter({ inode, parent = inode }: FileStatus, index: number): Promise<boolean> {
    const { table, covering } = this.#holder;
    await covering.get(inode);
    await covering.get(parent);
    if (table.has(inode)) return !table.isHeldSince(inode, index);
    return (
      table.is(parent, "isWide") && (table.idOf(parent, "shared") ?? 0) > positionOfRead(index)
    );
  }

  async #acquire(directory: InodeId, purpose: "wide" | "path"): Promise<void> {
    const { table, loading, acquiring } = this.#holder;
    // Of two concurrent grants, the masters would report the first as refused.
    while (loading.has(directory) || acquiring.has(directory))
      await (loading.get(directory) ?? acquiring.get(directory));
    const isHeld = purpose === "wide" ? table.is(directory, "isWide") : table.has(directory);
    if (!isHeld && this.#mayRequest(directory, purpose))
      await acquireUnlisted(this.#options, this.#holder, directory, purpose);
  }

  #mayRequest(directory: InodeId, purpose: "wide" | "path"): boolean {
    const { table, demand, loading, acquiring } = this.#holder;
    if (loading.has(directory) || demand.isRefused(directory, purpose)) return false;
    const fits = table.size + acquiring.size < maxShare[purpose] * maxLeasesPerSession;
    return fits && this.#holder.mayLoad(directory, 0);
  }

  #want(directory: InodeId): void {
    const { table, demand } = this.#holder;
    if (table.has(directory) || !this.#mayRequest(directory, "path")) return;
    if (!demand.missOnPath(directory)) return;
    // Until the grant, and after a failure, lookups go to the masters.
    acquireUnlisted(this.#options, this.#holder, directory, "path").catch(() => undefined);
  }
}
