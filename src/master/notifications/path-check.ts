/**
 * Compares one path with the UFS after a notification, as far as Weir has cached that path.
 *
 * Weir's own uploads are looked up like any other, because an unchanged ETag does not prove
 * unchanged rights.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { PointReader } from "../metastore/types.ts";
import { abortable } from "../runtime/signals.ts";
import type { Link } from "../state/core/model.ts";
import { edgeOf, inodeOf } from "../state/core/queries.ts";
import type { UfsObserver } from "../ufs-sync/observer.ts";
import { pageLength } from "../ufs-sync/prices.ts";
import { anyName } from "./key-paths.ts";

/**
 * - `checked`: the metastore now shows what the UFS had after the notification.
 * - `uncached`: Weir knows nothing that could be outdated, so the UFS was not asked.
 * - `deferred`: a change through Weir is in the way. Try again later.
 * - `unbounded`: only the listing of a large directory could tell what has changed.
 */
export type CheckResult = "checked" | "uncached" | "deferred" | "unbounded";

export interface CheckSources {
  readonly reader: PointReader;
  readonly observer: UfsObserver;
  readonly appliedIndex: () => number;
}

/**
 * Checks `path` (see key-paths.ts) below the mount root `root`. `sinceMs` is the cluster time of
 * the notification. `emptied` is the path's deepest known directory, if that has no known entries.
 * @throws WeirError the UFS's error; the reason of `signal`
 */
export async function checkPath(
  sources: CheckSources,
  { root, path, sinceMs }: { root: InodeId; path: string; sinceMs: number },
  signal: AbortSignal,
): Promise<{ result: CheckResult; emptied?: string }> {
  const { reader, observer } = sources;
  // A listing that was sent before the object changed may still be in flight. This check would find
  // the name uncached and do nothing, and the listing would then load the old version. So wait for it.
  const earlier = linksTo(reader, root, path).flatMap((link) => observer.requestsFor(link));
  if (earlier.length > 0) await abortable(Promise.all(earlier), signal, "Cannot check a key");
  const above = linksTo(reader, root, path);
  const link = above.pop();
  if (link === undefined) return { result: "uncached" };
  const result = await checkLink(sources, link, sinceMs, signal);
  if (above.length === 0 || inodeOf(reader, link.parent)?.childCount !== 0) return { result };
  return { result, emptied: above.map(({ name }) => name).join("/") };
}

/** Follows a path until a name is no known directory. Returns nothing if another mount hides it. */
function linksTo(reader: PointReader, root: InodeId, path: string): Link[] {
  const links: Link[] = [];
  let parent = root;
  for (const name of path.split("/")) {
    links.push({ parent, name });
    const edge = edgeOf(reader, parent, name);
    if (edge?.kind !== "directory") break;
    if (inodeOf(reader, edge.child)?.mountPoint === true) return [];
    parent = edge.child;
  }
  return links;
}

async function checkLink(
  { reader, observer, appliedIndex }: CheckSources,
  { parent, name }: Link,
  sinceMs: number,
  signal: AbortSignal,
): Promise<CheckResult> {
  const directory = inodeOf(reader, parent);
  if (directory === undefined) return "uncached";
  if (observer.cached.isMoving(parent)) return "deferred";
  const isUnlisted = observer.cached.stateOf(parent) === "unlisted";
  if (name === anyName) {
    if (isUnlisted && directory.childCount === 0) return "uncached";
    if (!directory.loaded || directory.childCount > pageLength) return "unbounded";
    await observer.syncDirectory(parent, signal);
    return "checked";
  }
  const index = appliedIndex();
  // A sync skips a name that has a writer or write-back. But the event may report another program's
  // change right after Weir's upload, so the check must be repeated once the name is idle.
  const isBusy = () => {
    const edge = edgeOf(reader, parent, name);
    if (edge && inodeOf(reader, edge.child)?.lease !== undefined) return true;
    return name !== "" && !observer.changedNames.isUnchanged(parent, name, index);
  };
  if (isBusy()) return "deferred";
  const isCached =
    name === ""
      ? directory.mountPoint || directory.hasMarker !== undefined
      : !isUnlisted || !observer.cached.isUnknown(parent, name);
  if (!isCached) return "uncached";
  const end = await observer.syncNameAndRights({ parent, name }, sinceMs, signal);
  return end === "unsure" || isBusy() ? "deferred" : "checked";
}
