/**
 * The leader's one service for reading metadata from a UFS: on first access, when the cached
 * metadata is too old, and before a change.
 *
 * Every call takes the same steps. It asks whether the metastore knows enough (freshness.ts), joins
 * or starts a request (flights.ts), has the result compared and proposed (reconciler.ts), and waits
 * for as long as wait-policy.ts allows. The other modules choose the requests.
 *
 * Invariant: metadata that is already loaded stays available while the UFS is unreachable.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { SlowRevalidation } from "../problems/slow-revalidation.ts";
import { namesBelow } from "../reads/listings.ts";
import { abortable } from "../runtime/signals.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { inodeOf } from "../state/core/queries.ts";
import { unlistedMoveOf } from "../state/tree-ops/migrations.ts";
import {
  type LoadAttributes,
  loadAttributes,
  loadSharing,
  loadWithReadAhead,
  type ShareLoad,
} from "./attributes.ts";
import type { ChangedNames } from "./changed-names.ts";
import {
  createContext,
  hasOldRights,
  isFresh,
  isMoving,
  isUnknown,
  isUnlisted,
  isUnloaded,
  type SyncContext,
  type SyncOptions,
} from "./context.ts";
import type { WillRead } from "./first-reads.ts";
import { nameKey, noCounts, type SyncCounts } from "./flights.ts";
import type { Freshness } from "./freshness.ts";
import { ListingPrefetch, type PrefetchBudget } from "./listing-prefetch.ts";
import { forgetPages, joinListing, listSince, loadFirstPage, nextPage } from "./listings.ts";
import { revalidateName, confirmAbsent, loadName, type NameOptions } from "./lookups.ts";
import { loadPaths, type LoadPathsOptions, type PathToLoad } from "./paths/load.ts";
import { type Expiry, loadProperties } from "./properties.ts";
import { RangeRefresh, type Use } from "./range-refresh.ts";
import type { NameEnd } from "./reconciler.ts";
import { type NamesRequest, observeNames } from "./replaced-names.ts";
import { loadTree } from "./tree-load.ts";
import { TreeRefresh } from "./tree-refresh.ts";
import { pageLength } from "./ufs-lister.ts";
import { stoppedWaiting, type WaitPolicy } from "./wait-policy.ts";
import {
  checkName,
  checkNew,
  checkOpened,
  namesToCheck,
  type NameToCheck,
} from "./write-checks.ts";

export class UfsObserver {
  readonly changedNames: ChangedNames;
  readonly freshness: Freshness;
  readonly waits: WaitPolicy;
  readonly shareLoad: ShareLoad;
  readonly slowRevalidation: SlowRevalidation;
  readonly #trees: TreeRefresh;
  readonly #ranges: RangeRefresh;
  readonly #sync: SyncContext;
  readonly #prefetch: ListingPrefetch;

  constructor(options: SyncOptions & { readonly ahead?: PrefetchBudget }) {
    const sync = (this.#sync = createContext(options));
    this.changedNames = sync.changed;
    this.freshness = sync.freshness;
    this.waits = sync.waits;
    this.shareLoad = loadSharing(sync);
    this.slowRevalidation = new SlowRevalidation(sync);
    this.#trees = new TreeRefresh(sync);
    this.#ranges = new RangeRefresh(sync);
    this.#prefetch = new ListingPrefetch(sync, options.ahead);
  }

  /**
   * Resolves when the directory is fully loaded.
   * @throws WeirError the UFS's error; `Unavailable` if no worker is live; the reason of `signal`
   */
  async load(directory: InodeId, signal: AbortSignal): Promise<void> {
    while (isUnloaded(this.#sync, directory)) {
      const { ended } = joinListing(this.#sync, directory, true);
      if ((await abortable(ended, signal, stoppedWaiting)) === "gone") return;
    }
    this.#prefetch.start(directory);
  }

  /**
   * Like `load`. If the directory is on a union mount and was renamed since its last listing, also
   * lists it again to learn which layer now stores each file.
   */
  async loadSinceMove(directory: InodeId, signal: AbortSignal): Promise<void> {
    const { reader } = this.#sync;
    await this.load(directory, signal);
    const inode = inodeOf(reader, directory);
    const movedAtMs = inode && unlistedMoveOf(reader, inode);
    if (movedAtMs === undefined) return;
    await abortable(listSince(this.#sync, directory, movedAtMs + 1), signal, stoppedWaiting);
  }

  /**
   * Waits until some entries after `after` are loaded. Returns the name up to which the directory
   * is loaded, or undefined if it is complete.
   * @throws WeirError as `load`
   */
  async loadPast(
    directory: InodeId,
    after: string | undefined,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    while (isUnloaded(this.#sync, directory)) {
      const flight = joinListing(this.#sync, directory, true);
      const { upTo } = flight;
      if (upTo !== undefined && (after === undefined || upTo > after)) {
        const [next] = await namesBelow(this.#sync.reader, directory, 1, after);
        if (next !== undefined && next.name <= upTo) return upTo;
      }
      if ((await nextPage(flight, signal)) === "gone") return undefined;
    }
    this.#prefetch.start(directory);
    return undefined;
  }

  /** Tries to load, with one request, the directories of a small tree that `caller` may list. */
  loadTree(top: InodeId, caller: Actor, signal: AbortSignal): Promise<void> {
    return abortable(loadTree(this.#sync, top, caller), signal, stoppedWaiting);
  }

  /** Loads a small directory, or the start of a large one. @throws WeirError as `load` */
  loadFirstPage(directory: InodeId, signal: AbortSignal): Promise<void> {
    return loadFirstPage(this.#sync, directory, signal);
  }

  /**
   * Resolves when it is known whether the name exists. `revalidate` keeps that knowledge current. A
   * lookup also refreshes the directory's rights if they were last seen before `sinceMs`.
   * @throws WeirError as `load`
   */
  loadName(directory: InodeId, name: string, signal: AbortSignal, options?: NameOptions) {
    return loadName(this.#sync, directory, name, signal, options);
  }

  /**
   * Tries to load the unknown names and pending attributes on absolute paths, all at once. The
   * caller must still resolve each path, and load what is left. Rejects only if `signal` aborts.
   */
  loadPaths(paths: readonly PathToLoad[], options: LoadPathsOptions, signal: AbortSignal) {
    return loadPaths(this.#sync, paths, options, signal);
  }

  /**
   * Returns true if a lookup in the UFS confirms that `name` is absent from a directory that is not
   * fully loaded. A false result does not mean that the name exists: the caller must check the
   * metastore, and may need a full listing.
   * @throws WeirError as `load`
   */
  confirmAbsent(directory: InodeId, name: string, signal: AbortSignal): Promise<boolean> {
    return confirmAbsent(this.#sync, directory, name, signal);
  }

  readonly loadAttributes: LoadAttributes = (inodes, signal) =>
    loadAttributes(this.#sync, inodes, signal);

  /** Like `loadAttributes`, with read-ahead for a scan of the inode's directory. */
  loadWithReadAhead(inode: InodeId, signal: AbortSignal, willRead?: WillRead): Promise<void> {
    return loadWithReadAhead(this.#sync, inode, signal, willRead);
  }

  /**
   * Returns the properties of the inode's object. If the object turns out to have been replaced,
   * syncs the inode, so the caller must read the inode again. In a data set it has no properties.
   * @throws WeirError the UFS's error, unless earlier properties are known
   */
  propertiesOf(inode: Inode, expiry: Expiry, signal: AbortSignal): Promise<ClientProperties> {
    return loadProperties(this.#sync, inode, expiry, signal);
  }

  /**
   * Refreshes a directory (or just the entry `name`) from the UFS if its metadata is older than
   * `maxAgeMs`. Waits at most `syncWaitMs`, after which the refresh continues in the background.
   * @throws WeirError as `load`, only with `isStrict`, which waits however long the refresh takes
   */
  async revalidate(
    directory: InodeId,
    request: {
      readonly name?: string | undefined;
      readonly maxAgeMs: number;
      readonly isStrict?: boolean;
    },
    signal: AbortSignal,
  ): Promise<void> {
    const sync = this.#sync;
    const sinceMs = sync.clusterTimeMs() - request.maxAgeMs;
    const inode = inodeOf(sync.reader, directory);
    const { name, isStrict = false } = request;
    if (inode?.kind !== "directory" || isFresh(sync, directory, name, sinceMs)) return;
    if (name === undefined && !inode.loaded) return forgetPages(sync, directory, signal);
    if ((name !== undefined && isUnknown(sync, directory, name)) || isMoving(sync, directory))
      return;
    const refresh = async () => {
      this.#trees.noteDue(inode, { sinceMs, isLookup: name !== undefined });
      // A long listing may need all of `syncWaitMs`, and that of its tree is longer still.
      const isLong = name === undefined && inode.childCount > pageLength;
      const tree = isLong ? undefined : this.#trees.waitFor(inode, sinceMs);
      if (tree !== undefined) await tree;
      if (isFresh(sync, directory, name, sinceMs)) return;
      if (name === undefined) await listSince(sync, directory, sinceMs);
      else await revalidateName(sync, this.#ranges, { parent: directory, name }, sinceMs);
    };
    if (isStrict) return abortable(refresh(), signal, stoppedWaiting);
    const hasProgress = () => sync.flights.get("listing", directory)?.upTo !== undefined;
    const work = { mountId: inode.mountId, refreshes: `directory ${directory}`, hasProgress };
    const startMs = sync.clock.monotonicMs();
    await sync.waits.attempt(work, refresh, signal);
    if (isFresh(sync, directory, name, sinceMs)) this.slowRevalidation.noteWait(inode, startMs);
  }

  /** Counts the use of metadata that expires soon, which may start a listing in the background. */
  refreshAhead(directory: Inode, { name, sinceMs }: Use): void {
    this.#trees.noteDue(directory, { sinceMs, isLookup: name !== undefined });
    const isNeeded = () =>
      !this.waits.isSilent(directory.mountId) &&
      !this.#trees.covers(directory, sinceMs) &&
      (this.freshness.listings.get(directory.id) ?? -1) < sinceMs;
    this.#ranges.refreshAhead(directory, { name, sinceMs }, isNeeded);
  }

  /**
   * Syncs the directory with the UFS, unless a sync has begun since cluster time `since`. Waits at
   * most `waitMs`, then returns the sync's statistics so far and whether it has finished.
   * @throws WeirError as `load`
   */
  async syncWithin(
    directory: InodeId,
    { since, waitMs }: { readonly since: number; readonly waitMs: number },
    signal: AbortSignal,
  ): Promise<{ counts: SyncCounts; isDone: boolean }> {
    const run = listSince(this.#sync, directory, since);
    const counts = await this.waits.within(waitMs, () => run, signal);
    if (counts !== undefined) return { counts, isDone: true };
    return {
      counts: this.#sync.flights.get("listing", directory)?.counts ?? noCounts(),
      isDone: false,
    };
  }

  /** Syncs the directory with the UFS, however long that takes. @throws WeirError as `load` */
  syncDirectory(directory: InodeId, signal: AbortSignal): Promise<SyncCounts> {
    const run = listSince(this.#sync, directory, this.#sync.clusterTimeMs());
    return abortable(run, signal, stoppedWaiting);
  }

  /**
   * Syncs one directory entry with the UFS.
   * @throws WeirError as `load`
   */
  async syncName(directory: InodeId, name: string, signal: AbortSignal): Promise<SyncCounts> {
    const counts = noCounts();
    await this.#sync.reconciler.syncName({ parent: directory, name }, { counts }, signal);
    return counts;
  }

  /**
   * Looks up a name, and its directory's rights unless they were seen after cluster time `sinceMs`.
   * @throws WeirError as `load`
   */
  syncNameAndRights(
    { parent, name }: Link,
    sinceMs: number,
    signal: AbortSignal,
  ): Promise<NameEnd> {
    const withSelf = hasOldRights(this.#sync, parent, sinceMs + 1);
    return this.#sync.reconciler.syncName({ parent, name }, { hint: "unknown", withSelf }, signal);
  }

  /** Returns the names to `check` before the commands are proposed. */
  namesToCheck(commands: readonly Command[]): NameToCheck[] {
    return namesToCheck(this.#sync, commands);
  }

  /** Refreshes a name before a change, if the UFS responds. Rejects only if `signal` aborts. */
  check(name: NameToCheck, signal: AbortSignal): Promise<void> {
    return checkName(this.#sync, name, signal);
  }

  /** Like `check`, for a name that a client will create locally. */
  checkNew(link: Link, signal: AbortSignal): Promise<void> {
    return checkNew(this.#sync, link, signal);
  }

  /** Like `check`, for a file that is opened for writing. Returns false if it has lost a name. */
  checkOpened(inode: InodeId, signal: AbortSignal): Promise<boolean> {
    return checkOpened(this.#sync, inode, signal);
  }

  /** See replaced-names.ts. */
  observeNames(request: NamesRequest, signal: AbortSignal) {
    return observeNames(this.#sync, request, signal);
  }

  /** Returns whether no part of the directory has been listed yet. */
  isUnlisted(directory: InodeId): boolean {
    return isUnlisted(this.#sync, directory);
  }

  /** Returns whether Weir may have recorded that a name exists, or that it is missing. */
  isCached(directory: InodeId, name: string): boolean {
    return !this.isUnlisted(directory) || !isUnknown(this.#sync, directory, name);
  }

  /** Whether a rename of the directory is waiting for write-back, which can take hours. */
  isMoving(directory: InodeId): boolean {
    return isMoving(this.#sync, directory);
  }

  /** Returns the ends of the running lookups of a name, and of pages of its directory. */
  requestsFor(link: Link): Promise<unknown>[] {
    const { flights } = this.#sync;
    return [
      ...flights.ends("page", link.parent),
      ...flights.ends("treeLoad", link.parent),
      ...flights.ends("name", nameKey(link)),
      ...flights.ends("list", nameKey(link)),
    ];
  }
}
