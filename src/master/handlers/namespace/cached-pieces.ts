/** The RPC handlers for a client's survey of the cache (client/monitoring/cache-survey.ts). */
import { stripesIn } from "../../../blocks/pages.ts";
import type { Infer } from "../../../lib/codec/schema.ts";
import { addCount } from "../../../lib/collections/counts.ts";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import { type InodeId, isDataSetId, type WorkerId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { cachedByWorker } from "../../../rpc/protocol/cached-bytes.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { bytesPerCall, pieceBytes, piecesPerCall } from "../../../rpc/protocol/master/cache.ts";
import { layoutPageExtents } from "../../../rpc/protocol/types/layouts.ts";
import { requireAccess } from "../../auth/read-permissions.ts";
import type { LayoutBuilder } from "../../reads/layouts.ts";
import { outlineOf } from "../../reads/outlines.ts";
import { withDataSet } from "../../state/core/data-sets.ts";
import { inodeKey } from "../../state/core/keys.ts";
import { isUncomputed } from "../../state/core/lineage-queries.ts";
import { clusterOf, inodeOf, isDataSetRoot } from "../../state/core/queries.ts";
import type { CacheLookup } from "../../workers/cache-lookup.ts";
import { existingInode, type MasterParts, type MasterServer, readBarrier } from "../context.ts";
import { loadAttributes } from "./loading.ts";

type Request = Infer<typeof masterApi.cachedPieces.request>;

/** A range of a piece, with the bytes that workers have of it. A hole needs no worker. */
interface Part {
  readonly length: number;
  readonly holders: readonly (readonly [WorkerId, number])[] | "hole";
}

export function serveCachedPieces(server: MasterServer, parts: MasterParts): void {
  const { metastore, clock } = parts;

  server.handle(masterApi.outlineDirectory, async ({ directory, prefix, lists, caller }, call) => {
    const { observer } = await parts.leader(call.signal);
    await readBarrier(parts, "linearizable", call);
    if (caller !== "superuser") await loadAttributes(parts, [directory], call.signal);
    const listable = () => {
      const found = existingInode(metastore, directory);
      const operation = `Cannot list inode ${directory}`;
      if (found.kind !== "directory" || isDataSetRoot(metastore, found))
        throw new WeirError("NotDirectory", `${operation}: it is not an ordinary directory`);
      requireAccess(metastore, caller, found, permission.read | permission.execute, operation);
      return found;
    };
    if (!listable().loaded && lists) await observer.loadFirstPage(directory, call.signal);
    // The listing may have brought other rights.
    const { loaded: isListed } = listable();
    const { entries, prefixes } = await outlineOf(metastore, directory, prefix);
    const shown = entries.map((each) => ({ ...each, status: withDataSet(metastore, each.status) }));
    return { entries: shown, prefixes, isListed };
  });

  server.handle(masterApi.cachedPieces, async (request, { signal }) => {
    const { inodes, offsets, objects } = request;
    const { layouts, lookup } = await parts.leader(signal);
    const isValid =
      inodes.length === offsets.length &&
      inodes.length + objects.length <= piecesPerCall &&
      // Only a reader of an index knows the ids of its objects, so they need no other check.
      objects.every(
        ({ inode, writeIds, offset }) =>
          isDataSetId(inode) && writeIds.length <= 2 && offset % pieceBytes === 0,
      );
    if (!isValid) throw invalid(`expected up to ${piecesPerCall} pieces of files`);
    const keys = inodes.map(inodeKey);
    await metastore.readAhead(keys);
    const sizes = inodes.map((inode, i) => (inodeOf(metastore, inode)?.size ?? 0) - offsets[i]!);
    const total = [...sizes, ...objects.map(({ size, offset }) => size - offset)].reduce(
      (sum, rest) => sum + Math.max(0, Math.min(rest, pieceBytes)),
      0,
    );
    // A client stays at half of this, because its files may have grown.
    if (total > 2 * bytesPerCall) throw invalid("they are too large, or have just grown");
    const { blockSizeBytes } = clusterOf(metastore)!;
    const startMs = clock.monotonicMs();
    const found = await Promise.all([
      ...inodes.map((inode, i) =>
        partsOfFile(parts, layouts, { inode, offset: offsets[i]! }).catch(undefinedOn("NotFound")),
      ),
      ...objects.map((object) => partsOfObject(lookup, object, blockSizeBytes)),
    ]);
    const uncomputed = inodes.map((id) => {
      const inode = inodeOf(metastore, id);
      return (inode !== undefined && isUncomputed(metastore, inode)) || undefined;
    });
    metastore.evictReadAhead(keys);
    const unresponsive = lookup.unresponsiveSince(startMs);
    const pieces = found.map(
      (each, i) => each && { ...sumOf(each, unresponsive), isUncomputed: uncomputed[i] },
    );
    return { pieces, unresponsive };
  });
}

async function partsOfFile(
  { metastore }: MasterParts,
  layouts: LayoutBuilder,
  { inode, offset }: { readonly inode: InodeId; readonly offset: number },
): Promise<Part[]> {
  const found: Part[] = [];
  if (inodeOf(metastore, inode)?.kind === "directory") return found;
  for (let at: number | undefined = offset; at !== undefined;) {
    const layout = await layouts.layoutOf(inode, at, offset + pieceBytes - at, layoutPageExtents);
    const file = inodeOf(metastore, inode);
    // An output that its job must still compute looks like one hole.
    const hasHoles = file !== undefined && !isUncomputed(metastore, file);
    for (const segment of (await layouts.verified(layout)).segments) {
      const isHole = hasHoles && segment.block === undefined;
      found.push({ length: segment.length, holders: isHole ? "hole" : cachedByWorker(segment) });
    }
    at = layout.end;
  }
  return found;
}

async function partsOfObject(
  lookup: Pick<CacheLookup, "find">,
  { inode, writeIds, size, offset }: Request["objects"][number],
  blockSizeBytes: number,
): Promise<Part[]> {
  const range = { from: offset, to: Math.min(size, offset + pieceBytes) };
  const copies = await Promise.all(
    writeIds.map((writeId) => lookup.find({ inode, writeId, ...range })),
  );
  return Array.from(stripesIn(range, blockSizeBytes), (stripe) => {
    const holders = copies.flatMap((copy) => copy.bytesIn(stripe)).sort((a, b) => a[1] - b[1]);
    // The map keeps the larger of a worker's two copies.
    return { length: stripe.to - stripe.from, holders: [...new Map(holders)] };
  });
}

/** The masters still list the dirty replicas of a silent worker, but nobody can read them. */
function sumOf(all: readonly Part[], unresponsive: readonly WorkerId[]) {
  const [sum, byWorker] = [{ bytes: 0, cachedBytes: 0 }, new Map<WorkerId, number>()];
  for (const { length, holders } of all) {
    const usable = holders === "hole" ? [] : holders.filter(([id]) => !unresponsive.includes(id));
    sum.bytes += length;
    sum.cachedBytes += holders === "hole" ? length : Math.max(0, ...usable.map(([, has]) => has));
    for (const [worker, bytes] of usable) addCount(byWorker, worker, bytes);
  }
  return { ...sum, workers: Array.from(byWorker, ([worker, bytes]) => ({ worker, bytes })) };
}

function invalid(reason: string): WeirError {
  return new WeirError("InvalidArgument", `Cannot measure the cached files: ${reason}`);
}
