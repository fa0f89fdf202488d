/**
 * Directory depth limits. A directory's depth is its path length in bytes, with each component
 * counting at least 8, slash included. This one number bounds both the length of UFS paths and the
 * number of ancestors that a command visits for usage totals and policies.
 */
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import { primaryLinkOf } from "../core/queries.ts";

/** Depth limit for new directories and mounts: 1,024 levels, or fewer with long names. */
export const maxDepth = 8192;
/**
 * Depth limit for renames. It is twice the limit for creation, so that a tree of maximum depth can
 * still be moved into the deepest directory of another such tree.
 */
export const maxMovedDepth = 2 * maxDepth;

const minComponentBytes = 8;

/** Returns a path component's contribution to the depth. */
export function depthOfName(name: string): number {
  return Math.max(minComponentBytes, name.length + 1);
}

const unreachable = -1;
/** When walking to the root, cache the depth of every 16th ancestor. */
const stride = 16;

/**
 * Caches directory depths while one log entry is applied.
 *
 * Invariant: cached depths are current. Code that moves or removes a directory calls `moved`.
 */
export class Depths {
  readonly #state: PointReader;
  readonly #known = new Map<InodeId, number>();
  #moves = 0;

  constructor(state: PointReader) {
    this.#state = state;
  }

  /** Returns the depth, or undefined if the directory is unreachable from the root. */
  of(directory: InodeId): number | undefined {
    const known = this.#known.get(directory) ?? this.#find(directory);
    return known === unreachable ? undefined : known;
  }

  #find(directory: InodeId): number {
    const path: InodeId[] = [];
    const lengths: number[] = [];
    let at = directory;
    let depth = this.#known.get(at);
    while (depth === undefined) {
      const link = primaryLinkOf(this.#state, at);
      if (link === undefined) {
        depth = at === rootInodeId ? 0 : unreachable;
        break;
      }
      path.push(at);
      lengths.push(depthOfName(link.name));
      at = link.parent;
      depth = this.#known.get(at);
    }
    for (let i = path.length - 1; i >= 0; i--) {
      if (depth !== unreachable) depth += lengths[i]!;
      if (i % stride === 0) this.#known.set(path[i]!, depth);
    }
    return depth;
  }

  /** Invalidates the cache after a directory is renamed or removed. */
  moved(directory: InodeId, hasDirectories: boolean): void {
    this.#moves++;
    if (hasDirectories) this.#known.clear();
    else this.#known.delete(directory);
  }

  /** Returns a savepoint for `undo`. */
  mark(): number {
    return this.#moves;
  }

  /**
   * Call after a rollback to the savepoint `mark`. Clears the cache if the rollback undid a
   * directory move.
   */
  undo(mark: number): void {
    if (this.#moves !== mark) this.#known.clear();
  }

  /**
   * Clears the cache. Call after rolling back an atomic request, because the inode ids that it
   * allocated will be reused for other directories.
   */
  invalidateAncestors(): void {
    this.#known.clear();
  }
}
