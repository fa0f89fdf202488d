/**
 * Revalidates the loaded directories of a tree in a bucket with one recursive listing. A tree is
 * listed once enough of its directories are due to pay for that (prices.ts). Where there
 * is no such listing, as in a union, its directories are synced concurrently, at a higher price.
 *
 * A listing does not show the rights in a directory marker, so a marker is read unless its time is
 * known. Google Cloud Storage changes metadata without a new time, so its markers are read every
 * time.
 *
 * Invariants
 * 1. The listing only confirms directories that equal the metastore, as of its start. It proposes
 *    nothing, so it cannot override write-back or a later sync. Other directories are synced singly.
 * 2. Only the use of a directory starts a listing. There is no timer.
 * 3. A listing ends one page after the size that the metastore expects.
 */
import pMap from "p-map";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { Logger } from "../../lib/logger.ts";
import type { StateReader } from "../metastore/types.ts";
import { directoriesBelow, namesBelow, yieldBeforeListing } from "../reads/listings.ts";
import { baseKey, inodeKey, tombstoneKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { ancestorsOf, inodeOf, isInSubtree, mountOf } from "../state/core/queries.ts";
import { syncIntervalOf } from "../state/mounts/sync-interval.ts";
import { showsOtherRights } from "../state/writeback/ufs-rights.ts";
import { noUsage } from "../state/core/usage.ts";
import { compareEntry, entriesByName } from "./comparison.ts";
import type { CachedTree } from "./cached-tree.ts";
import type { Flights } from "./flights.ts";
import { type Freshness, listedAtMs } from "./freshness.ts";
import type { Listings } from "./listings.ts";
import { Ledger, maxRefreshedTree, pageLength, pagesOf, prices } from "./prices.ts";
import type { ResponseOrder } from "./response-order.ts";
import type { ListedDirectory, UfsLister } from "./ufs-lister.ts";
import type { WaitPolicy } from "./wait-policy.ts";
import { isPersisted } from "../state/core/file-states.ts";

const concurrency = 8;
/** How long to do without a recursive listing after one was refused, or longer than expected. */
const refusalMs = 600_000;
/** The part of `syncWaitMs` that a reader spends on a tree. The rest is for its own directory. */
const waitShare = 0.5;
const maxTracked = 100_000;

interface TreeRefreshOptions {
  readonly reader: StateReader;
  readonly cached: CachedTree;
  readonly freshness: Freshness;
  readonly flights: Flights;
  readonly waits: WaitPolicy;
  readonly order: ResponseOrder;
  readonly lister: UfsLister;
  readonly listings: Listings;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly logger: Logger;
  readonly syncIntervalMs: number;
  readonly syncWaitMs: number;
  readonly clusterTimeMs: () => number;
}

/** All times are cluster times. */
export class TreeRefresh {
  readonly #options: TreeRefreshOptions;
  /** When the latest refresh of each tree began, unless it has failed. */
  readonly #startedAtMs = lru<InodeId, number>(maxTracked);
  readonly #refusedUntilMs = lru<InodeId, number>(maxTracked);
  readonly #unsupportedMounts = new Set<MountId>();
  readonly #trees = new Ledger();
  /** The directory of each tree that was due last. */
  readonly #lastDue = lru<InodeId, InodeId>(maxTracked);
  /** The `listedAtMs` that each directory had when it was counted, so that it counts once. */
  readonly #counted = lru<InodeId, number>(maxTracked);

  constructor(options: TreeRefreshOptions) {
    this.#options = options;
  }

  /**
   * Charges the use of a directory that was last listed before `sinceMs` to each tree around it, and
   * starts listing the largest one that is paid for.
   */
  chargeDue(directory: Inode, { sinceMs, isLookup }: { sinceMs: number; isLookup: boolean }): void {
    const { reader, freshness, flights, waits, clusterTimeMs, logger } = this.#options;
    const { id } = directory;
    const atMs = listedAtMs(directory, freshness) ?? 0;
    if (!directory.loaded || this.#counted.get(id) === atMs) return;
    const mount = mountOf(reader, directory.mountId);
    if (!capabilitiesOf(mount).listsKeys && !mount?.layers) return;
    if (waits.isSilent(directory.mountId)) return;
    this.#counted.set(id, atMs);
    if (this.#refreshOf(directory, sinceMs) !== undefined) return;
    const nowMs = clusterTimeMs();
    // Checking every marker of the tree would be too slow, so this directory's serves as a sample.
    const readsMarkers =
      directory.hasMarker !== false && this.#knownMarker(id).markerSec === undefined;
    let paid: Inode | undefined;
    for (const top of this.#treesAround(directory)) {
      const isRecursive = this.#isRecursive(top);
      const price = prices.treeRefresh(top.usage ?? noUsage, { isRecursive, readsMarkers });
      if (price === Infinity) continue;
      // With an interval of 0, `sinceMs` is now. The extra millisecond keeps such uses from adding up.
      const account = this.#trees.open(top.id).expire(Math.floor(sinceMs) + 1, nowMs);
      // Opening "a/b/c/f" makes "a", "b" and "c" due in turn. That is one use of the tree, not three.
      const last = account.balance > 0 ? this.#lastDue.get(top.id) : undefined;
      if (!isLookup || last === undefined || !isInSubtree(reader, id, last)) account.charge(1);
      this.#lastDue.set(top.id, id);
      if (account.covers(price)) paid = top;
    }
    if (paid === undefined) return;
    const { id: top } = paid;
    const refresh = this.#isRecursive(paid)
      ? flights.add("tree", top, { ended: this.#listAtOnce(paid, nowMs) }).ended
      : this.#listSingly(paid, directory, sinceMs);
    this.#trees.accounts.delete(top);
    this.#startedAtMs.set(top, nowMs);
    // A failure needs no backoff, because the next refresh must be paid for again.
    refresh.catch((error: unknown) => {
      this.#startedAtMs.delete(top);
      logger.debug({ directory: top, error: String(error) }, "cannot list a tree");
    });
  }

  /** Waits briefly for a listing that may confirm a directory as of `sinceMs`, if one is running. */
  waitFor(directory: Inode, sinceMs: number): Promise<unknown> | undefined {
    const { flights, waits, syncWaitMs, clusterTimeMs, leaderTerm } = this.#options;
    const tree = this.#refreshOf(directory, sinceMs);
    if (tree === undefined || waits.isSilent(directory.mountId)) return undefined;
    const ended = flights.ends("tree", tree.id).at(-1);
    const leftMs = tree.startedAtMs + waitShare * syncWaitMs - clusterTimeMs();
    return ended && leftMs > 0 ? waits.within(leftMs, () => ended, leaderTerm.signal) : undefined;
  }

  covers(directory: Inode, sinceMs: number): boolean {
    return this.#refreshOf(directory, sinceMs) !== undefined;
  }

  /** Returns a refresh that includes the directory, and has begun at or after `sinceMs`. */
  #refreshOf(directory: Inode, sinceMs: number) {
    for (const { id } of this.#treesAround(directory)) {
      const startedAtMs = this.#startedAtMs.get(id);
      if (startedAtMs !== undefined && startedAtMs >= sinceMs) return { id, startedAtMs };
    }
    return undefined;
  }

  *#treesAround({ id, mountId }: Inode): Iterable<Inode> {
    const { reader } = this.#options;
    for (const each of ancestorsOf(reader, id)) {
      const top = inodeOf(reader, each);
      if (top?.mountId !== mountId || !top.loaded) return;
      yield top;
    }
  }

  #isRecursive({ id, mountId }: Inode): boolean {
    const { reader, clusterTimeMs } = this.#options;
    const { listsKeys } = capabilitiesOf(mountOf(reader, mountId));
    if (!listsKeys || this.#unsupportedMounts.has(mountId)) return false;
    return clusterTimeMs() >= (this.#refusedUntilMs.get(id) ?? 0);
  }

  /** Syncs the due directories of a tree. Skips those with another sync interval than `used`. */
  async #listSingly(top: Inode, used: Inode, sinceMs: number): Promise<void> {
    const { reader, cached, listings, syncIntervalMs } = this.#options;
    const intervalOf = (id: InodeId) => syncIntervalOf(reader, id, syncIntervalMs).intervalMs;
    const intervalMs = intervalOf(used.id);
    const list = async (id: InodeId) => {
      if (cached.isFresh(id, undefined, sinceMs) || intervalOf(id) !== intervalMs) return;
      if (!cached.isMoving(id)) await listings.syncSince(id, sinceMs);
    };
    await pMap(await this.#loadedIn(top), list, { concurrency });
  }

  async #listAtOnce(top: Inode, startedAtMs: number): Promise<void> {
    const { lister, freshness, leaderTerm, flights, order } = this.#options;
    const markers = new Map((await this.#loadedIn(top)).map((id) => [id, this.#knownMarker(id)]));
    const directories = Array.from(markers, ([id, { markerSec }]) => ({ id, markerSec }));
    const request = { directories, maxPages: pagesOf(top.usage ?? noUsage) + 1 };
    const tree = await lister
      .listTree(top.id, request, leaderTerm.signal)
      .catch((error: unknown) => {
        if (hasCode(error, "NotSupported")) this.#unsupportedMounts.add(top.mountId);
        else if (!hasCode(error, "PermissionDenied")) throw error;
        return undefined;
      });
    if (tree === undefined) {
      this.#startedAtMs.delete(top.id);
      this.#refusedUntilMs.set(top.id, startedAtMs + refusalMs);
      return;
    }
    for (const [id, listed] of tree) {
      const { self = markers.get(id)!.self } = listed;
      if (self?.hasGuessedRights === true) continue;
      // The directory's own sync may have begun before this listing. Announcing this response would
      // overtake it, and it would have to look up each name in which the two differ.
      if (flights.get("listing", id) || flights.get("page", id)) continue;
      const run = { startedAtMs };
      try {
        await order.announce(
          run,
          order.ownStatus(id, { ...listed, self }),
          order.viewOfPage(id, listed),
        );
        if (!(await this.#isUnchanged(id, listed, self))) continue;
        freshness.noteListing(id, startedAtMs);
        freshness.noteRights(id, startedAtMs, listed.self);
      } finally {
        order.end(run);
      }
    }
  }

  /**
   * Returns the time of the latest marker that Weir knows. If Weir has read that marker, `self` has
   * its status. If Weir has written it, the inode's base rights are its rights.
   */
  #knownMarker(id: InodeId): { markerSec: number | undefined; self?: UfsEntry } {
    const { reader, freshness } = this.#options;
    const self = freshness.markers.get(id);
    const markerSec = inodeOf(reader, id)?.baseRights?.markerSec;
    return self && self.markerSec! >= (markerSec ?? 0)
      ? { markerSec: self.markerSec, self }
      : { markerSec };
  }

  /** Returns the directories of a tree that expire and are completely known. */
  async #loadedIn(top: Inode): Promise<InodeId[]> {
    const { reader } = this.#options;
    const found = [top.id];
    for (const id of found) {
      await yieldBeforeListing(reader, id, maxRefreshedTree.names);
      const { directories } = await directoriesBelow(reader, id, maxRefreshedTree.names);
      await reader.readAhead(directories.map(({ child }) => inodeKey(child)));
      for (const { child } of directories) {
        const inode = inodeOf(reader, child);
        if (inode?.loaded !== true || inode.mountPoint) continue;
        if (isPersisted(inode) && found.length <= maxRefreshedTree.directories) found.push(child);
      }
    }
    return found;
  }

  async #isUnchanged(
    parent: InodeId,
    listed: ListedDirectory,
    self: UfsEntry | undefined,
  ): Promise<boolean> {
    const { reader } = this.#options;
    const entries = entriesByName(listed);
    for (let after: string | undefined; ;) {
      await yieldBeforeListing(reader, parent, pageLength);
      const page = await namesBelow(reader, parent, pageLength, after);
      await reader.readAhead(
        page.flatMap(({ name, child }) => [inodeKey(child), baseKey(parent, name)]),
      );
      for (const { name, child } of page) {
        const inode = inodeOf(reader, child);
        const verdict = inode && compareEntry(reader, inode, { parent, name }, entries.get(name));
        if (verdict !== "same" && verdict !== "kept") return false;
        entries.delete(name);
      }
      if (page.length < pageLength) break;
      after = page.at(-1)!.name;
    }
    for (const name of entries.keys())
      if (reader.get(tombstoneKey(parent, name)) === undefined) return false;
    const directory = inodeOf(reader, parent);
    if (directory === undefined) return false;
    if (self && showsOtherRights(reader, directory, directory.link, self)) return false;
    // mkdir writes a marker but leaves `hasMarker` unset, so a directory is assumed to have one
    // unless it is known to be implicit.
    const hasMarker = directory.hasMarker ?? directory.isImplicit !== true;
    return (listed.hasMarker ?? hasMarker) === hasMarker;
  }
}
