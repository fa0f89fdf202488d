/**
 * Caches small files from the UFS in batches, for `weir fs load` and for prefetching. Each file
 * costs one UFS request: an S3 GET also returns the attributes that a listing omits. In Google
 * Cloud Storage it does not, so a prefetch loads them first.
 *
 * Invariants
 * 1. Loading is best effort. A file that is skipped or fails is left to the ordinary file-by-file
 *    load, which retries and reports errors.
 * 2. A worker runs at most `tasksAtOnce` batches per mount, which leaves room for reads that
 *    clients are waiting for.
 * 3. No client waits for a batch. A file whose attributes are needed is promoted to an urgent task on
 *    the same worker, which shares its request with the batch.
 */
import { timeoutSignal } from "../../lib/clock.ts";
import type { InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import { maxBulkFileBytes, maxBulkLoadFiles } from "../../rpc/protocol/bulk-reads.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LayoutBuilder } from "../reads/layouts.ts";
import type { Propose } from "../runtime/leader-loop.ts";
import type { Inode } from "../state/core/model.ts";
import { clusterOf, inodeOf, may, mountOf, primaryLinkOf } from "../state/core/queries.ts";
import type { LoadAttributes, ShareLoad } from "../ufs-sync/attributes.ts";
import type { LookupBatcher } from "../ufs-sync/lookup-batcher.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { anyLayer } from "../../lib/ufs-capabilities.ts";
import { allOf, storedObjectOf } from "./cache-plan.ts";
import type { Caches } from "./cached-replicas.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { type MountTimers, withMountTimeout } from "../rate-limits/mount-timeout.ts";
import { sourceOf } from "../state/core/file-states.ts";

const tasksAtOnce = 2;
const taskTimeoutMs = 60_000;
/** After this long, any worker is asked for the attributes instead. */
const promotionTimeoutMs = 5000;
const refreshTimeoutMs = 2000;

export interface BulkLoaderOptions extends Caches, MountTimers {
  readonly reader: StateReader;
  readonly layouts: Pick<LayoutBuilder, "objectOf">;
  readonly dispatcher: Pick<TaskDispatcher, "run">;
  readonly propose: Propose;
  readonly loadAttributes: LoadAttributes;
  readonly shareLoad: ShareLoad;
  /** Returns the workers that may receive replicas. */
  readonly targets: () => readonly { readonly id: WorkerId }[];
}

export interface BulkLoad {
  /** Files that this user may not read are not reported, and not loaded if that is known. */
  readonly caller: Actor;
  readonly signal: AbortSignal;
  /** Larger files are skipped. Default: `maxBulkFileBytes`. */
  readonly maxFileBytes?: number;
  /** Nobody asked for the files yet, so the worker may decline to cache them. */
  readonly isPrefetch?: boolean;
  /** The zone whose owners get the files, if each zone has its own cache. */
  readonly zone?: string | undefined;
  /** Returns false to skip a file. */
  readonly admits?: (file: Inode, owner: WorkerId) => boolean;
}

export class BulkLoader {
  readonly #options: BulkLoaderOptions;
  /**
   * Completion promises of the last `tasksAtOnce` batches for each worker and mount. When the list
   * is full, a new batch waits for the oldest, which limits concurrency.
   */
  readonly #queues = new Map<string, Promise<unknown>[]>();

  constructor(options: BulkLoaderOptions) {
    this.#options = options;
  }

  /**
   * Loads the small, uncached files among `inodes` from the UFS, each on its owner. Returns the files
   * that were loaded. Never rejects.
   */
  async spread(inodes: readonly InodeId[], load: BulkLoad): Promise<Inode[]> {
    return await this.load(await this.uncached(inodes, load), load);
  }

  /** Like `spread`, for files that are known to be uncached. */
  async load(files: readonly Inode[], load: BulkLoad): Promise<Inode[]> {
    const ownerOf = this.#owners(load);
    const byOwner = new Map<WorkerId, Inode[]>();
    for (const file of files) {
      const owner = ownerOf(file);
      if (owner !== undefined && load.admits?.(file, owner) !== false)
        byOwner.set(owner, [...(byOwner.get(owner) ?? []), file]);
    }
    const batches = [...byOwner].flatMap(([worker, own]) =>
      batchesOf(own, maxBulkLoadFiles).map((batch) => {
        const inodes = batch.map(({ id }) => id);
        const run = () => this.#run(inodes, worker, load).catch(() => []);
        return this.#options.shareLoad(inodes.filter(this.#bringsAttributes), {
          load: () => this.#enqueue(worker, batch[0]!.mountId, run),
          promote: async (inode, group) => {
            await this.#run([inode], worker, load, group).catch(() => []);
          },
        });
      }),
    );
    return (await Promise.all(batches)).flat();
  }

  /**
   * Returns the loadable files that neither their owner nor a last holder has. Without `isExact`,
   * may include those of a load that was cancelled or has not reported yet.
   */
  async uncached(
    inodes: readonly InodeId[],
    load: BulkLoad,
    { isExact = false } = {},
  ): Promise<Inode[]> {
    const ownerOf = this.#owners(load);
    const found = this.#loadable(inodes, load.maxFileBytes).map(async (file) => {
      if (!isExact && file.attributesPending === true && this.#bringsAttributes(file.id))
        return [file];
      const [object, owner] = [storedObjectOf(file)!, ownerOf(file)];
      const among = owner === undefined ? [] : [owner, ...object.lastHolders];
      return (await this.#options.lookup.find(allOf(object), among)).workers.length > 0
        ? []
        : [file];
    });
    return (await Promise.all(found)).flat();
  }

  /** Returns whether loading a file's content also loads its attributes. */
  readonly #bringsAttributes = (inode: InodeId): boolean => {
    const { reader } = this.#options;
    const file = inodeOf(reader, inode);
    const mount = file && mountOf(reader, file.mountId);
    return mount !== undefined && !anyLayer(mount, (can) => can.readOmitsRights);
  };

  /** Returns a function that finds a file's owner, unless that does not respond. */
  #owners({ zone }: BulkLoad): (file: Inode) => WorkerId | undefined {
    const plan = this.#options.plan();
    const available = new Set(this.#options.targets().map(({ id }) => id));
    return (file) => {
      const [owner] = plan.rank(storedObjectOf(file)!, 0, zone);
      return owner !== undefined && available.has(owner) ? owner : undefined;
    };
  }

  /**
   * Has the workers rank what they already cache of these files as just loaded. Otherwise a load
   * could evict the very data that it skips. Never rejects.
   */
  async refresh(inodes: readonly InodeId[], { caller }: Pick<BulkLoad, "caller">): Promise<void> {
    const { reader, lookup, dispatcher, targets } = this.#options;
    const found = inodes.map(async (inode) => {
      const file = inodeOf(reader, inode);
      const object = file && may(reader, caller, file, permission.read) && storedObjectOf(file);
      if (!object) return [];
      const { workers } = await lookup.find(allOf(object));
      return workers.map((worker) => ({ worker, inode, writeId: object.writeId }));
    });
    const replicas = (await Promise.all(found)).flat();
    const refreshAt = async ({ id }: { readonly id: WorkerId }) => {
      const own = replicas.filter(({ worker }) => worker === id);
      const blockFiles = own.map(({ inode, writeId }) => ({ inode, writeId }));
      if (blockFiles.length === 0) return;
      const task = { kind: "refreshBlockFiles", blockFiles } as const;
      await dispatcher.run(task, { only: id, urgent: true }, timeoutSignal(refreshTimeoutMs));
    };
    if (replicas.length > 0) await Promise.allSettled(targets().map(refreshAt));
  }

  /** Returns whether the file is a UFS object of one block and at most `maxFileBytes`. */
  isLoadable({ content, size, nlink }: Inode, maxFileBytes: number): boolean {
    if (content.kind !== "object" || content.source.size !== size || nlink === 0) return false;
    return (
      size > 0 && size <= Math.min(maxFileBytes, clusterOf(this.#options.reader)!.blockSizeBytes)
    );
  }

  #loadable(inodes: readonly InodeId[], maxFileBytes = maxBulkFileBytes): Inode[] {
    return inodes
      .flatMap((id) => inodeOf(this.#options.reader, id) ?? [])
      .filter((file) => this.isLoadable(file, maxFileBytes));
  }

  #enqueue(worker: WorkerId, mount: MountId, run: () => Promise<Inode[]>): Promise<Inode[]> {
    const key = `${worker}.${mount}`;
    const ends = this.#queues.get(key) ?? [];
    const end = ends.length < tasksAtOnce ? run() : ends.shift()!.then(run);
    ends.push(end);
    this.#queues.set(key, ends);
    return end.finally(() => {
      if (ends.includes(end)) void ends.splice(ends.indexOf(end), 1);
    });
  }

  /** Runs a batch, or with `group` a promotion. */
  async #run(
    inodes: readonly InodeId[],
    worker: WorkerId,
    { caller, signal, maxFileBytes, isPrefetch }: BulkLoad,
    group?: LookupBatcher,
  ): Promise<Inode[]> {
    const isPromotion = group !== undefined;
    const { reader, layouts, dispatcher, propose, loadAttributes } = this.#options;
    signal.throwIfAborted();
    // Load the parent directories' attributes from the UFS first, because a file's attributes can
    // be stored only once its parent's are known.
    const parents = new Set(inodes.flatMap((id) => primaryLinkOf(reader, id)?.parent ?? []));
    const separate = isPrefetch === true ? inodes.filter((id) => !this.#bringsAttributes(id)) : [];
    await loadAttributes([...parents, ...separate], signal);
    // Unknown rights come with the content. Caching a file gives the caller no access to it.
    const isDenied = (file: Inode) =>
      file.attributesPending !== true && !may(reader, caller, file, permission.read);
    const objects = this.#loadable(inodes, maxFileBytes).flatMap((file) => {
      const ufs = isDenied(file) ? undefined : layouts.objectOf(file);
      return ufs === undefined ? [] : [{ inode: file.id, size: file.size, ufs }];
    });
    if (objects.length === 0) return [];
    const task = withMountTimeout(
      this.#options,
      // After a promotion's timeout, its caller sends a request of its own.
      isPromotion
        ? { mount: undefined, timeoutMs: promotionTimeoutMs }
        : { mount: objects[0]!.ufs.mountId, timeoutMs: taskTimeoutMs },
      undefined,
      (limit) =>
        dispatcher.run(
          { kind: "loadObjects", objects, isPrefetch, isPromotion },
          { only: worker, urgent: isPromotion, cancel: signal },
          limit,
        ),
    );
    const result = await (group?.join(task) ?? task);
    if (result.kind !== "objectsLoaded") return [];
    const loaded = objects.flatMap(({ inode, ufs: { writeId } }, index) => {
      const [file, outcome] = [inodeOf(reader, inode), result.objects[index]];
      if (outcome === undefined || file === undefined || sourceOf(file)?.writeId !== writeId)
        return [];
      return [{ file, attributes: outcome.attributes }];
    });
    const found = loaded.flatMap(({ file, attributes }) =>
      file.attributesPending === true && attributes
        ? [{ inode: file.id, ...attributes, version: file.version }]
        : [],
    );
    if (found.length > 0) await propose([{ kind: "loadAttributes", inodes: found }], signal);
    return loaded
      .flatMap(({ file }) => inodeOf(reader, file.id) ?? [])
      .filter((file) => caller === "superuser" || !(file.attributesPending ?? isDenied(file)));
  }
}
