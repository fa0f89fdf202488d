/**
 * Loads UFS metadata on first access and syncs it when it is too old. A single name is looked up
 * by itself, until its directory has had enough lookups to pay for a listing (lookup-history.ts).
 *
 * Invariants
 * 1. Each directory has at most one sync in flight. Callers share it, each with its own deadline.
 * 2. A caller that needs one name waits for at most one page of a listing.
 * 3. Metadata that is already loaded stays available while the UFS is unreachable.
 */
import { joinSignals } from "../../lib/abort.ts";
import { toWeirError } from "../../lib/errors.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { lru } from "../../lib/collections/lru.ts";
import { unlistedMoveOf } from "../state/policies/migrations.ts";
import { edgeOf, primaryLinkOf, inodeOf } from "../state/core/queries.ts";
import { isInDataSet } from "../state/mounts/data-sets.ts";
import { mayHideDirectory } from "../state/mounts/object-stores.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { ChangedNames } from "./changed-names.ts";
import type { Link } from "../state/core/model.ts";
import {
  DirectorySync,
  type NameEnd,
  noCounts,
  type SyncCounts,
  type SyncEnd,
  type SyncRun,
} from "./directory-sync.ts";
import { Freshness, isFreshSince } from "./freshness.ts";
import { ListingPrefetch, type PrefetchBudget } from "./listing-prefetch.ts";
import { LookupHistory } from "./lookup-history.ts";
import { TreeRefresh } from "./tree-refresh.ts";
import { namesBelow } from "../reads/listings.ts";
import { abortable } from "../runtime/signals.ts";
import { pageLength, UfsLister, type UfsListerOptions } from "./ufs-lister.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";

/** Backoff after a directory fails to sync. */
const backoffMs = 2000;
/** How long a reader waits for a sync while the mount's UFS is known not to respond. */
const silentWaitMs = 100;
/**
 * Creating a file in a directory that is not fully loaded costs a UFS lookup. After this many
 * creations, the whole directory is loaded in the background.
 */
const maxCreations = 100;
/** A lookup is repeated if its directory was renamed meanwhile. */
const maxLookups = 3;
/** Capacity of each cache of recent directories. */
const cacheCapacity = 10_000;

const waitingToSync = "Stopped waiting for a directory to be synced";
const waitingToLoad = "Stopped waiting for a directory to be loaded";

type Lookup = Partial<Pick<SyncRun, "counts" | "hint" | "withSelf" | "addsOnly">>;
type NameOptions = Partial<{ sinceMs: number; isAncestor: boolean | undefined }>;

/** A directory sync in flight. */
interface Flight {
  readonly startedAtMs: number;
  readonly counts: SyncCounts;
  /** True if a caller needs the complete listing. */
  isWhole: boolean;
  /** All entries up to this name are loaded. */
  upTo: string | undefined;
  readonly ended: Promise<SyncEnd>;
  /** Callbacks to run when the next page of the listing is loaded or the sync ends. */
  readonly waiting: Set<() => void>;
  isEnded: boolean;
}

export interface DirectoryLoaderOptions extends UfsListerOptions, LeaderContext {
  readonly clusterTimeMs: () => number;
  /** How long a reader waits for a sync before it gets the cached metadata. */
  readonly syncWaitMs: number;
  readonly ahead?: PrefetchBudget;
}

export class DirectoryLoader {
  readonly changedNames: ChangedNames;
  readonly freshness = new Freshness();
  readonly lister: UfsLister;
  readonly trees: TreeRefresh;
  readonly #options: DirectoryLoaderOptions;
  readonly #sync: DirectorySync;
  readonly #prefetch: ListingPrefetch;
  readonly #history: LookupHistory;
  readonly #flights = new Map<InodeId, Flight>();
  /** Number of attempted creations in each unloaded directory. */
  readonly #creations = lru<InodeId, number>(cacheCapacity);
  /** The lookups in flight for readers. These promises never reject. */
  readonly #lookups = new Map<string, Promise<unknown>>();
  /** Results of recently completed syncs. */
  readonly #done = lru<InodeId, { startedAtMs: number; counts: SyncCounts }>(cacheCapacity);
  /** For each directory that failed to sync, the monotonic time before which it is not retried. */
  readonly #backoffUntilMs = lru<InodeId, number>(cacheCapacity);
  /**
   * Directories whose running sync has already outlasted the wait of a reader. Further readers get
   * the cached metadata without waiting.
   */
  readonly #overdue = new Set<InodeId>();
  /**
   * Mounts on which a sync received nothing within `syncWaitMs`, and none has succeeded since.
   * Without this, a path lookup would wait in full for each of its directories.
   */
  readonly #silentMounts = new Set<MountId>();

  constructor(options: DirectoryLoaderOptions) {
    const { reader, propose, leaderTerm } = options;
    const { freshness } = this;
    this.#options = options;
    const changed = (this.changedNames = new ChangedNames(reader));
    const lister = (this.lister = new UfsLister(options));
    this.#sync = new DirectorySync({ reader, lister, propose, changed, freshness });
    const isSyncing = (directory: InodeId) => this.#flights.has(directory);
    this.trees = new TreeRefresh({ ...options, lister, freshness, isSyncing });
    this.#history = new LookupHistory(reader);
    this.#prefetch = new ListingPrefetch({
      reader,
      budget: options.ahead,
      signal: leaderTerm.signal,
      loadPage: async (directory) => {
        const { ended, counts } = this.#startOrJoin(directory, false);
        await ended.catch(() => undefined);
        return counts.names;
      },
    });
  }

  /**
   * Resolves when the directory is fully loaded.
   * @throws WeirError the UFS's error; `Unavailable` if no worker is live; the reason of `signal`
   */
  async load(directory: InodeId, signal: AbortSignal): Promise<void> {
    while (this.#isUnloaded(directory)) {
      const { ended } = this.#startOrJoin(directory, true);
      if ((await abortable(ended, signal, waitingToLoad)) === "gone") return;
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
    await abortable(this.#runSince(directory, movedAtMs + 1), signal, waitingToSync);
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
    while (this.#isUnloaded(directory)) {
      const flight = this.#startOrJoin(directory, true);
      const { upTo } = flight;
      if (upTo !== undefined && (after === undefined || upTo > after)) {
        const [next] = await namesBelow(this.#options.reader, directory, 1, after);
        if (next !== undefined && next.name <= upTo) return upTo;
      }
      if ((await this.#next(flight, signal)) === "gone") return undefined;
    }
    this.#prefetch.start(directory);
    return undefined;
  }

  /** Returns whether no part of the directory has been listed yet. */
  isUnlisted(directory: InodeId): boolean {
    return this.#isUnloaded(directory) && !this.freshness.cursors.has(directory);
  }

  /** Loads a small directory, or the start of a large one. @throws WeirError as `load` */
  async loadFirstPage(directory: InodeId, signal: AbortSignal): Promise<void> {
    if (this.isUnlisted(directory)) await this.#next(this.#startOrJoin(directory, false), signal);
  }

  /**
   * Resolves when it is known whether the name exists. `freshen` keeps that knowledge current. A
   * lookup also refreshes the directory's rights if they were last seen before `sinceMs`.
   * @throws WeirError as `load`
   */
  async loadName(
    directory: InodeId,
    name: string,
    signal: AbortSignal,
    { sinceMs = -Infinity, isAncestor }: NameOptions = {},
  ): Promise<void> {
    const running = this.#lookups.get(lookupKey(directory, name));
    if (running !== undefined) await abortable(running, signal, waitingToLoad);
    const mayHide =
      isAncestor === true && mayHideDirectory(this.#options.reader, { directory, name });
    if (mayHide && !this.isMoving(directory))
      await this.#share(directory, name, { hint: "known", addsOnly: true }, signal);
    if (!this.#isUnknown(directory, name)) return;
    // Only a listing tells reliably under which name an unusual key is shown.
    const isUnusual = mayListOutOfOrder(name) && this.isUnlisted(directory);
    if (isUnusual || this.#shouldList(directory, -Infinity)) {
      if (this.isUnlisted(directory)) await this.loadFirstPage(directory, signal);
      else this.#startOrJoin(directory, false);
    }
    for (let count = 0; count < maxLookups && this.#isUnknown(directory, name); count++) {
      const inode = inodeOf(this.#options.reader, directory)!;
      const withSelf = this.#hasOldRights(directory, sinceMs);
      const hint = isAncestor ? "unknown" : this.#history.hintFor(inode);
      const end = await this.#share(directory, name, { hint, withSelf }, signal);
      if (end === "unsure") continue;
      this.#history.record(inode, name);
      return;
    }
  }

  /**
   * Returns true if a lookup in the UFS confirms that `name` is absent from a directory that is not
   * fully loaded. A false result does not mean that the name exists: the caller must check the
   * metastore, and may need a full listing.
   * @throws WeirError as `load`
   */
  async lacks(directory: InodeId, name: string, signal: AbortSignal): Promise<boolean> {
    const isOpen = () =>
      this.#isUnloaded(directory) && edgeOf(this.#options.reader, directory, name) === undefined;
    // Further changes are likely to follow, and need no lookups in a loaded directory.
    if (isOpen()) await this.loadFirstPage(directory, signal);
    if (!isOpen()) return false;
    const creations = (this.#creations.get(directory) ?? 0) + 1;
    this.#creations.set(directory, creations);
    if (creations > maxCreations) this.#startOrJoin(directory, true);
    return (await this.#lookUp(directory, name, signal)) === "known" && isOpen();
  }

  /**
   * Refreshes a directory (or just the entry `name`) from the UFS if its metadata is older than
   * `maxAgeMs`. Waits at most `syncWaitMs` for a listing of its tree, and as long for its own
   * refresh, which then continues in the background.
   * @throws WeirError as `load`, only with `isStrict`, which waits however long the refresh takes
   */
  async freshen(
    directory: InodeId,
    request: {
      readonly name?: string | undefined;
      readonly maxAgeMs: number;
      readonly isStrict?: boolean;
    },
    signal: AbortSignal,
  ): Promise<void> {
    const { clock, clusterTimeMs, logger, syncWaitMs } = this.#options;
    const since = clusterTimeMs() - request.maxAgeMs;
    const inode = inodeOf(this.#options.reader, directory);
    const { name, isStrict = false } = request;
    if (inode?.kind !== "directory" || this.#isFresh(directory, name, since)) return;
    if (name === undefined && !inode.loaded) return this.#forgetPages(directory, signal);
    if (name !== undefined && this.#isUnknown(directory, name)) return;
    const isBackingOff = (this.#backoffUntilMs.get(directory) ?? 0) > clock.monotonicMs();
    if (!isStrict && (isBackingOff || this.#overdue.has(directory))) return;
    if (this.isMoving(directory)) return;
    if (inode.loaded && !this.#silentMounts.has(inode.mountId)) {
      this.trees.noteDue(inode, { sinceMs: since, isLookup: name !== undefined });
      const tree = this.trees.listingOf(inode, since);
      // A slow tree is no reason to serve old metadata, so the wait below does not include this one.
      const leftMs = tree === undefined ? 0 : tree.startedAtMs + syncWaitMs - clusterTimeMs();
      if (leftMs > 0) await this.#within(tree!.ended, leftMs, signal);
      if (this.#isFresh(directory, name, since)) return;
    }
    const work =
      name === undefined
        ? this.#runSince(directory, since)
        : this.#freshenName(directory, name, since);
    if (isStrict) {
      await abortable(work, signal, waitingToSync);
      return;
    }
    const { mountId } = inode;
    const settled = work.then(
      () => this.#silentMounts.delete(mountId),
      (thrown: unknown) => {
        if (this.#options.leaderTerm.signal.aborted) return;
        this.#backoffUntilMs.set(directory, clock.monotonicMs() + backoffMs);
        const { message } = toWeirError(thrown, "Cannot sync a directory");
        logger.warn(
          { directory, error: message },
          "directory sync failed; serving cached metadata",
        );
      },
    );
    const ended = settled.then(() => true);
    const waitMs = Math.min(syncWaitMs, this.#silentMounts.has(mountId) ? silentWaitMs : Infinity);
    if ((await this.#within(ended, waitMs, signal)) === true) return;
    // A sync that has received pages is slow because its directory is large.
    if (this.#flights.get(directory)?.upTo === undefined) this.#silentMounts.add(mountId);
    this.#overdue.add(directory);
    void ended.then(() => this.#overdue.delete(directory));
  }

  /**
   * Refreshes one directory entry from the UFS before a client modifies it. Does nothing while a
   * rename of its directory is waiting for write-back.
   * @throws WeirError as `load`
   */
  async revalidate(
    { parent, name, keepsMissing }: { parent: InodeId; name: string; keepsMissing?: boolean },
    signal: AbortSignal,
  ): Promise<void> {
    if (this.isMoving(parent)) return;
    const startedAtMs = this.#options.clusterTimeMs();
    const run = { directory: parent, startedAtMs, counts: noCounts(), onPage: () => true };
    await this.#sync.one({ ...run, keepsMissing }, name, signal);
  }

  /** Returns whether Weir may have recorded that a name exists, or that it is missing. */
  isCached(directory: InodeId, name: string): boolean {
    return !this.isUnlisted(directory) || !this.#isUnknown(directory, name);
  }

  /** Returns the ends of the running lookups of a name, and of pages of its directory. */
  requestsFor(link: Link): Promise<void>[] {
    return this.#sync.requestsFor(link);
  }

  /**
   * Looks up a name, and its directory's rights unless they were seen after cluster time `sinceMs`.
   * @throws WeirError as `load`
   */
  recheck({ parent, name }: Link, sinceMs: number, signal: AbortSignal): Promise<NameEnd> {
    const withSelf = this.#hasOldRights(parent, sinceMs + 1);
    return this.#lookUp(parent, name, signal, { hint: "unknown", withSelf });
  }

  /** Whether a rename of the directory is waiting for write-back, which can take hours. */
  isMoving(directory: InodeId): boolean {
    const { reader, moveOf } = this.#options;
    const found = inodeOf(reader, directory);
    const path = found && ufsPathOf(reader, found);
    return path !== undefined && moveOf(found!.mountId, path) !== undefined;
  }

  /**
   * Syncs the directory with the UFS, unless a sync has begun since cluster time `since`. Waits at
   * most `waitMs`, then returns the sync's statistics so far and whether it has finished.
   * @throws WeirError as `load`
   */
  async sync(
    directory: InodeId,
    { since, waitMs }: { readonly since: number; readonly waitMs: number },
    signal: AbortSignal,
  ): Promise<{ counts: SyncCounts; isDone: boolean }> {
    const run = this.#runSince(directory, since);
    const counts = await this.#within(run, waitMs, signal);
    if (counts !== undefined) return { counts, isDone: true };
    return { counts: this.#flights.get(directory)?.counts ?? noCounts(), isDone: false };
  }

  /** Syncs the directory with the UFS, however long that takes. @throws WeirError as `load` */
  syncNow(directory: InodeId, signal: AbortSignal): Promise<SyncCounts> {
    const run = this.#runSince(directory, this.#options.clusterTimeMs());
    return abortable(run, signal, waitingToSync);
  }

  /**
   * Syncs one directory entry with the UFS.
   * @throws WeirError as `load`
   */
  async syncName(directory: InodeId, name: string, signal: AbortSignal): Promise<SyncCounts> {
    const counts = noCounts();
    await this.#lookUp(directory, name, signal, { counts });
    return counts;
  }

  /** Returns the result of `work`, or undefined after `waitMs`. The work is not cancelled. */
  async #within<T>(work: Promise<T>, waitMs: number, signal: AbortSignal): Promise<T | undefined> {
    const attemptTimeout = new AbortController();
    const cancel = this.#options.clock.after(waitMs, () => attemptTimeout.abort());
    const joined = joinSignals(signal, attemptTimeout.signal);
    try {
      return await abortable(work, joined.signal, waitingToSync);
    } catch (thrown) {
      if (!attemptTimeout.signal.aborted || signal.aborted) throw thrown;
      return undefined;
    } finally {
      joined.unlink();
      cancel();
    }
  }

  #isUnloaded(directory: InodeId): boolean {
    const inode = inodeOf(this.#options.reader, directory);
    return inode?.kind === "directory" && !inode.loaded;
  }

  /** Returns whether nothing has shown yet that a name exists or that it is missing. */
  #isUnknown(directory: InodeId, name: string): boolean {
    if (!this.#isUnloaded(directory) || edgeOf(this.#options.reader, directory, name)) return false;
    return this.freshness.checkedAtMs(directory, name) === undefined;
  }

  #isFresh(directory: InodeId, name: string | undefined, sinceMs: number): boolean {
    const inode = inodeOf(this.#options.reader, directory);
    return inode === undefined || isFreshSince(inode, { name, sinceMs }, this.freshness);
  }

  /** A bucket's listing of the parent does not show these rights, so lookups must refresh them. */
  #hasOldRights(directory: InodeId, sinceMs: number): boolean {
    const seenAtMs = this.freshness.rights.get(directory);
    const isRoot = inodeOf(this.#options.reader, directory)?.mountPoint === true;
    return (seenAtMs ?? -1) < sinceMs || (isRoot && seenAtMs === undefined);
  }

  /** Counts a lookup, and returns whether the directory is being listed or should be now. */
  #shouldList(directory: InodeId, sinceMs: number): boolean {
    if (this.#flights.has(directory)) return true;
    const { reader, clusterTimeMs } = this.#options;
    const inode = inodeOf(reader, directory)!;
    const isLarge = inode.loaded ? inode.childCount > pageLength : !this.isUnlisted(directory);
    return this.#history.paysForListing(inode, { isLarge, nowMs: clusterTimeMs(), sinceMs });
  }

  /** Returns the directory's running sync, starting one if necessary. */
  #startOrJoin(directory: InodeId, isWhole: boolean): Flight {
    const inFlight = this.#flights.get(directory);
    if (inFlight !== undefined) {
      inFlight.isWhole ||= isWhole;
      return inFlight;
    }
    const begun = this.#isUnloaded(directory) ? this.freshness.cursors.get(directory) : undefined;
    const { reader, clusterTimeMs } = this.#options;
    // The first listing in a data set must not change the entries that were loaded singly. It does
    // not compare them, so it is too old for any explicit sync, which then lists again.
    const addsOnly = this.#isUnloaded(directory) && isInDataSet(reader, directory);
    const skipsEntries = addsOnly && inodeOf(reader, directory)!.childCount > 0;
    const startedAtMs = begun?.startedAtMs ?? (skipsEntries ? 0 : clusterTimeMs());
    const counts = noCounts();
    const waiting = new Set<() => void>();
    const wake = () => {
      const all = [...waiting];
      waiting.clear();
      for (const each of all) each();
    };
    const run = this.#sync.run(
      {
        directory,
        startedAtMs,
        counts,
        addsOnly,
        after: begun?.upTo,
        onPage: (upTo) => {
          flight.upTo = upTo;
          if (this.#isUnloaded(directory))
            this.freshness.cursors.set(directory, { startedAtMs, upTo });
          wake();
          return flight.isWhole;
        },
      },
      this.#options.leaderTerm.signal,
    );
    const ended = run
      .then((end) => {
        if (end !== "partial") this.#done.set(directory, { startedAtMs, counts });
        return end;
      })
      .finally(() => {
        flight.isEnded = true;
        this.#flights.delete(directory);
        wake();
      });
    // Avoid an unhandled rejection when no caller is waiting any more.
    ended.catch(() => undefined);
    const flight: Flight = {
      startedAtMs,
      counts,
      isWhole,
      upTo: begun?.upTo,
      ended,
      waiting,
      isEnded: false,
    };
    this.#flights.set(directory, flight);
    return flight;
  }

  /** Makes the next listing of a partly loaded directory start over, unless one is running. */
  async #forgetPages(directory: InodeId, signal: AbortSignal): Promise<void> {
    const flight = this.#flights.get(directory);
    while (flight?.isWhole === false && !flight.isEnded) await this.#next(flight, signal);
    if (!this.#flights.has(directory)) this.freshness.cursors.delete(directory);
  }

  /** Waits for a sync's next page or its end. Throws the sync's error if it failed. */
  async #next(flight: Flight, signal: AbortSignal): Promise<SyncEnd | undefined> {
    const paged = new Promise<void>((resolve) => flight.waiting.add(resolve));
    await abortable(paged, signal, waitingToLoad);
    return flight.isEnded ? flight.ended : undefined;
  }

  /** Waits for a complete sync that began at or after cluster time `since`. */
  async #runSince(directory: InodeId, since: number): Promise<SyncCounts> {
    for (;;) {
      const { reader, leaderTerm } = this.#options;
      const done = this.#done.get(directory);
      if (done !== undefined && done.startedAtMs >= since) return done.counts;
      if ((inodeOf(reader, directory)?.syncedAtMs ?? -1) >= since) return noCounts();
      const flight = this.#startOrJoin(directory, true);
      const end = await flight.ended;
      if (end === "gone") {
        const link = primaryLinkOf(reader, directory);
        if (link !== undefined) await this.#lookUp(link.parent, link.name, leaderTerm.signal);
      }
      if (flight.startedAtMs >= since && end !== "partial") return flight.counts;
    }
  }

  async #freshenName(directory: InodeId, name: string, since: number): Promise<unknown> {
    const { reader, leaderTerm } = this.#options;
    const running = this.#lookups.get(lookupKey(directory, name));
    if (running !== undefined) await running;
    if (this.#isFresh(directory, name, since)) return undefined;
    if (this.#shouldList(directory, since)) {
      const { loaded, childCount } = inodeOf(reader, directory)!;
      if (loaded && childCount <= pageLength) return this.#runSince(directory, since);
      this.#startOrJoin(directory, loaded);
    }
    const withSelf = this.#hasOldRights(directory, since);
    return this.#share(directory, name, { hint: "known", withSelf }, leaderTerm.signal);
  }

  /** Starts a lookup that other readers of the name can wait for. */
  #share(directory: InodeId, name: string, how: Lookup, signal: AbortSignal): Promise<NameEnd> {
    const key = lookupKey(directory, name);
    const lookup = this.#lookUp(directory, name, signal, how);
    const ended: Promise<unknown> = lookup
      .catch(() => undefined)
      .then(() => this.#lookups.get(key) === ended && this.#lookups.delete(key));
    this.#lookups.set(key, ended);
    return lookup;
  }

  /** Looks up a single name in the UFS. */
  #lookUp(directory: InodeId, name: string, signal: AbortSignal, how?: Lookup): Promise<NameEnd> {
    const startedAtMs = this.#options.clusterTimeMs();
    const run = { directory, startedAtMs, counts: noCounts(), onPage: () => true, ...how };
    return this.#sync.one(run, name, signal);
  }
}

function lookupKey(directory: InodeId, name: string): string {
  return `${directory}/${name}`;
}
