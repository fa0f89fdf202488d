/**
 * Says what the cached metadata covers and how old it is. Sends no request to a UFS.
 *
 * A directory is *unlisted* until a listing has loaded its first page, then *partial*, and *loaded*
 * after the last page. Only a loaded directory proves that a name is missing. A new leader takes a
 * partial one for unlisted, but keeps its entries.
 */
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { edgeOf, inodeOf } from "../state/core/queries.ts";
import { pathInUfs } from "../state/core/op-queries.ts";
import { freshSinceMs } from "../state/mounts/sync-interval.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { type Freshness, isFreshSince } from "./freshness.ts";
import { existsInUfs, isPersisted } from "../state/core/file-states.ts";
import type { QueuedMoves } from "../reads/move-index.ts";

/**
 * How much of a directory the listings have loaded.
 *
 *     unlisted ── first page ──> partial ── last page ──> loaded
 *        │  ^                       │                       ^
 *        │  └── cursor forgotten ───┘                       │
 *        └────────────────── only page ─────────────────────┘
 *
 * - `unlisted`: only single lookups and ranges have shown names.
 * - `partial`: all names up to a cursor are known too. Only the leader's memory has the cursor, so it
 *   is forgotten at a failover, and also when it expires or is evicted.
 * - `loaded`: the metastore has every name, so any other name is missing.
 */
export type LoadState = "unlisted" | "partial" | "loaded";

interface CachedTreeOptions {
  readonly reader: StateReader;
  readonly freshness: Freshness;
  /** The cluster's default. */
  readonly syncIntervalMs: number;
  readonly clusterTimeMs: () => number;
  readonly moveOf: (mount: MountId, path: string) => WritebackOp | undefined;
}

/** All times are cluster times. Metadata that was last compared before `sinceMs` has expired. */
export class CachedTree {
  readonly #options: CachedTreeOptions;

  constructor(options: CachedTreeOptions) {
    this.#options = options;
  }

  /** A removed directory counts as `loaded`, because nothing is left to load. */
  stateOf(directory: InodeId): LoadState {
    const inode = inodeOf(this.#options.reader, directory);
    if (inode?.kind !== "directory" || inode.loaded) return "loaded";
    return this.#options.freshness.cursors.has(directory) ? "partial" : "unlisted";
  }

  /** Returns whether nothing has shown yet that a name exists or that it is missing. */
  isUnknown(directory: InodeId, name: string): boolean {
    const { reader, freshness } = this.#options;
    if (this.stateOf(directory) === "loaded" || edgeOf(reader, directory, name)) return false;
    return freshness.checkedAtMs(directory, name) === undefined;
  }

  /**
   * Returns whether a name leads to a mount point or to unpersisted data, whatever the UFS has there. An
   * outage must not cut off other mounts, or a program that is writing.
   */
  isOwn(directory: InodeId, name: string): boolean {
    const { reader } = this.#options;
    const edge = edgeOf(reader, directory, name);
    const inode = edge && inodeOf(reader, edge.child);
    return inode !== undefined && (inode.mountPoint || !isPersisted(inode));
  }

  /** Returns the `sinceMs` that the directory's sync interval gives now. */
  sinceMsOf(directory: Inode): number {
    const { reader, syncIntervalMs, clusterTimeMs } = this.#options;
    return freshSinceMs(reader, directory, syncIntervalMs, clusterTimeMs());
  }

  /** Returns whether a directory, or only its entry `name`, needs no comparison with the UFS. */
  isFresh(directory: InodeId, name: string | undefined, sinceMs: number): boolean {
    const inode = inodeOf(this.#options.reader, directory);
    return inode === undefined || isFreshSince(inode, { name, sinceMs }, this.#options.freshness);
  }

  /**
   * Returns whether a directory's own owner and mode have expired. They expire apart from its name,
   * because a bucket's listing of the parent shows the name but not the rights.
   */
  hasOldRights(directory: InodeId, sinceMs: number): boolean {
    const seenAtMs = this.#options.freshness.rights.get(directory);
    const isRoot = inodeOf(this.#options.reader, directory)?.mountPoint === true;
    return (seenAtMs ?? -1) < sinceMs || (isRoot && seenAtMs === undefined);
  }

  /** Returns whether a rename of the directory is waiting for write-back, which can take hours. */
  isMoving(directory: InodeId): boolean {
    const { reader, moveOf } = this.#options;
    const found = inodeOf(reader, directory);
    const path = found && ufsPathOf(reader, found);
    return path !== undefined && moveOf(found!.mountId, path) !== undefined;
  }

  /** Returns the UFS path of a directory, unless write-back has yet to create or move it. */
  steadyPathOf(directory: Inode): string | undefined {
    const { reader, moveOf } = this.#options;
    if (!existsInUfs(directory)) return undefined;
    const path = ufsPathOf(reader, directory);
    return path === undefined || moveOf(directory.mountId, path) !== undefined ? undefined : path;
  }
}

/** Returns a log index. A response that was requested before it may not show the directory as it is. */
export function changedIndexOf({ removedIndex, movedIndex = 0 }: Inode): number {
  return Math.max(removedIndex, movedIndex);
}

/** Returns the inode's UFS path, followed by its new path if a rename is being written back. */
export function possiblePaths(reader: StateReader, { id }: Inode, moves: QueuedMoves): string[] {
  const inode = inodeOf(reader, id);
  const path = inode && ufsPathOf(reader, inode);
  if (path === undefined) return [];
  let paths = [path];
  for (const rename of moves.renamesTo(path).toReversed()) {
    const before = pathInUfs(paths[0]!, [rename]);
    if (before !== paths[0]) paths = [before, paths[0]!];
  }
  return paths;
}
