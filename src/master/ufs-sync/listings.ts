/**
 * Starts and awaits the listings of directories.
 *
 * Invariant: each directory has at most one listing in flight. Callers share it, each with its own
 * deadline, and it ends only with the leader's term.
 */
import type { InodeId } from "../../lib/ids.ts";
import { abortable } from "../runtime/signals.ts";
import { inodeOf, primaryLinkOf } from "../state/core/queries.ts";
import { isInDataSet } from "../state/core/data-sets.ts";
import { isUnlisted, isUnloaded, type SyncContext } from "./context.ts";
import { type ListingFlight, noCounts, type SyncCounts, type SyncEnd } from "./flights.ts";
import type { Listing } from "./ufs-lister.ts";
import { stoppedWaiting } from "./wait-policy.ts";

/** Returns the directory's running listing, starting one if necessary. */
export function joinListing(
  sync: SyncContext,
  directory: InodeId,
  isWhole: boolean,
): ListingFlight {
  const flight = sync.flights.share("listing", directory, () => startListing(sync, directory));
  flight.isWhole ||= isWhole;
  return flight;
}

/** All entries of a directory, from a request that began at cluster time `startedAtMs`. */
interface Fetched {
  readonly page: Listing;
  readonly startedAtMs: number;
}

/** Loads an unlisted directory without a request. If a listing is running, waits for that one. */
export function applyFetched(sync: SyncContext, id: InodeId, fetched: Fetched): Promise<SyncEnd> {
  return sync.flights.share("listing", id, () => startListing(sync, id, fetched)).ended;
}

function startListing(sync: SyncContext, directory: InodeId, fetched?: Fetched): ListingFlight {
  const begun = isUnloaded(sync, directory) ? sync.freshness.cursors.get(directory) : undefined;
  const { reader, clusterTimeMs } = sync;
  // The first listing in a data set must not change the entries that were loaded singly. It does
  // not compare them, so it is too old for any explicit sync, which then lists again.
  const addsOnly = isUnloaded(sync, directory) && isInDataSet(reader, directory);
  const skipsEntries = addsOnly && inodeOf(reader, directory)!.childCount > 0;
  const startedAtMs =
    begun?.startedAtMs ?? (skipsEntries ? 0 : (fetched?.startedAtMs ?? clusterTimeMs()));
  const counts = noCounts();

  const onPage = (upTo: string) => {
    flight.upTo = upTo;
    if (isUnloaded(sync, directory)) sync.freshness.cursors.set(directory, { startedAtMs, upTo });
    if (flight.isWhole) for (const wake of flight.waiting.splice(0)) wake();
    return flight.isWhole;
  };
  const run = { directory, startedAtMs, counts, addsOnly, after: begun?.upTo, onPage };
  const list = () => sync.reconciler.syncDirectory(run, sync.leaderTerm.signal, fetched?.page);
  // An earlier page of a single range could undo this listing.
  const pages = sync.flights.ends("page", directory);
  const ended = (pages.length === 0 ? list() : Promise.all(pages).then(list)).then((end) => {
    if (end !== "partial") sync.done.set(directory, { startedAtMs, counts });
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

/** Waits for a listing's next page or its end. Throws the listing's error if it failed. */
export function nextPage(
  { waiting, ended }: ListingFlight,
  signal: AbortSignal,
): Promise<SyncEnd | undefined> {
  const paged = new Promise<undefined>((resolve) => waiting.push(() => resolve(undefined)));
  return abortable(Promise.race([paged, ended]), signal, stoppedWaiting);
}

/** Loads a small directory, or the start of a large one. */
export async function loadFirstPage(
  sync: SyncContext,
  directory: InodeId,
  signal: AbortSignal,
): Promise<void> {
  if (isUnlisted(sync, directory)) await nextPage(joinListing(sync, directory, false), signal);
}

/** Makes the next listing of a partly loaded directory start over, unless one is running. */
export async function forgetPages(
  { flights, freshness }: SyncContext,
  directory: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const flight = flights.get("listing", directory);
  if (flight?.isWhole === false) await nextPage(flight, signal);
  if (flights.get("listing", directory) === undefined) freshness.cursors.delete(directory);
}

/** Waits for a complete sync that began at or after cluster time `since`. */
export async function listSince(
  sync: SyncContext,
  directory: InodeId,
  since: number,
): Promise<SyncCounts> {
  for (;;) {
    const { reader, leaderTerm } = sync;
    const done = sync.done.get(directory);
    if (done !== undefined && done.startedAtMs >= since) return done.counts;
    if ((inodeOf(reader, directory)?.syncedAtMs ?? -1) >= since) return noCounts();
    const flight = joinListing(sync, directory, true);
    const end = await flight.ended;
    if (end === "gone") {
      const link = primaryLinkOf(reader, directory);
      if (link !== undefined) await sync.reconciler.syncName(link, {}, leaderTerm.signal);
    }
    if (flight.startedAtMs >= since && end !== "partial") return flight.counts;
  }
}
