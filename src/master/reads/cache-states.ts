/** Reports how much of a file or directory is cached. */
import type { Infer } from "../../lib/codec/schema.ts";
import { undefinedOn } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { cachedBytesIn, cachedByWorker } from "../../rpc/protocol/cached-bytes.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import type { CacheState } from "../../rpc/protocol/namespace.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import type { LayoutBuilder } from "./layouts.ts";
import { namesBelow } from "./listings.ts";
import { inodeKey } from "../state/core/keys.ts";
import { saturatingAdd } from "../state/tree-ops/progress.ts";
import { inodeOf } from "../state/core/queries.ts";
import { nearestValue } from "../state/core/path-policies.ts";

/**
 * Maximum extents examined per request. The budget is divided evenly among the files, and what one
 * file does not use passes to the rest.
 */
const extentsPerRequest = 16_384;
const namesPerPage = 500;

/**
 * Returns how many bytes of each inode are cached and whether it is pinned. Skips missing inodes.
 */
export async function cacheStatesOf(
  reader: PointReader,
  layouts: LayoutBuilder,
  inodes: readonly InodeId[],
): Promise<CacheState[]> {
  const found: { inode: InodeId; pinned: boolean; layout: FileLayout | undefined }[] = [];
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
    found.push({ inode, pinned, layout });
  }
  return await Promise.all(
    found.map(async ({ layout, ...state }) => ({
      ...state,
      cachedBytes: layout && cachedBytesOf(await layouts.verified(layout)),
    })),
  );
}

/**
 * Sums the total and cached bytes of the files in one page of a directory, for
 * `masterApi.cacheUsage`. The page ends early once `extentsPerRequest` extents have been examined.
 */
export async function cacheUsageOf(
  reader: StateReader,
  layouts: LayoutBuilder,
  { directory, after }: Infer<typeof masterApi.cacheUsage.request>,
): Promise<Infer<typeof masterApi.cacheUsage.response>> {
  const page = await namesBelow(reader, directory, namesPerPage, after);
  const keys = page.map(({ child }) => inodeKey(child));
  await reader.readAhead(keys);
  const sum = { bytes: 0, cachedBytes: 0 };
  const byWorker = new Map<WorkerId, number>();
  const subdirectories: InodeId[] = [];
  const found: FileLayout[] = [];
  let next = page[namesPerPage - 1]?.name;
  let extentsLeft = extentsPerRequest;
  for (const { name, child, kind } of page) {
    if (kind === "directory") subdirectories.push(child);
    if (kind !== "file") continue;
    const layout = await layouts
      .layoutOf(child, 0, undefined, extentsPerRequest)
      .catch(undefinedOn("NotFound"));
    if (layout === undefined) continue;
    found.push(layout);
    extentsLeft -= layout.segments.length;
    if (extentsLeft > 0) continue;
    next = name;
    break;
  }
  reader.evictReadAhead(keys);
  for (const layout of await Promise.all(found.map((each) => layouts.verified(each)))) {
    sum.bytes = saturatingAdd(sum.bytes, layout.status.size);
    sum.cachedBytes = saturatingAdd(sum.cachedBytes, cachedBytesOf(layout));
    for (const [worker, bytes] of layout.segments.flatMap(cachedByWorker)) {
      byWorker.set(worker, (byWorker.get(worker) ?? 0) + bytes);
    }
  }
  const workers = [...byWorker].map(([worker, bytes]) => ({ worker, bytes }));
  const loaded = inodeOf(reader, directory)?.loaded ?? true;
  return { ...sum, workers, subdirectories, loaded, next };
}

/**
 * Returns how many bytes of a file are cached, counting holes as cached. If the layout covers only
 * part of the file, the result is extrapolated.
 */
function cachedBytesOf({ segments, status, end }: FileLayout): number {
  const bytes = segments.reduce((sum, segment) => sum + cachedBytesIn(segment), 0);
  return end === undefined ? bytes : Math.floor((bytes / end) * status.size);
}
