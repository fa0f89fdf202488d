/**
 * Finds out about single names. A name is looked up by itself, until its directory has had enough
 * lookups to pay for a listing (prices.ts).
 *
 * Invariant: a caller that needs one name waits for at most one page of a listing.
 */
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import type { StateReader } from "../metastore/types.ts";
import { abortable } from "../runtime/signals.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { edgeOf, inodeOf, mountOf } from "../state/core/queries.ts";
import { mayHideDirectory } from "../state/mounts/object-stores.ts";
import type { CachedTree } from "./cached-tree.ts";
import { expectsFile, noRead, type WillRead } from "./first-reads.ts";
import { type Flights, nameKey } from "./flights.ts";
import type { Listings } from "./listings.ts";
import type { LookupHistory } from "./lookup-history.ts";
import { Ledger, pageLength, prices } from "./prices.ts";
import type { RangeRefresh } from "./range-refresh.ts";
import type { Reconciler } from "./reconciler.ts";
import type { TreeLoad } from "./tree-load.ts";
import { stoppedWaiting } from "./wait-policy.ts";

/** A lookup is repeated if its directory was renamed meanwhile. */
const maxLookups = 3;

export type NameOptions = Partial<{
  sinceMs: number;
  /** The path goes on below this name, so the caller expects a directory. */
  isAncestor: boolean | undefined;
  willRead: WillRead;
}>;

interface LookupsOptions {
  readonly reader: StateReader;
  readonly cached: CachedTree;
  readonly flights: Flights;
  readonly history: LookupHistory;
  readonly reconciler: Reconciler;
  readonly listings: Listings;
  readonly ranges: RangeRefresh;
  readonly treeLoad: TreeLoad;
  readonly leaderTerm: { readonly signal: AbortSignal };
}

export class Lookups {
  readonly #options: LookupsOptions;
  /** The attempted creations in each unloaded directory. */
  readonly #creations = new Ledger();

  constructor(options: LookupsOptions) {
    this.#options = options;
  }

  /** Implements `UfsObserver.loadName`. */
  async load(link: Link, options: NameOptions, signal: AbortSignal): Promise<void> {
    const { reader, cached, flights, history, reconciler, listings, treeLoad } = this.#options;
    const { sinceMs = -Infinity, isAncestor, willRead } = options;
    const { parent: directory, name } = link;
    const isUnknown = () => cached.isUnknown(directory, name);
    const isUnlisted = () => cached.stateOf(directory) === "unlisted";
    // A bucket can have both the object "a" and keys below "a/". A lookup that expected a file has
    // seen only the object. A caller that wants "a/b" must therefore ask for the prefix too.
    const mayHide = () =>
      isAncestor === true &&
      mayHideDirectory(reader, { directory, name }) &&
      !cached.isMoving(directory);
    const running = flights.ends("name", nameKey(link));
    if (running.length > 0 && (isUnknown() || mayHide()))
      await abortable(Promise.all(running), signal, stoppedWaiting);
    if (mayHide()) await reconciler.syncName(link, { hint: "known", addsOnly: true }, signal);
    if (!isUnknown()) return;
    // Only a listing tells reliably under which name an unusual key is shown.
    const isUnusual = mayListOutOfOrder(name) && isUnlisted();
    if (isUnusual || this.#shouldList(directory, -Infinity)) {
      if (isUnlisted()) {
        await listings.loadFirstPage(directory, signal);
        history.noteFirstPage(directory);
        const tree = history.paidTreeAbove(directory);
        if (tree !== undefined) void treeLoad.load(tree.top, "superuser", tree.maxPages);
      } else listings.join(directory, "nextPage");
    }
    for (let count = 0; count < maxLookups && isUnknown(); count++) {
      const inode = inodeOf(reader, directory)!;
      const withSelf = cached.hasOldRights(directory, sinceMs);
      const expected = expectsFile(willRead) ? "likelyFile" : history.hintFor(inode);
      const hint = isAncestor ? "unknown" : expected;
      const first = { willRead: isAncestor ? noRead : willRead };
      const end = await reconciler.syncName(link, { hint, withSelf, first }, signal);
      if (end === "unsure") continue;
      history.noteResult(inode, name);
      if (!isUnlisted() && !edgeOf(reader, directory, name)) history.chargeDemand(inode);
      return;
    }
  }

  /** Implements `UfsObserver.confirmAbsent`. */
  async confirmAbsent(link: Link, signal: AbortSignal): Promise<boolean> {
    const { reader, cached, listings, reconciler } = this.#options;
    const { parent, name } = link;
    const isOpen = () => cached.stateOf(parent) !== "loaded" && !edgeOf(reader, parent, name);
    // A program that creates one file usually creates more. If the first page completes the
    // directory, none of them needs a lookup.
    if (isOpen()) await listings.loadFirstPage(parent, signal);
    if (!isOpen()) return false;
    if (this.#creations.open(parent).charge(1).covers(prices.remainingPages))
      listings.join(parent, "allPages");
    return (await reconciler.syncName(link, {}, signal)) === "known" && isOpen();
  }

  /** Compares a known name with the UFS, unless that has happened since cluster time `since`. */
  async revalidate(link: Link, since: number): Promise<unknown> {
    const { reader, cached, flights, listings, ranges } = this.#options;
    const { parent: directory, name } = link;
    const isDone = () => cached.isFresh(directory, name, since);
    const inode = inodeOf(reader, directory)!;
    const isOnePage = inode.loaded && inode.childCount <= pageLength;
    const hasRanges = !isOnePage && ranges.canRefresh(inode, name);
    // The names of "a/b/c" are revalidated concurrently, in that order. The lookup of "b" must be in
    // flight before "c" looks for it in `#lookupsOfRights`, so nothing is awaited without need.
    const listing = hasRanges ? ranges.refresh(inode, name, since) : undefined;
    if (listing !== undefined) await listing.catch(ignoreRefusal);
    const running = flights.ends("name", nameKey(link));
    if (running.length > 0 && !isDone())
      await Promise.all([...running, ...this.#lookupsOfRights(inode, since)]);
    if (isDone()) return undefined;
    if (!hasRanges && this.#shouldList(directory, since)) {
      if (isOnePage) return listings.syncSince(directory, since);
      listings.join(directory, inode.loaded ? "allPages" : "nextPage");
    }
    return this.#syncWithRights(link, since);
  }

  /** Syncs a known name. Asks for its directory's expired rights too, unless another lookup does. */
  async #syncWithRights(link: Link, since: number): Promise<void> {
    const { reader, cached, flights, reconciler, leaderTerm } = this.#options;
    const { parent, name } = link;
    const directory = inodeOf(reader, parent)!;
    const isBucketRoot =
      directory.mountPoint && !capabilitiesOf(mountOf(reader, directory.mountId)).hasDirectories;
    const sync = (withSelf: boolean) => {
      const ended = reconciler.syncName(link, { hint: "known", withSelf }, leaderTerm.signal);
      return withSelf && isBucketRoot ? flights.add("rootRights", parent, { ended }).ended : ended;
    };
    const above = this.#lookupsOfRights(directory, since);
    if (above.length > 0) await Promise.all([sync(false), ...above]);
    if (!cached.isFresh(parent, name, since)) await sync(cached.hasOldRights(parent, since));
  }

  /**
   * Returns the ends of the running lookups of a directory's name, if its rights have expired. Such
   * a lookup shows the rights. Those of a mount's root come with the lookup of a name in it instead.
   *
   * Suppose that "b" in "a/b/c" is waiting for the page of its range. That page will show no rights,
   * and may even end before "b". So the lookup of "b" is started here, and settles both at once.
   */
  #lookupsOfRights({ id, link, mountPoint }: Inode, since: number): Promise<unknown>[] {
    const { cached, flights, ranges } = this.#options;
    if (!cached.hasOldRights(id, since)) return [];
    if (link === undefined || mountPoint) return flights.ends("rootRights", id);
    const isAwaited = ranges.isBusy(link.parent) && !cached.isFresh(link.parent, link.name, since);
    if (isAwaited && flights.get("name", nameKey(link)) === undefined)
      this.#syncWithRights(link, since).catch(() => undefined);
    return flights.ends("name", nameKey(link));
  }

  /** Charges a lookup, and returns whether the directory is being listed or should be now. */
  #shouldList(directory: InodeId, sinceMs: number): boolean {
    const { reader, cached, flights, history } = this.#options;
    if (flights.get("listing", directory)) return true;
    const [inode, state] = [inodeOf(reader, directory)!, cached.stateOf(directory)];
    const isInTreeLoad = inode.link && flights.get("treeLoad", inode.link.parent);
    return !(isInTreeLoad && state === "unlisted") && history.chargeLookup(inode, state, sinceMs);
  }
}
