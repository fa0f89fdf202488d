/**
 * Remembers when cached metadata was last compared with the UFS. A comparison that finds no change
 * commits nothing, so only the leader knows of it, for one term.
 *
 * Invariant: a time may be too early or missing, but never too late. Forgetting costs a request.
 */
import { lru } from "../../lib/collections/lru.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import type { Inode } from "../state/core/model.ts";

const maxDirectories = 100_000;
const maxNames = 200_000;
/** After this long, the second of a marker's time is over, also by a clock that is a little off. */
const settledMs = 5000;

/** The part of a large directory that is loaded so far. */
interface Cursor {
  readonly startedAtMs: number;
  readonly upTo: string;
}

/** All times are cluster times at which a UFS request began. */
export class Freshness {
  readonly listings = lru<InodeId, number>(maxDirectories);
  /** When each directory's own owner, mode and ACLs were last seen. */
  readonly rights = lru<InodeId, number>(maxDirectories);
  readonly cursors = lru<InodeId, Cursor>(maxDirectories);
  readonly #names = lru<string, number>(maxNames);
  /** The status that was read from each directory's marker. It holds while `markerSec` does. */
  readonly markers = lru<InodeId, UfsEntry>(maxDirectories);
  readonly #clusterTimeMs: () => number;

  constructor(clusterTimeMs: () => number) {
    this.#clusterTimeMs = clusterTimeMs;
  }

  /** Records that a directory's own status was compared with `seen`. */
  noteRights(directory: InodeId, atMs: number, seen: UfsEntry | undefined): void {
    this.rights.set(directory, atMs);
    if (seen?.markerSec === undefined || seen.hasGuessedRights === true) return;
    // A long listing may have read the marker at its very start.
    const readAtWallMs = Date.now() - (this.#clusterTimeMs() - atMs);
    if (readAtWallMs - 1000 * seen.markerSec >= settledMs) this.markers.set(directory, seen);
  }

  noteName(directory: InodeId, name: string, atMs: number): void {
    const key = `${directory}/${name}`;
    this.#names.set(key, Math.max(atMs, this.#names.get(key) ?? atMs));
  }

  /** Returns when a lookup or a partial listing last showed a name, or that it is missing. */
  checkedAtMs(directory: InodeId, name: string): number | undefined {
    const lookedUpAtMs = this.#names.get(`${directory}/${name}`);
    const cursor = this.cursors.get(directory);
    if (cursor === undefined || name > cursor.upTo || mayListOutOfOrder(name)) return lookedUpAtMs;
    return Math.max(cursor.startedAtMs, lookedUpAtMs ?? 0);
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
  if (!directory.mountPoint && directory.persistence !== "persisted") return true;
  if ((listedAtMs(directory, freshness) ?? directory.createdAtMs ?? -1) >= sinceMs) return true;
  if (name === undefined)
    return (
      !directory.loaded &&
      (freshness?.cursors.get(directory.id)?.startedAtMs ?? Infinity) >= sinceMs
    );
  // The directory's rights guard the name, so they must be as recent.
  const times = [freshness?.checkedAtMs(directory.id, name), freshness?.rights.get(directory.id)];
  return times.every((atMs) => (atMs ?? -1) >= sinceMs);
}
