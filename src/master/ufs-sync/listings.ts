/**
 * Starts and awaits the listings of directories.
 *
 * Invariant: each directory has at most one listing in flight. Callers share it, each with its own
 * deadline. A caller that gives up does not cancel it; only the end of the leader's term does.
 */
import { assert } from "../../lib/assert.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { PointReader } from "../metastore/types.ts";
import { abortable } from "../runtime/signals.ts";
import { inodeOf, primaryLinkOf } from "../state/core/queries.ts";
import type { CachedTree } from "./cached-tree.ts";
import { type Flights, type ListingFlight, noCounts, type SyncCounts } from "./flights.ts";
import type { Freshness } from "./freshness.ts";
import type { Reconciler } from "./reconciler.ts";
import type { Listing } from "./ufs-lister.ts";
import { stoppedWaiting } from "./wait-policy.ts";

const maxCompleted = 10_000;

interface ListingsOptions {
  readonly reader: PointReader;
  readonly cached: CachedTree;
  readonly freshness: Freshness;
  readonly flights: Flights;
  readonly reconciler: Reconciler;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly clusterTimeMs: () => number;
}

/** All entries of a directory, from a request that began at cluster time `startedAtMs`. */
interface Fetched {
  readonly page: Listing;
  readonly startedAtMs: number;
}

export class Listings {
  readonly #options: ListingsOptions;
  readonly #completed = lru<InodeId, { startedAtMs: number; counts: SyncCounts }>(maxCompleted);

  constructor(options: ListingsOptions) {
    this.#options = options;
  }

  /**
   * Returns the directory's running listing, starting one if necessary. It stops after its next
   * page, unless some caller has asked for `"allPages"`.
   */
  join(directory: InodeId, extent: "nextPage" | "allPages"): ListingFlight {
    const flight = this.#options.flights.share("listing", directory, () => this.#start(directory));
    flight.isWhole ||= extent === "allPages";
    return flight;
  }

  /** Loads an unlisted directory without a request. If a listing is running, waits for that one. */
  applyFetched(id: InodeId, fetched: Fetched): Promise<unknown> {
    assert(this.#options.cached.stateOf(id) === "unlisted", "a tree's page replaces a listing");
    return this.#options.flights.share("listing", id, () => this.#start(id, fetched)).ended;
  }

  /** Loads a small directory, or the start of a large one. @throws WeirError the UFS's error */
  async loadFirstPage(directory: InodeId, signal: AbortSignal): Promise<void> {
    if (this.#options.cached.stateOf(directory) === "unlisted")
      await nextPage(this.join(directory, "nextPage"), signal);
  }

  /** Makes the next listing of a partly loaded directory start over, unless one is running. */
  async forgetPages(directory: InodeId, signal: AbortSignal): Promise<void> {
    const { flights, freshness } = this.#options;
    const flight = flights.get("listing", directory);
    if (flight?.isWhole === false) await nextPage(flight, signal);
    if (flights.get("listing", directory) === undefined) freshness.cursors.delete(directory);
  }

  /**
   * Waits for a complete sync that began at or after cluster time `since`. A running listing that
   * began earlier may have missed a change, so it is awaited and then followed by another.
   */
  async syncSince(directory: InodeId, since: number): Promise<SyncCounts> {
    const { reader, reconciler, leaderTerm } = this.#options;
    for (;;) {
      const done = this.#completed.get(directory);
      if (done !== undefined && done.startedAtMs >= since) return done.counts;
      if ((inodeOf(reader, directory)?.syncedAtMs ?? -1) >= since) return noCounts();
      const flight = this.join(directory, "allPages");
      const end = await flight.ended;
      // The listing has only emptied a missing directory. A sync of its name removes it.
      const link = end === "gone" ? primaryLinkOf(reader, directory) : undefined;
      if (link !== undefined) await reconciler.syncName(link, {}, leaderTerm.signal);
      if (flight.startedAtMs >= since && end !== "partial") return flight.counts;
    }
  }

  #start(directory: InodeId, fetched?: Fetched): ListingFlight {
    const { cached, freshness, flights, reconciler, leaderTerm } = this.#options;
    const isUnloaded = () => cached.stateOf(directory) !== "loaded";
    const begun = isUnloaded() ? freshness.cursors.get(directory) : undefined;
    const startedAtMs = begun?.startedAtMs ?? fetched?.startedAtMs ?? this.#options.clusterTimeMs();
    const counts = noCounts();

    const onPage = (upTo: string) => {
      flight.upTo = upTo;
      if (isUnloaded()) freshness.cursors.set(directory, { startedAtMs, upTo });
      if (flight.isWhole) for (const wake of flight.waiting.splice(0)) wake();
      return flight.isWhole;
    };
    const run = { directory, startedAtMs, counts, after: begun?.upTo, onPage };
    const list = () => reconciler.syncDirectory(run, leaderTerm.signal, fetched?.page);
    // The page of a range may be in flight (range-refresh.ts). It was requested before this listing,
    // and would bring back older entries if it were applied after it. So the listing waits for it.
    const pages = flights.ends("page", directory);
    const ended = (pages.length === 0 ? list() : Promise.all(pages).then(list)).then((end) => {
      if (end !== "partial") this.#completed.set(directory, { startedAtMs, counts });
      return end;
    });
    const flight: ListingFlight = {
      startedAtMs,
      counts,
      isWhole: false,
      upTo: run.after,
      ended,
      waiting: [],
    };
    return flight;
  }
}

/** Waits for a listing's next page or its end. Throws the listing's error if it failed. */
export function nextPage({ waiting, ended }: ListingFlight, signal: AbortSignal) {
  const paged = new Promise<undefined>((resolve) => waiting.push(() => resolve(undefined)));
  return abortable(Promise.race([paged, ended]), signal, stoppedWaiting);
}
