/** Loads from the UFS the names and attributes that a lookup or a path depends on. */
import type { InodeId } from "../../lib/ids.ts";
import type { Found, UnloadedName } from "../state/core/queries.ts";
import type { PathOptions } from "../state/namespace/path-walk.ts";
import type { UfsObserver } from "./observer.ts";
import type { PathToLoad } from "./paths/load.ts";

export interface ResolveSources {
  /** Is asked in each round, because the leader may change. */
  readonly observer: () => Promise<UfsObserver>;
  /** Returns the cluster time before which a directory's rights count as expired. */
  readonly freshSinceMs?: (directory: InodeId) => number;
}

/** Repeats `find` until its result is final. With `whole`, all names of a path are looked up at once. */
export async function findLoading(
  sources: ResolveSources,
  find: () => Found,
  signal: AbortSignal,
  whole?: PathToLoad & PathOptions,
): Promise<Found> {
  const willRead = whole?.willRead;
  let untried = whole;
  for (let asked: UnloadedName | undefined; ;) {
    const observer = await sources.observer();
    const found = find();
    const pending = pendingIn(found);
    if (pending !== undefined) {
      await observer.attributes.loadWithReadAhead(pending, signal, willRead);
      continue;
    }
    if (found.found || found.unloaded === undefined) return found;
    const { directory, name, isAncestor, below } = found.unloaded;
    if (untried !== undefined && below !== undefined) {
      await observer.loadPaths([untried], untried, signal);
      untried = undefined;
      continue;
    }
    if (directory === asked?.directory && name === asked.name) return found;
    asked = found.unloaded;
    // A lookup returns final attributes, which no entry may have before its ancestors.
    await observer.loadAttributes([directory], signal);
    const sinceMs = sources.freshSinceMs?.(directory) ?? -Infinity;
    await observer.loadName(directory, name, signal, { sinceMs, isAncestor, willRead });
  }
}

/** Returns the inode whose attributes must be loaded before the lookup is answered. */
export function pendingIn(found: Found): InodeId | undefined {
  const inode = found.found ? found.inode : found.pending;
  return inode?.attributesPending === true ? inode.id : undefined;
}
