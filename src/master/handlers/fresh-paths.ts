/** Revalidates the components of a path concurrently, so that they share one round trip to the UFS. */
import type { InodeId } from "../../lib/ids.ts";
import { writeCapabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { edgeOf, inodeOf, mountOf, type UnloadedName } from "../state/core/queries.ts";
import { type PathOptions, pathSteps } from "../state/namespace/path-walk.ts";
import { revalidate, freshSinceOf, isFresh, type MasterParts, nowMsOf } from "./context.ts";

/** With `..` or symbolic links, one path can lead through thousands of names. */
const maxConcurrentNames = 32;
/** The names below a lookup are a guess. This limits the requests that a wrong guess wastes. */
const maxNamesPerLookup = 16;
/**
 * With a shorter sync interval, nothing is guessed: a name could expire again before the caller gets
 * to it, and would be requested twice.
 */
const minIntervalMs = 1000;

/** Syncs each component of a path whose sync interval has elapsed. Throws as `revalidate`. */
export async function revalidatePath(
  parts: MasterParts,
  path: string,
  options: PathOptions,
  signal: AbortSignal,
): Promise<void> {
  const tried = new Set<string>();
  // The path is walked through the cached metadata. A sync may then find that a link has a new target,
  // or that the caller may now search a directory. So walk again until no new expired name turns up.
  for (;;) {
    const syncs: Promise<void>[] = [];
    for (const { directory, name } of pathSteps(parts.metastore, path, options)) {
      if (isFresh(parts, directory, name) || tried.has(`${directory}/${name}`)) continue;
      tried.add(`${directory}/${name}`);
      if (syncs.push(revalidate(parts, directory, name, signal)) === maxConcurrentNames) break;
    }
    if (syncs.length === 0) return;
    await Promise.all(syncs);
  }
}

/**
 * Like `revalidate`, for a caller that looks up one component at a time. In a bucket, also syncs the
 * names that have been used below this one, as far as there are only a few.
 */
export async function revalidateWithLikelyNext(
  parts: MasterParts,
  directory: InodeId,
  name: string,
  signal: AbortSignal,
): Promise<void> {
  const steps: UnloadedName[] = [{ directory, name }];
  for (const step of steps) {
    const next = likelyNextSteps(parts, step);
    steps.push(...next.slice(0, maxNamesPerLookup - steps.length));
  }
  await Promise.all(steps.map((step) => revalidate(parts, step.directory, step.name, signal)));
}

function likelyNextSteps(parts: MasterParts, step: UnloadedName): UnloadedName[] {
  const { metastore } = parts;
  const edge = edgeOf(metastore, step.directory, step.name);
  const child = edge?.kind === "directory" ? inodeOf(metastore, edge.child) : undefined;
  // The caller waits for the guesses too. If they entered another mount, a lookup of its mount point
  // would hang whenever that other UFS is down.
  if (child?.mountPoint !== false) return [];
  if (!writeCapabilitiesOf(mountOf(metastore, child.mountId)).listsKeys) return [];
  if (nowMsOf(parts) - freshSinceOf(parts, child) < minIntervalMs) return [];
  const names = parts.leading()?.observer.freshness.usedNames(child.id) ?? [];
  return names.map((name) => ({ directory: child.id, name }));
}
