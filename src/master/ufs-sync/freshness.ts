/**
 * Remembers when cached metadata was last compared with the UFS. A comparison that finds no change
 * commits nothing, so only the leader knows of it, for one term.
 *
 * A new leader knows only when a listing last changed something. It compares only what is accessed,
 * so a failover costs as much as the end of a sync interval.
 *
 * Invariant: a time may be too early or missing, but never too late. Forgetting costs a request.
 */
import { lru } from "../../lib/collections/lru.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { Inode } from "../state/core/model.ts";
import { Account } from "./prices.ts";
import { existsInUfs } from "../state/core/file-states.ts";

const maxDirectories = 100_000;
const maxNames = 200_000;
/** If more names of a directory are in use, the next one cannot be guessed. */
const maxUsedNames = 2;
/**
 * Weir skips reading a marker whose time it knows, but that time has whole seconds. If Weir reads a
 * marker and another program rewrites it within the same second, the new rights would never be seen.
 * So a marker is remembered only once its second is over. That is certain at this age, even if the
 * store's clock is wrong.
 */
const settledMs = 24 * 3_600_000;
/** It is also certain if two requests that are this far apart have shown the same time. */
const repeatedAfterMs = 2000;

/** The part of a large directory that is loaded so far. */
interface Cursor {
  readonly startedAtMs: number;
  readonly upTo: string;
}

/** The names after `after`, up to the next range's. See range-refresh.ts. */
export interface NameRange {
  readonly after: string | undefined;
  /** The length of its page while the directory is not loaded. */
  readonly limit: number;
  /** Pays for its next listing. Each due name is charged once. */
  readonly account: Account;
  /** When its latest successful listing began, and its latest of all; -1 if there was none. */
  atMs: number;
  triedAtMs: number;
  /** The UFS probably has many more names here than the metastore. */
  isSparse?: boolean;
  running?: Promise<unknown> | undefined;
  /** The digest of a page that equalled the metastore as of a log index and the directory's ctime. */
  confirmed?: Readonly<{ digest: string; index: number; ctime: Inode["ctime"] }> | undefined;
}

export interface NameRanges {
  /** In name order. The first has no `after`. */
  readonly all: NameRange[];
  /** The size of the directory for which the ranges were chosen. */
  nameCount: number;
}

export function newRange(after: string | undefined, limit: number): NameRange {
  return { after, limit, account: new Account(), atMs: -1, triedAtMs: -1 };
}

export function rangeOf(all: readonly NameRange[], name: string): NameRange {
  return all[bisect(all.length - 1, (at) => all[at + 1]!.after! < name)]!;
}

/** All times are cluster times at which a UFS request began. */
export class Freshness {
  readonly listings = lru<InodeId, number>(maxDirectories);
  /** When each directory's own owner, mode and ACLs were last seen. */
  readonly rights = lru<InodeId, number>(maxDirectories);
  readonly cursors = lru<InodeId, Cursor>(maxDirectories);
  readonly ranges = lru<InodeId, NameRanges>(maxDirectories);
  readonly #used = lru<InodeId, readonly string[]>(maxDirectories);
  readonly #names = lru<string, number>(maxNames);
  /** The status that was read from each directory's marker. It holds while `markerSec` does. */
  readonly markers = lru<InodeId, UfsEntry>(maxDirectories);
  /** The time of each young marker, and when the first response had shown it. */
  readonly #young = lru<InodeId, { markerSec: number; shownAtMs: number }>(maxDirectories);
  readonly #clusterTimeMs: () => number;

  constructor(clusterTimeMs: () => number) {
    this.#clusterTimeMs = clusterTimeMs;
  }

  noteListing(directory: InodeId, atMs: number): void {
    if (atMs > (this.listings.get(directory) ?? -1)) this.listings.set(directory, atMs);
  }

  /** Records that a directory's own status was compared with `seen`. */
  noteRights(directory: InodeId, atMs: number, seen: UfsEntry | undefined): void {
    this.rights.set(directory, Math.max(atMs, this.rights.get(directory) ?? atMs));
    if (seen?.markerSec === undefined || seen.hasGuessedRights === true) return;
    const { markerSec } = seen;
    if (Date.now() - 1000 * markerSec < settledMs) {
      if (this.#young.get(directory)?.markerSec !== markerSec)
        this.#young.set(directory, { markerSec, shownAtMs: this.#clusterTimeMs() });
      if (atMs - this.#young.get(directory)!.shownAtMs < repeatedAfterMs) return;
    }
    this.markers.set(directory, seen);
  }

  noteName(directory: InodeId, name: string, atMs: number): void {
    const key = `${directory}/${name}`;
    this.#names.set(key, Math.max(atMs, this.#names.get(key) ?? atMs));
    if (name !== "") this.noteUse(directory, name);
  }

  noteUse(directory: InodeId, name: string): void {
    const names = this.#used.get(directory) ?? [];
    if (names.length <= maxUsedNames && !names.includes(name))
      this.#used.set(directory, [...names, name]);
  }

  /** Returns the names that have been looked up in a directory, or none if there are many. */
  usedNames(directory: InodeId): readonly string[] {
    const names = this.#used.get(directory) ?? [];
    return names.length > maxUsedNames ? [] : names;
  }

  /** Returns when a lookup or a partial listing last showed a name, or that it is missing. */
  checkedAtMs(directory: InodeId, name: string): number | undefined {
    const lookedUpAtMs = this.#names.get(`${directory}/${name}`);
    const cursor = this.cursors.get(directory);
    const ranges = this.ranges.get(directory);
    const pagedAtMs = Math.max(
      cursor !== undefined && name <= cursor.upTo ? cursor.startedAtMs : -1,
      ranges === undefined ? -1 : rangeOf(ranges.all, name).atMs,
    );
    if (pagedAtMs < 0 || mayListOutOfOrder(name)) return lookedUpAtMs;
    return Math.max(pagedAtMs, lookedUpAtMs ?? 0);
  }
}

/** Returns when a directory's latest complete listing began. Followers have no `freshness`. */
export function listedAtMs(directory: Inode, freshness: Freshness | undefined): number | undefined {
  const unchangedAtMs = freshness?.listings.get(directory.id);
  if (unchangedAtMs === undefined) return directory.syncedAtMs;
  return Math.max(unchangedAtMs, directory.syncedAtMs ?? 0);
}

/**
 * Returns whether the cached metadata of a directory, or only of its entry `name`, needs no
 * comparison with the UFS. `sinceMs` comes from `freshSinceMs`.
 */
export function isFreshSince(
  directory: Inode,
  { name, sinceMs }: { readonly name?: string | undefined; readonly sinceMs: number },
  freshness: Freshness | undefined,
): boolean {
  // The directory has not been written back to the UFS yet, so there is nothing to compare with.
  if (!existsInUfs(directory)) return true;
  if ((listedAtMs(directory, freshness) ?? directory.createdAtMs ?? -1) >= sinceMs) return true;
  if (name === undefined)
    return (
      !directory.loaded &&
      (freshness?.cursors.get(directory.id)?.startedAtMs ?? Infinity) >= sinceMs
    );
  return comparedAtMs(directory, name, freshness) >= sinceMs;
}

/** Returns the time from which the sync interval of a name runs, or -1 if there is none. */
export function comparedAtMs(
  directory: Inode,
  name: string,
  freshness: Freshness | undefined,
): number {
  const { id, createdAtMs } = directory;
  // Another program may have made the directory private. A lookup that confirms the name does not
  // show that, so the name counts as no fresher than the directory's rights.
  const singlyAtMs = Math.min(
    freshness?.checkedAtMs(id, name) ?? -1,
    freshness?.rights.get(id) ?? -1,
  );
  return Math.max(listedAtMs(directory, freshness) ?? createdAtMs ?? -1, singlyAtMs);
}
