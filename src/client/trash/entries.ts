/**
 * Groups the items of the trash into what users think of as deletions. `rm -r` on a mount and
 * `aws s3 rm --recursive` delete one name at a time, so only timing shows what belongs together.
 * Pure.
 */
import { WeirError } from "../../lib/errors.ts";
import type { TrashItem } from "../../rpc/protocol/trash.ts";

/** One user's deletions form a series while they follow each other within this time. */
const maxPauseSeconds = 60;

/** A deleted file, or a deleted directory with the entries that were deleted along with it. */
export interface TrashEntry {
  readonly top: TrashItem;
  /** Includes `top`. */
  readonly items: readonly TrashItem[];
  /** Equal for the entries of one series, such as those from `rm *.csv`. */
  readonly series: number;
}

export interface SeenDirectory extends Pick<TrashItem, "path" | "treeOp"> {
  /** Its position among all items, because one directory can be deleted repeatedly. */
  readonly rank: number;
  readonly entry: number;
  readonly series: number;
}

/** The state of `assignEntries` that grows with the trash. */
export interface SeenItems {
  readonly directories: {
    get(inode: number): SeenDirectory | undefined;
    set(inode: number, seen: SeenDirectory): unknown;
  };
  /** The names that belong to a directory's entry, as `RANK/NAME`. */
  readonly names: { has(name: string): boolean; add(name: string): unknown };
}

/** Returns the entries, newest first. */
export function entriesOf(items: readonly TrashItem[]): TrashEntry[] {
  const entries: (TrashEntry & { items: TrashItem[] })[] = [];
  // One command can delete a file and then prune its parents, which have shorter paths.
  const sorted = items.toSorted((a, b) => b.id - a.id || a.path.length - b.path.length);
  const seen = { directories: new Map<number, SeenDirectory>(), names: new Set<string>() };
  for (const { item, entry, series } of assignEntries(sorted, seen))
    (entries[entry] ??= { top: item, items: [], series }).items.push(item);
  return entries;
}

/**
 * Yields each item with the number of its entry, counted from 0.
 * @param items Ordered by descending id, and then by the length of the path.
 */
export function* assignEntries(items: Iterable<TrashItem>, { directories, names }: SeenItems) {
  const latest = new Map<number, { item: TrashItem; series: number }>();
  let [entryCount, rank] = [0, 0];
  for (const item of items) {
    const { path, treeOp } = item;
    const later = latest.get(item.uid);
    const series = later && isOneSeries(item, later.item) ? later.series : entryCount;
    latest.set(item.uid, { item, series });
    const parent = directories.get(item.parent);
    const name = path.slice(path.lastIndexOf("/") + 1);
    const isPart =
      parent?.series === series &&
      path === `${parent.path}/${name}` &&
      (parent.treeOp ?? treeOp) === treeOp &&
      !names.has(`${parent.rank}/${name}`);
    if (isPart) names.add(`${parent.rank}/${name}`);
    const entry = isPart ? parent.entry : entryCount++;
    if (item.kind === "directory")
      directories.set(item.inode, { path, treeOp, rank: rank++, entry, series });
    yield { item, entry, series, isTop: !isPart };
  }
}

function isOneSeries(earlier: TrashItem, later: TrashItem): boolean {
  if (earlier.treeOp !== undefined && earlier.treeOp === later.treeOp) return true;
  return later.deletedAt.sec - earlier.deletedAt.sec <= maxPauseSeconds;
}

/**
 * Chooses what to restore from the entries at and below `path`: the last deletion of the path
 * itself, or else the last series of deletions below it. `isDirectory` says that the path exists as
 * a directory, in which later deletions take precedence.
 */
export function lastDeletionOf(
  entries: readonly TrashEntry[],
  path: string,
  isDirectory: boolean,
): TrashEntry[] {
  const own = entries.find(({ top }) => top.path === path);
  if (own !== undefined && (!isDirectory || own === entries[0])) return [own];
  const taken = new Set<string>();
  return entries.filter(({ top, items, series }) => {
    if (series !== entries[0]!.series || taken.has(top.path)) return false;
    for (const item of items) taken.add(item.path);
    return true;
  });
}

/**
 * Returns the entry at or below `path` that has the `id`. One command can delete several names,
 * which then share their id.
 * @throws WeirError `InvalidArgument` if there are several, and none is at `path`
 */
export function entryWithId(entries: readonly TrashEntry[], path: string, id: number) {
  const found = entries.filter(({ top }) => top.id === id);
  const exact = found.filter(({ top }) => top.path === path);
  if (exact.length > 0) return exact;
  if (found.length <= 1) return found;
  const reason = `${found.length} entries below "${path}" have it; give the path of one`;
  throw new WeirError("InvalidArgument", `Cannot use the id ${id}: ${reason}`);
}
