/**
 * Revalidates a densely used directory of a bucket by ranges of names, with one list request each.
 * A range is listed once a few of its names are due, independently of all others. The size of the
 * directory and of its tree therefore does not matter, nor whether it was ever listed.
 *
 * Invariants
 * 1. A range is never listed during a listing of its whole directory (see also listings.ts).
 * 2. Only the use of a directory starts a listing. There is no timer.
 * 3. A digest is trusted only while no client, write-back or sync has changed the directory.
 */
import { isDeepStrictEqual } from "node:util";
import { lru } from "../../lib/collections/lru.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { namePages } from "../reads/listings.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, mountOf } from "../state/core/queries.ts";
import { isInDataSet } from "../state/core/data-sets.ts";
import { hasOldRights, isMoving, type SyncContext } from "./context.ts";
import { noCounts } from "./flights.ts";
import { type Demand, type NameRange, type NameRanges, newRange, rangeOf } from "./freshness.ts";
import { pageLength } from "./ufs-lister.ts";

/** Leaves room in a bucket's response for the marker, and for a name that shows the page's end. */
const maxListed = pageLength - 2;
/** Leaves room for new names in a page. */
const rangeLength = 950;
/** With fewer known names, single lookups are cheap enough. */
const minNames = 8;
/** How many due names pay for a page. One that loads mostly unused names costs more. */
const namesPerPage = { dense: 4, sparse: pageLength };
/** A page of a directory that is not loaded has at most this many names per known one. */
const maxGrowth = 4;
/** Up to this many names, listing all of a directory is cheap. */
const fewPages = 4 * pageLength;
/** Each new name can split a full range, and even the smallest part takes a whole request. */
const maxFragments = 3;
const aheadConcurrency = 16;
const maxTracked = 100_000;

/** The use of a name, or of a whole directory, that was last compared before `sinceMs`. */
export interface Use {
  readonly name: string | undefined;
  readonly sinceMs: number;
}

/** All times are cluster times. */
export class RangeRefresh {
  readonly #sync: SyncContext;
  /** The demand for directories that have no ranges yet. */
  readonly #undivided = lru<InodeId, Demand>(maxTracked);
  /** The listings that nobody waits for, in order. */
  readonly #queue = new Map<NameRange, () => Promise<unknown>>();
  #runningAhead = 0;

  constructor(sync: SyncContext) {
    this.#sync = sync;
  }

  /** Returns whether ranges can revalidate a directory, or its entry `name`. */
  applyTo({ id, mountId, childCount }: Inode, name: string | undefined): boolean {
    if (childCount < minNames) return false;
    if (name === undefined ? childCount > fewPages : mayListOutOfOrder(name)) return false;
    const { reader } = this.#sync;
    const { listsKeys, listsFromName } = capabilitiesOf(mountOf(reader, mountId));
    return listsKeys && (listsFromName || childCount <= fewPages) && !isInDataSet(reader, id);
  }

  /** Returns whether a directory is being divided, or has ranges and a page in flight. */
  isBusy(directory: InodeId): boolean {
    const { flights, freshness } = this.#sync;
    if (flights.get("ranges", directory)) return true;
    return freshness.ranges.has(directory) && flights.get("page", directory) !== undefined;
  }

  /**
   * Counts the use of an expired name, and lists its range if that is paid for. The caller must
   * check whether the name is fresh afterwards.
   * @throws WeirError the UFS's error
   */
  refresh(directory: Inode, name: string, sinceMs: number): Promise<unknown> | undefined {
    return this.#whenPaid(directory, { name, sinceMs }, (range) =>
      this.#listSince(directory.id, range, sinceMs),
    );
  }

  /**
   * Like `refresh`, in the background, for a name that expires soon or else for all names.
   * `isNeeded` is asked again before each request.
   */
  refreshAhead(directory: Inode, use: Use, isNeeded: () => boolean): void {
    if (!this.applyTo(directory, use.name) || !isNeeded()) return;
    this.#whenPaid(directory, use, (range) => {
      // After a failure, the range waits until it has expired.
      if (range.triedAtMs >= use.sinceMs) return;
      this.#queue.set(range, async () => {
        if (isNeeded()) await this.#listSince(directory.id, range, use.sinceMs);
      });
      if (this.#runningAhead < aheadConcurrency) void this.#drain();
    })?.catch(this.#logFailure);
  }

  async #drain(): Promise<void> {
    this.#runningAhead++;
    for (const [range, list] of this.#queue) {
      this.#queue.delete(range);
      await list().catch(this.#logFailure);
    }
    this.#runningAhead--;
  }

  readonly #logFailure = (error: unknown) =>
    this.#sync.logger.debug({ error: String(error) }, "cannot list a range of names ahead");

  /** Counts a use, and calls `list` for the ranges that are paid for. Divides the directory first. */
  #whenPaid(directory: Inode, use: Use, list: (range: NameRange) => unknown) {
    const { freshness, flights } = this.#sync;
    const { id, childCount } = directory;
    const listPaid = ({ all }: NameRanges) => {
      const paid = this.#paidRanges(directory, all, use);
      return paid.length === 0 ? undefined : Promise.all(paid.map(list));
    };
    const known = freshness.ranges.get(id);
    if (known !== undefined) {
      const isSimilar = childCount <= 2 * known.nameCount && known.nameCount <= 2 * childCount;
      const isFragmented = known.all.length > maxFragments * Math.ceil(childCount / rangeLength);
      if ((isSimilar && !isFragmented) || flights.get("page", id)) return listPaid(known);
    }
    const demand = this.#undivided.get(id) ?? { names: new Set<string>(), firstAtMs: 0 };
    this.#undivided.set(id, demand);
    if (!this.#pays(demand, use, childCount / fewPages)) return undefined;
    const { ended } = flights.share("ranges", id, () => ({ ended: this.#divide(directory) }));
    // Dividing millions of names can outlast `syncWaitMs`. Until then, they are looked up singly.
    return childCount > fewPages ? undefined : ended.then(listPaid);
  }

  #paidRanges({ id, childCount }: Inode, all: readonly NameRange[], use: Use): NameRange[] {
    const { name, sinceMs } = use;
    if (name === undefined) return all.filter(({ isSparse }) => !isSparse);
    const range = rangeOf(all, name);
    const share = all.length === 1 ? childCount / pageLength : 1;
    const price = range.isSparse ? namesPerPage.sparse : share * namesPerPage.dense;
    if (!range.running && !this.#pays(range.demand, use, price)) return [];
    // The first page shows the directory's own rights.
    return range !== all[0] && hasOldRights(this.#sync, id, sinceMs) ? [all[0]!, range] : [range];
  }

  #pays(demand: Demand, { name = "", sinceMs }: Use, price: number): boolean {
    if (demand.firstAtMs < sinceMs) demand.names.clear();
    if (demand.names.size === 0) demand.firstAtMs = this.#sync.clusterTimeMs();
    return demand.names.size >= price || demand.names.add(name).size >= price;
  }

  async #divide({ id, childCount }: Inode): Promise<NameRanges> {
    const { reader, freshness, leaderTerm } = this.#sync;
    const ends: string[] = [];
    for await (const page of childCount > rangeLength ? namePages(reader, id, rangeLength) : []) {
      const end = page.findLast(({ name }) => !mayListOutOfOrder(name));
      if (end !== undefined && page.length === rangeLength) ends.push(end.name);
      await ownLoopIteration();
      leaderTerm.signal.throwIfAborted();
    }
    const limit = Math.min(maxListed, maxGrowth * childCount);
    const all = [undefined, ...ends].map((after) => newRange(after, limit));
    const ranges = { all, nameCount: childCount };
    freshness.ranges.set(id, ranges);
    this.#undivided.delete(id);
    return ranges;
  }

  async #listSince(directory: InodeId, range: NameRange, sinceMs: number): Promise<void> {
    const sync = this.#sync;
    if (range.atMs >= sinceMs) return;
    if (range.running === undefined) {
      if (sync.flights.get("listing", directory) || isMoving(sync, directory)) return;
      const ended = this.#list(directory, range).finally(() => (range.running = undefined));
      range.running = sync.flights.add("page", directory, { ended }).ended;
    }
    await range.running;
  }

  async #list(directory: InodeId, range: NameRange): Promise<void> {
    const { reader, freshness, reconciler, changed, clusterTimeMs, appliedIndex } = this.#sync;
    const ranges = freshness.ranges.get(directory);
    const inode = inodeOf(reader, directory);
    if (inode === undefined || !ranges?.all.includes(range)) return;
    const { after, confirmed } = range;
    const [startedAtMs, index, counts] = [clusterTimeMs(), appliedIndex(), noCounts()];
    range.triedAtMs = startedAtMs;
    range.demand.names.clear();
    const { ctime } = inode;
    const isUntouched =
      confirmed &&
      isDeepStrictEqual(ctime, confirmed.ctime) &&
      changed.isUntouched(inode, confirmed.index);
    const run = { directory, startedAtMs, counts, after };
    const limit = inode.loaded ? maxListed : range.limit;
    const request = { limit, digest: isUntouched ? confirmed.digest : "" };
    let page;
    try {
      page = await reconciler.syncRange(run, request, this.#sync.leaderTerm.signal);
    } finally {
      this.#sync.order.end(run);
    }
    if (page === undefined) return;
    const { all } = ranges;
    const { upTo, digest } = page;
    const next = all.indexOf(range) + 1;
    if (upTo !== undefined && (next === all.length || upTo < all[next]!.after!)) {
      const isSparse = !inode.loaded && counts.added > range.limit * (1 - 1 / maxGrowth);
      all.splice(next, 0, { ...newRange(upTo, maxListed), isSparse });
    }
    ranges.nameCount += counts.added;
    range.atMs = startedAtMs;
    range.isSparse = false;
    range.confirmed = digest === undefined ? undefined : { digest, index, ctime };
    if (inodeOf(reader, directory)?.loaded !== true) return;
    const oldestMs = all.reduce((min, { atMs }) => Math.min(min, atMs), Infinity);
    freshness.noteListing(directory, oldestMs);
  }
}
