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
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { Logger } from "../../lib/logger.ts";
import type { StateReader } from "../metastore/types.ts";
import { edgeOf, inodeOf, may, mountOf } from "../state/core/queries.ts";
import { type CachedTree, changedIndexOf } from "./cached-tree.ts";
import type { Flights } from "./flights.ts";
import type { Listings } from "./listings.ts";
import type { Reconciler } from "./reconciler.ts";
import type { UfsLister } from "./ufs-lister.ts";

/**
 * How much is proposed at once, and so shares a log entry. Readers wait while the masters apply an
 * entry, so it must stay small.
 */
const atOnce = { directories: 64, names: 100 };
const maxAttempts = 10_000;

interface TreeLoadOptions {
  readonly reader: StateReader;
  readonly cached: CachedTree;
  readonly flights: Flights;
  readonly lister: UfsLister;
  readonly reconciler: Reconciler;
  readonly listings: Listings;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly logger: Logger;
  readonly clusterTimeMs: () => number;
}

export class TreeLoad {
  readonly #options: TreeLoadOptions;
  /** The end of the one attempt for each tree. */
  readonly #attempts = lru<InodeId, Promise<unknown>>(maxAttempts);

  constructor(options: TreeLoadOptions) {
    this.#options = options;
  }

  /** Implements `UfsObserver.loadTree`. Never rejects. */
  async load(top: InodeId, caller: Actor, maxPages = 1): Promise<void> {
    const { reader, flights, logger } = this.#options;
    const inode = inodeOf(reader, top);
    if (inode === undefined || (inode.loaded && !inode.usage?.unloadedDirectories)) return;
    if (!capabilitiesOf(mountOf(reader, inode.mountId)).listsKeys) return;
    if (!this.#attempts.has(top)) {
      const ended = this.#listAndApply(top, caller, maxPages).catch((error: unknown) =>
        logger.debug({ directory: top, error: String(error) }, "cannot load a tree"),
      );
      // A key may change after the bucket has listed it. Its notification waits for this flight, or it
      // would find the key unknown, do nothing, and leave the outdated entry to be loaded.
      this.#attempts.set(top, flights.add("treeLoad", top, { ended }).ended);
    }
    await this.#attempts.get(top);
  }

  async #listAndApply(top: InodeId, caller: Actor, maxPages: number): Promise<void> {
    const { reader, cached, lister, reconciler, listings, leaderTerm } = this.#options;
    const startedAtMs = this.#options.clusterTimeMs();
    const pages = await lister.listSmallTree(top, maxPages, leaderTerm.signal);

    /** Returns a directory with its page, unless it has been changed through Weir meanwhile. */
    const unchanged = (id: InodeId) => {
      const inode = inodeOf(reader, id);
      if (inode === undefined || (inode.mountPoint && id !== top)) return [];
      const path = cached.steadyPathOf(inode);
      const page = path === undefined ? undefined : pages.get(path);
      return page?.self && changedIndexOf(inode) <= page.listedAtIndex ? [{ inode, page }] : [];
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
        if (cached.stateOf(inode.id) === "unlisted")
          await listings.applyFetched(inode.id, { page, startedAtMs });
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
        for (const left = [...ids]; left.length > 0;) {
          let names = 0;
          const last = left.findIndex(
            (id) => (names += unchanged(id)[0]?.page.entries.length ?? 0) >= atOnce.names,
          );
          level.push(...(await apply(left.splice(0, last + 1 || left.length))));
        }
      }
    }
  }
}
