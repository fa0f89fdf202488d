/**
 * Revalidates the loaded directories of a tree in a bucket with one recursive listing. A tree is
 * listed once enough of its directories are due to pay for that (the ski rental rule).
 *
 * Invariants
 * 1. The listing only confirms directories that equal the metastore, as of its start. It proposes
 *    nothing, so it cannot override write-back or a later sync. Other directories are synced singly.
 * 2. Only the use of a directory starts a listing. There is no timer.
 * 3. A listing ends one page after the size that the metastore expects.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import type { StateReader } from "../metastore/types.ts";
import { directoriesBelow, namesBelow, yieldBeforeListing } from "../reads/listings.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { baseKey, inodeKey, tombstoneKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { ancestorsOf, inodeOf, isInSubtree, mountOf } from "../state/core/queries.ts";
import { isInDataSet } from "../state/mounts/data-sets.ts";
import { isObjectStore } from "../state/mounts/object-stores.ts";
import { showsOtherRights } from "../state/mounts/ufs-rights.ts";
import { noUsage } from "../state/quotas/usage.ts";
import { compareEntry, entriesByName } from "./comparison.ts";
import { type Freshness, listedAtMs } from "./freshness.ts";
import { type ListedDirectory, pageLength, type UfsLister } from "./ufs-lister.ts";

/** A larger tree is refreshed by its subtrees. */
const maxNames = 16_000;
const maxDirectories = 2000;
/** Markers may have to be read, but concurrently and only once. This many count as one page. */
const markersPerPage = 64;
/** Any number of objects can be below a directory that is not loaded. */
const maxUnloadedShare = 0.1;
/** Backoff for a tree whose listing has failed or was longer than expected. */
const backoffMs = 600_000;
const maxTracked = 100_000;

interface TreeRefreshOptions extends Pick<LeaderContext, "leaderTerm" | "logger"> {
  readonly reader: StateReader;
  readonly lister: UfsLister;
  readonly freshness: Freshness;
  readonly clusterTimeMs: () => number;
  readonly isSyncing: (directory: InodeId) => boolean;
}

export interface TreeListing {
  readonly startedAtMs: number;
  /** Never rejects. */
  readonly ended: Promise<void>;
}

/** All times are cluster times. */
export class TreeRefresh {
  readonly #options: TreeRefreshOptions;
  /** The latest listing of each tree, unless it has failed. */
  readonly #listings = lru<InodeId, TreeListing>(maxTracked);
  readonly #backoffUntilMs = lru<InodeId, number>(maxTracked);
  /** How many directories of each tree have been due since `firstAtMs`, and the last of them. */
  readonly #demand = lru<InodeId, { count: number; firstAtMs: number; last: InodeId }>(maxTracked);
  /** The `listedAtMs` that each directory had when it was counted, so that it counts once. */
  readonly #counted = lru<InodeId, number>(maxTracked);

  constructor(options: TreeRefreshOptions) {
    this.#options = options;
  }

  /**
   * Counts the use of a directory that was last listed before `sinceMs`, and starts listing the
   * largest tree around it that is paid for. The lookups along one path count as one use.
   */
  noteDue(directory: Inode, { sinceMs, isLookup }: { sinceMs: number; isLookup: boolean }): void {
    const { reader, freshness, clusterTimeMs } = this.#options;
    const { id } = directory;
    const atMs = listedAtMs(directory, freshness) ?? 0;
    if (!directory.loaded || this.#counted.get(id) === atMs) return;
    const mount = mountOf(reader, directory.mountId);
    if (!isObjectStore(mount) || mount!.layers !== undefined) return;
    this.#counted.set(id, atMs);
    if (this.listingOf(directory, sinceMs) !== undefined) return;
    const nowMs = clusterTimeMs();
    let paid: Inode | undefined;
    for (const top of this.#treesAround(directory)) {
      const price = priceOf(top);
      if (price === undefined || nowMs < (this.#backoffUntilMs.get(top.id) ?? 0)) continue;
      let demand = this.#demand.get(top.id);
      if (demand === undefined || demand.firstAtMs <= sinceMs)
        this.#demand.set(top.id, (demand = { count: 1, firstAtMs: nowMs, last: id }));
      else if (!isLookup || !isInSubtree(reader, id, demand.last)) demand.count++;
      demand.last = id;
      if (demand.count >= price) paid = top;
    }
    if (paid !== undefined) this.#start(paid, nowMs);
  }

  /** Returns a listing that includes the directory, and has begun at or after `sinceMs`. */
  listingOf(directory: Inode, sinceMs: number): TreeListing | undefined {
    for (const { id } of this.#treesAround(directory)) {
      const listing = this.#listings.get(id);
      if (listing !== undefined && listing.startedAtMs >= sinceMs) return listing;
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

  #start(top: Inode, startedAtMs: number): void {
    const ended = this.#refresh(top, startedAtMs).catch((error: unknown) => {
      this.#listings.delete(top.id);
      this.#backoffUntilMs.set(top.id, startedAtMs + backoffMs);
      this.#options.logger.debug({ directory: top.id, error: String(error) }, "cannot list a tree");
    });
    this.#demand.delete(top.id);
    this.#listings.set(top.id, { startedAtMs, ended });
  }

  async #refresh(top: Inode, startedAtMs: number): Promise<void> {
    const { lister, freshness, leaderTerm, isSyncing } = this.#options;
    const markers = new Map((await this.#loadedIn(top)).map((id) => [id, this.#knownMarker(id)]));
    const directories = Array.from(markers, ([id, { markerSec }]) => ({ id, markerSec }));
    const request = { directories, maxPages: pagesOf(top) + 1 };
    for (const [id, listed] of await lister.listTree(top.id, request, leaderTerm.signal)) {
      const { self = markers.get(id)!.self } = listed;
      if (self?.hasGuessedRights === true) continue;
      // A running sync may still apply an older listing.
      if (isSyncing(id) || !(await this.#isUnchanged(id, listed, self))) continue;
      freshness.listings.set(id, Math.max(startedAtMs, freshness.listings.get(id) ?? 0));
      freshness.noteRights(id, Math.max(startedAtMs, freshness.rights.get(id) ?? 0), listed.self);
    }
  }

  /** Returns the latest marker that Weir has read, as `self`, or has written with the base rights. */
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
      await yieldBeforeListing(reader, id, maxNames);
      const { directories } = await directoriesBelow(reader, id, maxNames);
      await reader.readAhead(directories.map(({ child }) => inodeKey(child)));
      for (const { child } of directories) {
        const inode = inodeOf(reader, child);
        if (inode?.loaded !== true || inode.mountPoint || isInDataSet(reader, child)) continue;
        if (inode.persistence === "persisted" && found.length <= maxDirectories) found.push(child);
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
    for (let after: string | undefined; ; ) {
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
    // mkdir writes a marker without recording that.
    const hasMarker = directory.hasMarker ?? directory.isImplicit !== true;
    return (listed.hasMarker ?? hasMarker) === hasMarker;
  }
}

function pagesOf({ usage = noUsage }: Inode): number {
  return Math.ceil((1 + usage.files + usage.directories) / pageLength);
}

/** Returns how many due directories pay for listing a tree, or undefined if it is never listed. */
function priceOf(top: Inode): number | undefined {
  const { files, directories, unloadedDirectories } = top.usage ?? noUsage;
  if (directories === 0 || directories > maxDirectories || files + directories > maxNames)
    return undefined;
  if (unloadedDirectories > maxUnloadedShare * directories) return undefined;
  return 1 + pagesOf(top) + Math.floor(directories / markersPerPage);
}
