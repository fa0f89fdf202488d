/**
 * The leader's one service for reading metadata from a UFS. Its constructor is the only place that
 * wires the parts of this folder together, for one leader term.
 *
 * Every call takes the same steps. It asks whether the metastore knows enough (cached-tree.ts), joins
 * or starts a request (flights.ts), has the result compared and proposed (reconciler.ts), and waits
 * for as long as wait-policy.ts allows. prices.ts chooses between lookups and listings.
 *
 * The verbs say when the UFS is asked:
 * - *load*: only for metadata that Weir does not have yet.
 * - *revalidate*: only if the cached metadata has expired.
 * - *refresh*: once it is paid for, with one listing that revalidates a range or a tree.
 * - *sync*: always, whatever the age of the cached metadata.
 * - *check*: before a change through Weir, unless the UFS does not respond.
 * - *observe*: before a name is replaced, to report its version even where a sync would skip it.
 *
 * Invariant: an unreachable UFS removes no metadata that is already loaded.
 */
import { hasCode } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Slots } from "../../lib/slots.ts";
import { refusedNameCodes } from "../../rpc/protocol/conflicts.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { SlowRevalidation } from "./slow-revalidation.ts";
import { namesBelow } from "../reads/listings.ts";
import type { Propose } from "../runtime/leader-loop.ts";
import { abortable } from "../runtime/signals.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { inodeOf } from "../state/core/queries.ts";
import { unlistedMoveOf } from "../state/tree-ops/migrations.ts";
import { Attributes, type LoadAttributes } from "./attributes.ts";
import { CachedTree } from "./cached-tree.ts";
import { ChangedNames } from "./changed-names.ts";
import { LinkSightings } from "./link-sightings.ts";
import { FirstReads } from "./first-reads.ts";
import { Flights, nameKey, noCounts, type SyncCounts } from "./flights.ts";
import { Freshness } from "./freshness.ts";
import { ListingPrefetch, type PrefetchBudget } from "./listing-prefetch.ts";
import { Listings, nextPage } from "./listings.ts";
import { LookupBatcher } from "./lookup-batcher.ts";
import { LookupHistory } from "./lookup-history.ts";
import { Lookups, type NameOptions } from "./lookups.ts";
import { MovingDirectories } from "./moving-directories.ts";
import { loadPaths, type LoadPathsOptions, type PathToLoad } from "./paths/load.ts";
import { pageLength } from "./prices.ts";
import { Properties } from "./properties.ts";
import { RangeRefresh, type Use } from "./range-refresh.ts";
import type { NameEnd } from "./reconciler/sync-run.ts";
import { Reconciler } from "./reconciler.ts";
import { type NameSources, type NamesRequest, observeNames } from "./replaced-names.ts";
import { ResponseOrder } from "./response-order.ts";
import { TreeLoad } from "./tree-load.ts";
import { TreeRefresh } from "./tree-refresh.ts";
import { UfsLister, type UfsListerOptions } from "./ufs-lister.ts";
import { stoppedWaiting, WaitPolicy } from "./wait-policy.ts";
import { WriteChecks } from "./write-checks.ts";

interface UfsObserverOptions
  extends Omit<UfsListerOptions, "waits">,
    Pick<NameSources, "latestOpAt" | "hurry"> {
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly logger: Logger;
  /** The cluster's default. */
  readonly syncIntervalMs: number;
  /** How long a caller waits for the UFS if the cached metadata will do. */
  readonly syncWaitMs: number;
  /** It will do for all readers. */
  readonly servesStale?: boolean;
  readonly ahead?: PrefetchBudget;
}

export class UfsObserver {
  readonly cached: CachedTree;
  readonly changedNames: ChangedNames;
  readonly sightings: LinkSightings;
  readonly freshness: Freshness;
  readonly waits: WaitPolicy;
  readonly attributes: Attributes;
  readonly properties: Properties;
  readonly writeChecks: WriteChecks;
  readonly slowRevalidation: SlowRevalidation;
  /**
   * Tries to load the unknown names and pending attributes on absolute paths, all at once. The
   * caller must still resolve each path, and load what is left. Rejects only if `signal` aborts.
   */
  readonly loadPaths;
  /** See replaced-names.ts. */
  readonly observeNames;
  readonly #options: UfsObserverOptions;
  readonly #flights = new Flights();
  readonly #lister: UfsLister;
  readonly #reconciler: Reconciler;
  readonly #listings: Listings;
  readonly #lookups: Lookups;
  readonly #moving: MovingDirectories;
  readonly #treeLoad: TreeLoad;
  readonly #trees: TreeRefresh;
  readonly #ranges: RangeRefresh;
  readonly #prefetch: ListingPrefetch;

  /** Creates the parts bottom-up. Each declares its dependencies, and none knows a later one. */
  constructor(options: UfsObserverOptions) {
    const { reader, clock, clusterTimeMs } = (this.#options = options);
    // What the leader remembers.
    const flights = this.#flights;
    const freshness = (this.freshness = new Freshness(clusterTimeMs));
    const cached = (this.cached = new CachedTree({ ...options, freshness }));
    const changed = (this.changedNames = new ChangedNames(reader));
    const sightings = (this.sightings = new LinkSightings(reader));
    const history = new LookupHistory(reader, clusterTimeMs);
    const order = new ResponseOrder(reader, freshness);
    const waits = (this.waits = new WaitPolicy(options));
    this.slowRevalidation = new SlowRevalidation(options);

    // The way from a request to a log entry.
    const lister = (this.#lister = new UfsLister({ ...options, waits }));
    const firstReads = new FirstReads(options);
    const batcher = new LookupBatcher(clock);
    const propose: Propose = (...args) => batcher.timed(options.propose(...args));
    const requests = { ...options, flights, lister };
    const commits = { freshness, order, propose, firstReads, batcher, sightings };
    const reconciler = (this.#reconciler = new Reconciler({ ...requests, ...commits, changed }));

    // The parts that choose the requests.
    const syncs = { ...options, cached, flights, reconciler };
    const listings = (this.#listings = new Listings({ ...syncs, freshness }));
    const ranges = (this.#ranges = new RangeRefresh({ ...syncs, freshness, changed, order }));
    const treeLoad = (this.#treeLoad = new TreeLoad({ ...syncs, lister, listings }));
    this.#trees = new TreeRefresh({ ...requests, cached, freshness, waits, order, listings });
    this.#lookups = new Lookups({ ...syncs, history, listings, ranges, treeLoad });
    this.#moving = new MovingDirectories(requests);
    this.#prefetch = new ListingPrefetch({ ...options, listings });
    this.attributes = new Attributes({ ...requests, reconciler, history, firstReads, batcher });
    this.properties = new Properties({ ...requests, reconciler, waits });
    this.writeChecks = new WriteChecks({ reader, clock, cached, waits, reconciler });
    const [attributes, slots] = [this.attributes, new Map<string, Slots>()];
    const forPaths = { ...requests, ...commits, cached, history, attributes, slots };
    this.loadPaths = (paths: readonly PathToLoad[], how: LoadPathsOptions, signal: AbortSignal) =>
      loadPaths(forPaths, paths, how, signal);
    const forNames = { ...options, cached, waits, lister, reconciler };
    this.observeNames = (request: NamesRequest, signal: AbortSignal) =>
      observeNames(forNames, request, signal);
  }

  /**
   * Resolves when the directory is fully loaded.
   * @throws WeirError the UFS's error; `Unavailable` if no worker is live; the reason of `signal`
   */
  async load(directory: InodeId, signal: AbortSignal): Promise<void> {
    while (this.cached.stateOf(directory) !== "loaded") {
      const { ended } = this.#listings.join(directory, "allPages");
      if ((await abortable(ended, signal, stoppedWaiting)) === "gone") return;
    }
    this.#prefetch.start(directory);
  }

  /**
   * Like `load`. If the directory is on a union mount and was renamed since its last listing, also
   * lists it again to learn which layer now stores each file.
   */
  async loadSinceMove(directory: InodeId, signal: AbortSignal): Promise<void> {
    const { reader } = this.#options;
    await this.load(directory, signal);
    const inode = inodeOf(reader, directory);
    const movedAtMs = inode && unlistedMoveOf(reader, inode);
    if (movedAtMs === undefined) return;
    await abortable(this.#listings.syncSince(directory, movedAtMs + 1), signal, stoppedWaiting);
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
    while (this.cached.stateOf(directory) !== "loaded") {
      const flight = this.#listings.join(directory, "allPages");
      const { upTo } = flight;
      if (upTo !== undefined && (after === undefined || upTo > after)) {
        const [next] = await namesBelow(this.#options.reader, directory, 1, after);
        if (next !== undefined && next.name <= upTo) return upTo;
      }
      if ((await nextPage(flight, signal)) === "gone") return undefined;
    }
    this.#prefetch.start(directory);
    return undefined;
  }

  /** Tries to load, with one request, the directories of a small tree that `caller` may list. */
  loadTree(top: InodeId, caller: Actor, signal: AbortSignal): Promise<void> {
    return abortable(this.#treeLoad.load(top, caller), signal, stoppedWaiting);
  }

  /** Loads a small directory, or the start of a large one. @throws WeirError as `load` */
  loadFirstPage(directory: InodeId, signal: AbortSignal): Promise<void> {
    return this.#listings.loadFirstPage(directory, signal);
  }

  /**
   * Resolves when it is known whether the name exists. `revalidate` keeps that knowledge current. A
   * lookup also refreshes the directory's rights if they were last seen before `sinceMs`.
   * @throws WeirError as `load`
   */
  loadName(directory: InodeId, name: string, signal: AbortSignal, options?: NameOptions) {
    return this.#lookups.load({ parent: directory, name }, options ?? {}, signal);
  }

  /**
   * Returns true if a lookup in the UFS confirms that `name` is absent from a directory that is not
   * fully loaded. A false result does not mean that the name exists: the caller must check the
   * metastore, and may need a full listing.
   * @throws WeirError as `load`
   */
  confirmAbsent(directory: InodeId, name: string, signal: AbortSignal): Promise<boolean> {
    return this.#lookups.confirmAbsent({ parent: directory, name }, signal);
  }

  readonly loadAttributes: LoadAttributes = (inodes, signal) =>
    this.attributes.load(inodes, signal);

  /**
   * Compares a directory (or just the entry `name`) with the UFS if its metadata is older than
   * `maxAgeMs`. Waits as `WaitPolicy.refresh` says. `isStrict` makes one attempt, however long it takes.
   * @throws WeirError as `load`, unless the cached metadata will do
   */
  async revalidate(
    directory: InodeId,
    request: {
      readonly name?: string | undefined;
      readonly maxAgeMs: number;
      readonly isStrict?: boolean;
      readonly mayBeStale?: boolean;
    },
    signal: AbortSignal,
  ): Promise<void> {
    const { reader, clock, clusterTimeMs } = this.#options;
    const sinceMs = clusterTimeMs() - request.maxAgeMs;
    const inode = inodeOf(reader, directory);
    const { name, isStrict = false } = request;
    const isFresh = () => this.cached.isFresh(directory, name, sinceMs);
    if (inode?.kind !== "directory" || isFresh()) return;
    if (name === undefined && !inode.loaded) return this.#listings.forgetPages(directory, signal);
    if (name !== undefined && this.cached.isUnknown(directory, name)) return;
    const refresh = async () => {
      const isMoving = this.cached.isMoving(directory);
      if (isMoving && !(await this.#moving.isChanged(directory, name, sinceMs))) return;
      this.#trees.chargeDue(inode, { sinceMs, isLookup: name !== undefined });
      // A reader spends part of `syncWaitMs` on a running listing of the tree, and the rest on its own
      // directory. A directory of several pages may need the whole time, so it does not wait for the tree.
      const isLong = name === undefined && inode.childCount > pageLength;
      const tree = isLong ? undefined : this.#trees.waitFor(inode, sinceMs);
      if (tree !== undefined) await tree;
      if (isFresh()) return;
      if (name === undefined) await this.#listings.syncSince(directory, sinceMs);
      else await this.#lookups.revalidate({ parent: directory, name }, sinceMs);
    };
    if (isStrict) return abortable(refresh(), signal, stoppedWaiting);
    const hasProgress = () => this.#flights.get("listing", directory)?.upTo !== undefined;
    const { mountId } = inode;
    const work = {
      mountId,
      refreshes: `directory ${directory}`,
      hasProgress,
      mayBeStale: request.mayBeStale,
      survivesOutage: name !== undefined && this.cached.isOwn(directory, name),
      isRemote: () => this.#lister.isRemote(mountId),
    };
    const startMs = clock.monotonicMs();
    await this.waits.refresh(work, refresh, signal).catch((thrown: unknown) => {
      // Nobody can have stored anything under a name that the UFS refuses.
      if (name === undefined || !hasCode(thrown, ...refusedNameCodes)) throw thrown;
    });
    if (isFresh()) this.slowRevalidation.noteWait(inode, startMs);
  }

  /** Counts the use of metadata that expires soon, which may start a listing in the background. */
  refreshAhead(directory: Inode, { name, sinceMs }: Use): void {
    this.#trees.chargeDue(directory, { sinceMs, isLookup: name !== undefined });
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
    const run = this.#listings.syncSince(directory, since);
    const counts = await this.waits.within(waitMs, () => run, signal);
    if (counts !== undefined) return { counts, isDone: true };
    const running = this.#flights.get("listing", directory);
    return { counts: running?.counts ?? noCounts(), isDone: false };
  }

  /** Syncs the directory with the UFS, however long that takes. @throws WeirError as `load` */
  syncDirectory(directory: InodeId, signal: AbortSignal): Promise<SyncCounts> {
    const run = this.#listings.syncSince(directory, this.#options.clusterTimeMs());
    return abortable(run, signal, stoppedWaiting);
  }

  /**
   * Syncs one directory entry with the UFS.
   * @throws WeirError as `load`
   */
  async syncName(directory: InodeId, name: string, signal: AbortSignal): Promise<SyncCounts> {
    const counts = noCounts();
    await this.#reconciler.syncName({ parent: directory, name }, { counts }, signal);
    return counts;
  }

  /**
   * Syncs a name, and its directory's rights unless they were seen after cluster time `sinceMs`.
   * @throws WeirError as `load`
   */
  syncNameAndRights(link: Link, sinceMs: number, signal: AbortSignal): Promise<NameEnd> {
    const withSelf = this.cached.hasOldRights(link.parent, sinceMs + 1);
    return this.#reconciler.syncName(link, { hint: "unknown", withSelf }, signal);
  }

  /** Returns the ends of the running lookups of a name, and of pages of its directory. */
  requestsFor(link: Link): Promise<unknown>[] {
    const flights = this.#flights;
    return [
      ...flights.ends("page", link.parent),
      ...flights.ends("treeLoad", link.parent),
      ...flights.ends("name", nameKey(link)),
      ...flights.ends("list", nameKey(link)),
    ];
  }
}
