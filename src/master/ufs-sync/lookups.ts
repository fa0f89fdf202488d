/**
 * Finds out about single names. A name is looked up by itself, until its directory has had enough
 * lookups to pay for a listing (lookup-history.ts).
 *
 * Invariant: a caller that needs one name waits for at most one page of a listing.
 */
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { abortable } from "../runtime/signals.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { edgeOf, inodeOf } from "../state/core/queries.ts";
import { mayHideDirectory } from "../state/mounts/object-stores.ts";
import {
  hasOldRights,
  isFresh,
  isMoving,
  isUnknown,
  isUnlisted,
  isUnloaded,
  type SyncContext,
} from "./context.ts";
import { expectsFile, noRead, type WillRead } from "./first-reads.ts";
import { nameKey } from "./flights.ts";
import { joinListing, listSince, loadFirstPage } from "./listings.ts";
import type { RangeRefresh } from "./range-refresh.ts";
import { loadTree } from "./tree-load.ts";
import { pageLength } from "./ufs-lister.ts";
import { stoppedWaiting } from "./wait-policy.ts";

/**
 * Creating a file in a directory that is not fully loaded costs a UFS lookup. After this many
 * creations, the whole directory is loaded in the background.
 */
const maxCreations = 100;
/** A lookup is repeated if its directory was renamed meanwhile. */
const maxLookups = 3;

export type NameOptions = Partial<{
  sinceMs: number;
  isAncestor: boolean | undefined;
  willRead: WillRead;
}>;

/** Implements `UfsObserver.loadName`. */
export async function loadName(
  sync: SyncContext,
  directory: InodeId,
  name: string,
  signal: AbortSignal,
  { sinceMs = -Infinity, isAncestor, willRead }: NameOptions = {},
): Promise<void> {
  const link = { parent: directory, name };
  const mayHide = () =>
    isAncestor === true &&
    mayHideDirectory(sync.reader, { directory, name }) &&
    !isMoving(sync, directory);
  const running = sync.flights.ends("name", nameKey(link));
  if (running.length > 0 && (isUnknown(sync, directory, name) || mayHide()))
    await abortable(Promise.all(running), signal, stoppedWaiting);
  if (mayHide()) await sync.reconciler.syncName(link, { hint: "known", addsOnly: true }, signal);
  if (!isUnknown(sync, directory, name)) return;
  // Only a listing tells reliably under which name an unusual key is shown.
  const isUnusual = mayListOutOfOrder(name) && isUnlisted(sync, directory);
  if (isUnusual || shouldList(sync, directory, -Infinity)) {
    if (isUnlisted(sync, directory)) {
      await loadFirstPage(sync, directory, signal);
      sync.history.recordFirstPage(directory);
      const tree = sync.history.paidTreeAbove(directory);
      if (tree !== undefined) void loadTree(sync, tree.top, "superuser", tree.maxPages);
    } else joinListing(sync, directory, false);
  }
  for (let count = 0; count < maxLookups && isUnknown(sync, directory, name); count++) {
    const inode = inodeOf(sync.reader, directory)!;
    const withSelf = hasOldRights(sync, directory, sinceMs);
    const expected = expectsFile(willRead) ? "likelyFile" : sync.history.hintFor(inode);
    const hint = isAncestor ? "unknown" : expected;
    const first = { willRead: isAncestor ? noRead : willRead };
    const end = await sync.reconciler.syncName(link, { hint, withSelf, first }, signal);
    if (end === "unsure") continue;
    sync.history.record(inode, name);
    if (!isUnlisted(sync, directory) && !edgeOf(sync.reader, directory, name))
      sync.history.recordDemand(inode);
    return;
  }
}

/** Implements `UfsObserver.confirmAbsent`. */
export async function confirmAbsent(
  sync: SyncContext,
  directory: InodeId,
  name: string,
  signal: AbortSignal,
): Promise<boolean> {
  const isOpen = () =>
    isUnloaded(sync, directory) && edgeOf(sync.reader, directory, name) === undefined;
  // Further changes are likely to follow, and need no lookups in a loaded directory.
  if (isOpen()) await loadFirstPage(sync, directory, signal);
  if (!isOpen()) return false;
  const creations = (sync.creations.get(directory) ?? 0) + 1;
  sync.creations.set(directory, creations);
  if (creations > maxCreations) joinListing(sync, directory, true);
  return (
    (await sync.reconciler.syncName({ parent: directory, name }, {}, signal)) === "known" &&
    isOpen()
  );
}

/** Compares a known name with the UFS, unless that has happened since cluster time `since`. */
export async function revalidateName(
  sync: SyncContext,
  ranges: RangeRefresh,
  link: Link,
  since: number,
): Promise<unknown> {
  const { parent: directory, name } = link;
  const isDone = () => isFresh(sync, directory, name, since);
  const inode = inodeOf(sync.reader, directory)!;
  const isOnePage = inode.loaded && inode.childCount <= pageLength;
  const hasRanges = !isOnePage && ranges.applyTo(inode, name);
  // Wait only if necessary, so that the names of a path start their lookups in order.
  const listing = hasRanges ? ranges.refresh(inode, name, since) : undefined;
  if (listing !== undefined) await listing.catch(ignoreRefusal);
  const running = sync.flights.ends("name", nameKey(link));
  if (running.length > 0 && !isDone())
    await Promise.all([...running, ...lookupsOfRights(sync, ranges, inode, since)]);
  if (isDone()) return undefined;
  if (!hasRanges && shouldList(sync, directory, since)) {
    if (isOnePage) return listSince(sync, directory, since);
    joinListing(sync, directory, inode.loaded);
  }
  return lookUpKnown(sync, ranges, link, since);
}

/** Looks up a name. Asks for its directory's expired rights too, unless another lookup shows them. */
async function lookUpKnown(sync: SyncContext, ranges: RangeRefresh, link: Link, since: number) {
  const { parent, name } = link;
  const lookUp = (withSelf: boolean) =>
    sync.reconciler.syncName(link, { hint: "known", withSelf }, sync.leaderTerm.signal);
  const above = lookupsOfRights(sync, ranges, inodeOf(sync.reader, parent)!, since);
  if (above.length > 0) await Promise.all([lookUp(false), ...above]);
  if (!isFresh(sync, parent, name, since)) await lookUp(hasOldRights(sync, parent, since));
}

/**
 * Returns the ends of the lookups of a directory whose rights have expired. These show the rights,
 * except for those of a mount's root. Starts one if the directory's name is waiting for its range: a
 * page shows no rights and may end before the name, while one lookup settles both.
 */
function lookupsOfRights(sync: SyncContext, ranges: RangeRefresh, directory: Inode, since: number) {
  const { id, link, mountPoint } = directory;
  if (link === undefined || mountPoint || !hasOldRights(sync, id, since)) return [];
  const isAwaited = ranges.isBusy(link.parent) && !isFresh(sync, link.parent, link.name, since);
  if (isAwaited && sync.flights.get("name", nameKey(link)) === undefined)
    lookUpKnown(sync, ranges, link, since).catch(() => undefined);
  return sync.flights.ends("name", nameKey(link));
}

/** Counts a lookup, and returns whether the directory is being listed or should be now. */
function shouldList(sync: SyncContext, directory: InodeId, sinceMs: number): boolean {
  if (sync.flights.get("listing", directory)) return true;
  const { reader, clusterTimeMs } = sync;
  const inode = inodeOf(reader, directory)!;
  const isInTreeLoad = inode.link && sync.flights.get("treeLoad", inode.link.parent);
  if (isInTreeLoad && isUnlisted(sync, directory)) return false;
  const isLarge = inode.loaded ? inode.childCount > pageLength : !isUnlisted(sync, directory);
  return sync.history.paysForListing(inode, { isLarge, nowMs: clusterTimeMs(), sinceMs });
}
