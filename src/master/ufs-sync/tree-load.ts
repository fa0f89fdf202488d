/**
 * Loads a small tree of a bucket with one recursive listing. A zarr array can have a directory for
 * each chunk, and a set of images for each class. Each would otherwise cost two requests and two
 * log entries.
 *
 * Invariants
 * 1. This is only a shortcut, which is tried once per directory. Whatever it leaves out, for any
 *    reason, is listed singly when it is needed.
 * 2. Each directory's part is applied as its ordinary first listing, dated at the request.
 */
import { batchesOf } from "../../lib/collections/batches.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { edgeOf, inodeOf, may, mountOf } from "../state/core/queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { isMoving, isUnlisted, type SyncContext } from "./context.ts";
import { applyFetched } from "./listings.ts";

/** These share log entries. Readers wait while the masters apply one. */
const atOnce = { directories: 64, names: 100 };

/** Implements `UfsObserver.loadTree`. Never rejects. */
export async function loadTree(
  sync: SyncContext,
  top: InodeId,
  caller: Actor,
  maxPages = 1,
): Promise<void> {
  const inode = inodeOf(sync.reader, top);
  if (inode === undefined || (inode.loaded && !inode.usage?.unloadedDirectories)) return;
  if (!capabilitiesOf(mountOf(sync.reader, inode.mountId)).listsKeys) return;
  if (!sync.treeLoads.has(top)) {
    const ended = listAndApply(sync, top, caller, maxPages).catch((error: unknown) =>
      sync.logger.debug({ directory: top, error: String(error) }, "cannot load a tree"),
    );
    // Notifications for the keys below `top` wait for this flight.
    sync.treeLoads.set(top, sync.flights.add("treeLoad", top, { ended }).ended);
  }
  await sync.treeLoads.get(top);
}

async function listAndApply(
  sync: SyncContext,
  top: InodeId,
  caller: Actor,
  maxPages: number,
): Promise<void> {
  const { reader, lister, reconciler, leaderTerm } = sync;
  const startedAtMs = sync.clusterTimeMs();
  const pages = await lister.listSmallTree(top, maxPages, leaderTerm.signal);

  /** Returns a directory with its page, unless it has been changed through Weir meanwhile. */
  const unchanged = (id: InodeId) => {
    const inode = inodeOf(reader, id);
    if (inode === undefined || isMoving(sync, id)) return [];
    if (inode.mountPoint ? id !== top : inode.persistence !== "persisted") return [];
    const path = ufsPathOf(reader, inode);
    const page = path === undefined ? undefined : pages.get(path);
    const changedIndex = Math.max(inode.removedIndex, inode.movedIndex ?? 0);
    return page?.self && changedIndex <= page.listedAtIndex ? [{ inode, page }] : [];
  };

  const storeRights = async (ids: readonly InodeId[]) => {
    const pending = ids
      .flatMap(unchanged)
      .flatMap(({ inode, page }) => (inode.attributesPending ? { inode, entry: page.self } : []));
    if (pending.length > 0)
      await reconciler.storeAttributes(pending, startedAtMs, leaderTerm.signal);
  };

  /** Returns the subdirectories. */
  const apply = async (ids: readonly InodeId[]) => {
    const below = ids.flatMap(unchanged).map(async ({ inode, page }) => {
      if (!may(reader, caller, inode, permission.read | permission.execute)) return [];
      if (isUnlisted(sync, inode.id)) await applyFetched(sync, inode.id, { page, startedAtMs });
      if (unchanged(inode.id).length === 0) return [];
      return page.entries.flatMap(({ name }) => {
        const edge = edgeOf(reader, inode.id, name);
        return edge?.kind === "directory" ? edge.child : [];
      });
    });
    return (await Promise.all(below)).flat();
  };

  const level = [top];
  while (level.length > 0) {
    for (const ids of batchesOf(level.splice(0), atOnce.directories)) {
      await storeRights(ids);
      for (const left = [...ids]; left.length > 0; ) {
        let names = 0;
        const last = left.findIndex(
          (id) => (names += unchanged(id)[0]?.page.entries.length ?? 0) >= atOnce.names,
        );
        level.push(...(await apply(left.splice(0, last + 1 || left.length))));
      }
    }
  }
}
