/**
 * Revalidates a densely used directory of a bucket by ranges of names, with one list request each.
 * A range is listed once a few of its names are due, independently of all others. The size of the
 * directory and of its tree therefore does not matter, nor whether it was ever listed.
 *
 * Listing all of a large directory is no alternative, because its pages are serial and together can
 * outlast the sync interval. It remains the way for names that may be listed out of order, and for
 * large directories in Azure, which cannot start a listing at a name.
 *
 * The worker returns a digest of each page. If the page equalled the metastore, the next task
 * carries that digest, and an unchanged page then costs the leader neither entries nor inode reads.
 *
 * Invariants
 * 1. A range is never listed during a listing of its whole directory (see also listings.ts).
 * 2. Only the use of a directory starts a listing. There is no timer.
 * 3. A digest is trusted only while no client, write-back or sync has changed the directory. It
 *    says that the UFS is as it was, which proves nothing if the metastore has changed since.
 */
import { isDeepStrictEqual } from "node:util";
import { assert } from "../../lib/assert.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { Logger } from "../../lib/logger.ts";
import type { StateReader } from "../metastore/types.ts";
import { namePages } from "../reads/listings.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, mountOf } from "../state/core/queries.ts";
import type { CachedTree } from "./cached-tree.ts";
import type { ChangedNames } from "./changed-names.ts";
import { type Flights, noCounts } from "./flights.ts";
import { type Freshness, type NameRange, type NameRanges, newRange, rangeOf } from "./freshness.ts";
import { type Account, fewPages, Ledger, minRangedNames, pageLength, prices } from "./prices.ts";
import type { Reconciler } from "./reconciler.ts";
import type { ResponseOrder } from "./response-order.ts";

/** Leaves room in a bucket's response for the marker, and for a name that shows the page's end. */
const maxListed = pageLength - 2;
/** Leaves room for new names in a page. */
const rangeLength = 950;
/** A page of a directory that is not loaded has at most this many names per known one. */
const maxGrowth = 4;
/**
 * Each new name can split a full range, and even the smallest part takes a whole request. A directory
 * is divided again once it has this many times as many ranges as it needs.
 */
const maxFragments = 3;
const aheadConcurrency = 16;

/** The use of a name, or of a whole directory, that was last compared before `sinceMs`. */
export interface Use {
  readonly name: string | undefined;
  readonly sinceMs: number;
}

interface RangeRefreshOptions {
  readonly reader: StateReader;
  readonly cached: CachedTree;
  readonly freshness: Freshness;
  readonly flights: Flights;
  readonly changed: ChangedNames;
  readonly order: ResponseOrder;
  readonly reconciler: Reconciler;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly logger: Logger;
  readonly clusterTimeMs: () => number;
  readonly appliedIndex: () => number;
}

/** All times are cluster times. */
export class RangeRefresh {
  readonly #options: RangeRefreshOptions;
  /** Pays for dividing a directory into ranges, for the first time or again. */
  readonly #divisions = new Ledger();
  /** The listings that nobody waits for, in order. */
  readonly #queue = new Map<NameRange, () => Promise<unknown>>();
  #runningAhead = 0;

  constructor(options: RangeRefreshOptions) {
    this.#options = options;
  }

  /** Returns whether ranges can revalidate a directory, or its entry `name`. */
  canRefresh({ mountId, childCount }: Inode, name: string | undefined): boolean {
    if (childCount < minRangedNames) return false;
    if (name === undefined ? childCount > fewPages : mayListOutOfOrder(name)) return false;
    const { reader } = this.#options;
    const { listsKeys, listsFromName } = capabilitiesOf(mountOf(reader, mountId));
    return listsKeys && (listsFromName || childCount <= fewPages);
  }

  /** Returns whether a directory is being divided, or has ranges and a page in flight. */
  isBusy(directory: InodeId): boolean {
    const { flights, freshness } = this.#options;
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
    if (!this.canRefresh(directory, use.name) || !isNeeded()) return;
    this.#whenPaid(directory, use, (range) => {
      // If the listing ahead has failed, each further use would repeat it. So there is one attempt,
      // and the next comes from a reader once the range has expired.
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
    this.#options.logger.debug({ error: String(error) }, "cannot list a range of names ahead");

  /** Counts a use, and calls `list` for the ranges that are paid for. Divides the directory first. */
  #whenPaid(directory: Inode, use: Use, list: (range: NameRange) => unknown) {
    const { freshness, flights } = this.#options;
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
    if (!this.#charge(this.#divisions.open(id), use, prices.division(childCount))) return undefined;
    const { ended } = flights.share("ranges", id, () => ({ ended: this.#divide(directory) }));
    // Dividing millions of names can outlast `syncWaitMs`. Until then, they are looked up singly.
    return childCount > fewPages ? undefined : ended.then(listPaid);
  }

  #paidRanges({ id, childCount }: Inode, all: readonly NameRange[], use: Use): NameRange[] {
    const { name, sinceMs } = use;
    if (name === undefined) return all.filter(({ isSparse }) => !isSparse);
    const range = rangeOf(all, name);
    const price = range.isSparse
      ? prices.sparseRange
      : prices.denseRange(all.length === 1 ? childCount : pageLength);
    if (!range.running && !this.#charge(range.account, use, price)) return [];
    // A name is fresh only if its directory's rights are, and only the first page shows those.
    return range !== all[0] && this.#options.cached.hasOldRights(id, sinceMs)
      ? [all[0]!, range]
      : [range];
  }

  /** Charges a due name, and returns whether `price` is covered. A full account keeps no more names. */
  #charge(account: Account, { name = "", sinceMs }: Use, price: number): boolean {
    account.expire(sinceMs, this.#options.clusterTimeMs());
    return account.covers(price) || account.charge(1, name).covers(price);
  }

  async #divide({ id, childCount }: Inode): Promise<NameRanges> {
    const { reader, freshness, leaderTerm } = this.#options;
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
    this.#divisions.accounts.delete(id);
    return ranges;
  }

  async #listSince(directory: InodeId, range: NameRange, sinceMs: number): Promise<void> {
    const { flights, cached } = this.#options;
    if (range.atMs >= sinceMs) return;
    if (range.running === undefined) {
      if (flights.get("listing", directory) || cached.isMoving(directory)) return;
      const ended = this.#list(directory, range).finally(() => (range.running = undefined));
      range.running = flights.add("page", directory, { ended }).ended;
    }
    await range.running;
  }

  async #list(directory: InodeId, range: NameRange): Promise<void> {
    const { reader, freshness, reconciler, changed, clusterTimeMs, appliedIndex } = this.#options;
    const ranges = freshness.ranges.get(directory);
    const inode = inodeOf(reader, directory);
    if (inode === undefined || !ranges?.all.includes(range)) return;
    const { after, confirmed } = range;
    const [startedAtMs, index, counts] = [clusterTimeMs(), appliedIndex(), noCounts()];
    range.triedAtMs = startedAtMs;
    range.account.clear();
    const { ctime } = inode;
    const isUntouched =
      confirmed &&
      isDeepStrictEqual(ctime, confirmed.ctime) &&
      changed.isUntouched(inode, confirmed.index);
    const run = { directory, startedAtMs, counts, after, isPartial: after !== undefined };
    const limit = inode.loaded ? maxListed : range.limit;
    const request = { limit, digest: isUntouched ? confirmed.digest : "" };
    let page;
    try {
      page = await reconciler.syncRange(run, request, this.#options.leaderTerm.signal);
    } finally {
      this.#options.order.end(run);
    }
    if (page === undefined) return;
    const { all } = ranges;
    const { upTo, digest } = page;
    const next = all.indexOf(range) + 1;
    assert(next > 0 && all[0]!.after === undefined, "the ranges do not cover their directory");
    // The range has outgrown its page. The names beyond the page have not been compared, so they
    // become a range of their own, which is due.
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
