/** Reports how much of each file is cached, for file browsers. */
import { undefinedOn } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { CacheState, FileLayout } from "../../rpc/protocol/namespace.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Layouts } from "./layouts.ts";
import { inodeOf } from "../state/core/queries.ts";
import { nearestValue } from "../state/policies/path-policies.ts";

/**
 * Maximum extents examined per request. The budget is divided evenly among the files, and what one
 * file does not use passes to the rest.
 */
const extentsPerRequest = 16_384;

/**
 * Returns how many bytes of each inode are cached and whether it is pinned. Skips missing inodes.
 */
export async function cacheStatesOf(
  reader: PointReader,
  layouts: Layouts,
  inodes: readonly InodeId[],
): Promise<CacheState[]> {
  const states: CacheState[] = [];
  let extentsLeft = extentsPerRequest;
  for (const [index, inode] of inodes.entries()) {
    const node = inodeOf(reader, inode);
    if (node === undefined) continue;
    const pinned = nearestValue(reader, inode, "pin") !== undefined;
    const max = Math.max(1, Math.floor(extentsLeft / (inodes.length - index)));
    const layout =
      node.kind === "file"
        ? await layouts.layoutOf(inode, 0, undefined, max).catch(undefinedOn("NotFound"))
        : undefined;
    extentsLeft -= layout?.segments.length ?? 0;
    states.push({ inode, pinned, cachedBytes: layout && cachedBytesOf(layout) });
  }
  return states;
}

/**
 * Returns how many bytes of a file are cached, counting holes as cached. If the layout covers only
 * part of the file, the result is extrapolated.
 */
function cachedBytesOf({ segments, status, end }: FileLayout): number {
  const bytes = segments
    .filter(({ block, locations }) => block === undefined || locations.length > 0)
    .reduce((sum, { length }) => sum + length, 0);
  return end === undefined ? bytes : Math.floor((bytes / end) * status.size);
}
