/** Translates a position in the namespace to a path in the UFS of its mount. */
import type { InodeId, MountId } from "../../../lib/ids.ts";
import { unlinkedPath } from "../../../lib/reserved-names.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Inode, type Link, removedInodeId } from "../core/model.ts";
import {
  edgeOf,
  inodeOf,
  isReachable,
  mountOf,
  primaryLinkOf,
  ufsOwnerOf,
} from "../core/queries.ts";
import { detachedPathOf } from "../core/file-states.ts";

/** Returns a link's path relative to its mount root, or undefined if removed or unmounted. */
export function ufsPathOfLink(reader: PointReader, link: Link): string | undefined {
  const parts: string[] = [link.name];
  let at = link.parent;
  for (;;) {
    const directory = inodeOf(reader, at);
    if (directory === undefined || at === removedInodeId) return undefined;
    if (directory.mountPoint) break;
    if (detachedPathOf(directory) !== undefined) {
      if (mountOf(reader, directory.mountId) === undefined) return undefined;
      return [detachedPathOf(directory), ...parts.reverse()].join("/");
    }
    const up = primaryLinkOf(reader, at);
    if (up === undefined) return undefined;
    parts.push(up.name);
    at = up.parent;
  }
  if (!isReachable(reader, at)) return undefined;
  return parts.reverse().join("/");
}

/** The inverse of `ufsPathOfLink`. The entry need not exist, but its directory must. */
export function linkAtUfsPath(
  reader: PointReader,
  mountId: MountId,
  path: string,
): Link | undefined {
  const names = path.split("/");
  let parent = mountOf(reader, mountId)?.root;
  for (const name of names.slice(0, -1)) {
    const edge = parent && edgeOf(reader, parent, name);
    const isOwn = edge?.kind === "directory" && inodeOf(reader, edge.child)!.mountId === mountId;
    parent = isOwn ? edge.child : undefined;
  }
  return parent && { parent, name: names.at(-1)! };
}

/**
 * Returns the inode's path relative to its mount root, using its first hard link. "" for the root.
 */
export function ufsPathOf(reader: PointReader, inode: Inode): string | undefined {
  if (inode.mountPoint) return isReachable(reader, inode.id) ? "" : undefined;
  const link = primaryLinkOf(reader, inode.id);
  return link === undefined ? undefined : ufsPathOfLink(reader, link);
}

/** Returns the hidden path at which the UFS keeps a file that is unlinked but still needed. */
export function unlinkedPathOf(reader: PointReader, inode: InodeId): string {
  return unlinkedPath(inode, ufsOwnerOf(reader));
}
