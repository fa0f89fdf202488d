/**
 * Caches small files from the UFS in batches, for `weir fs load` and for prefetching. Each file
 * costs one UFS request: an S3 GET also returns the attributes that a listing omits.
 *
 * Invariants
 * 1. Loading is best effort. A file that is skipped or fails is left to the ordinary file-by-file
 *    load, which retries and reports errors.
 * 2. A worker runs at most `tasksAtOnce` batches per mount, which leaves room for reads that
 *    clients are waiting for.
 */
import { timeoutSignal } from "../../lib/clock.ts";
import type { InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import { maxBulkFileBytes, maxBulkLoadFiles } from "../../rpc/protocol/bulk-reads.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { Caller } from "../../rpc/protocol/namespace.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Layouts } from "../reads/layouts.ts";
import type { Propose } from "../runtime/leader-loop.ts";
import type { Inode } from "../state/core/model.ts";
import { clusterOf, inodeOf, may, primaryLinkOf } from "../state/core/queries.ts";
import type { LoadAttributes } from "../ufs-sync/attribute-loader.ts";
import type { Locations } from "../workers/locations.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

const tasksAtOnce = 2;
const taskTimeoutMs = 60_000;
const refreshTimeoutMs = 2000;

export interface BulkLoaderOptions {
  readonly reader: StateReader;
  readonly locations: Locations;
  readonly layouts: Pick<Layouts, "objectOf">;
  readonly dispatcher: Pick<TaskDispatcher, "run">;
  readonly propose: Propose;
  readonly loadAttributes: LoadAttributes;
  /** Returns the workers that may receive replicas. */
  readonly targets: () => readonly { readonly id: WorkerId; readonly freeBytes: number }[];
}

export interface BulkLoad {
  /** Files that this user may not read are not reported, and not loaded if that is known. */
  readonly caller: Caller | undefined;
  readonly signal: AbortSignal;
  /** Larger files are skipped. Default: `maxBulkFileBytes`. */
  readonly maxFileBytes?: number;
  /** Nobody asked for the files yet, so the worker may decline to cache them. */
  readonly isPrefetch?: boolean;
}

export class BulkLoader {
  readonly #options: BulkLoaderOptions;
  /** Bytes assigned to each worker, to spread the files in proportion to free space. */
  readonly #assignedBytes = new Map<WorkerId, number>();
  /**
   * Completion promises of the last `tasksAtOnce` batches for each worker and mount. When the list
   * is full, a new batch waits for the oldest, which limits concurrency.
   */
  readonly #queues = new Map<string, Promise<unknown>[]>();

  constructor(options: BulkLoaderOptions) {
    this.#options = options;
  }

  /**
   * Loads the small, uncached files among `inodes` from the UFS, dividing them among the workers.
   * Returns the files that were loaded.
   */
  async spread(inodes: readonly InodeId[], load: BulkLoad): Promise<Inode[]> {
    const left = this.#uncached(inodes, load.maxFileBytes).map(({ id }) => id);
    const perWorker = Math.ceil(left.length / this.#options.targets().length);
    const batches: Promise<Inode[]>[] = [];
    while (left.length > 0) {
      batches.push(this.load(left.splice(0, Math.min(perWorker, maxBulkLoadFiles)), [], load));
    }
    return (await Promise.all(batches)).flat();
  }

  /**
   * Loads one batch of small files from the UFS onto one worker, preferably one listed in `near`.
   * Returns the files that were loaded. Never rejects.
   */
  async load(
    inodes: readonly InodeId[],
    near: readonly WorkerId[],
    load: BulkLoad,
  ): Promise<Inode[]> {
    const files = this.#uncached(inodes, load.maxFileBytes);
    const worker = this.#assign(files, near);
    if (worker === undefined || files.length === 0) return [];
    const run = () => this.#run(inodes, worker, load).catch(() => []);
    return this.#enqueue(worker, files[0]!.mountId, run);
  }

  /**
   * Has the workers rank what they already cache of these files as just loaded. Otherwise a load
   * could evict the very data that it skips. Never rejects.
   */
  async refresh(inodes: readonly InodeId[], { caller }: Pick<BulkLoad, "caller">): Promise<void> {
    const { reader, locations, dispatcher, targets } = this.#options;
    const replicas = inodes.flatMap((inode) => {
      const cached = locations.blockFilesOf(inode);
      const file = cached.length === 0 ? undefined : inodeOf(reader, inode);
      if (file === undefined || !may(reader, caller, file, permission.read)) return [];
      const current = cached.filter(({ writeId }) => writeId === file.source?.writeId);
      return current.map(({ worker, writeId }) => ({ worker, inode, writeId }));
    });
    const refreshAt = async ({ id }: { readonly id: WorkerId }) => {
      const own = replicas.filter(({ worker }) => worker === id);
      const blockFiles = own.map(({ inode, writeId }) => ({ inode, writeId }));
      if (blockFiles.length === 0) return;
      const task = { kind: "refreshBlockFiles", blockFiles } as const;
      await dispatcher.run(task, { only: id, urgent: true }, timeoutSignal(refreshTimeoutMs));
    };
    if (replicas.length > 0) await Promise.allSettled(targets().map(refreshAt));
  }

  /** Returns whether the file is an uncached UFS object of one block and at most `maxFileBytes`. */
  isLoadable({ id: inode, form, source, size, nlink }: Inode, maxFileBytes: number): boolean {
    const { reader, locations } = this.#options;
    if (form !== "source" || source?.size !== size || nlink === 0) return false;
    const maxBytes = Math.min(maxFileBytes, clusterOf(reader)!.blockSizeBytes);
    const { writeId } = source;
    return size > 0 && size <= maxBytes && locations.workersOf({ inode, writeId }).length === 0;
  }

  #uncached(inodes: readonly InodeId[], maxFileBytes = maxBulkFileBytes): Inode[] {
    return inodes
      .flatMap((id) => inodeOf(this.#options.reader, id) ?? [])
      .filter((file) => this.isLoadable(file, maxFileBytes));
  }

  #assign(files: readonly Inode[], near: readonly WorkerId[]): WorkerId | undefined {
    const assigned = (id: WorkerId) => this.#assignedBytes.get(id) ?? 0;
    const [target] = this.#options
      .targets()
      .toSorted(
        (a, b) =>
          Number(near.includes(b.id)) - Number(near.includes(a.id)) ||
          assigned(a.id) / Math.max(1, a.freeBytes) - assigned(b.id) / Math.max(1, b.freeBytes),
      );
    if (target === undefined) return undefined;
    const bytes = files.reduce((sum, { size }) => sum + size, 0);
    this.#assignedBytes.set(target.id, assigned(target.id) + bytes);
    return target.id;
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

  async #run(
    inodes: readonly InodeId[],
    worker: WorkerId,
    { caller, signal, maxFileBytes, isPrefetch }: BulkLoad,
  ): Promise<Inode[]> {
    const { reader, locations, layouts, dispatcher, propose, loadAttributes } = this.#options;
    signal.throwIfAborted();
    // Load the parent directories' attributes from the UFS first, because a file's attributes can
    // be stored only once its parent's are known.
    const parents = new Set(inodes.flatMap((id) => primaryLinkOf(reader, id)?.parent ?? []));
    await loadAttributes([...parents], signal);
    // Unknown rights come with the content. Caching a file gives the caller no access to it.
    const isDenied = (file: Inode) =>
      file.attributesPending !== true && !may(reader, caller, file, permission.read);
    const objects = this.#uncached(inodes, maxFileBytes).flatMap((file) => {
      const ufs = isDenied(file) ? undefined : layouts.objectOf(file);
      return ufs === undefined ? [] : [{ inode: file.id, size: file.size, ufs }];
    });
    if (objects.length === 0) return [];
    const result = await dispatcher.run(
      { kind: "loadObjects", objects, isPrefetch },
      { only: worker, urgent: false, cancel: signal },
      timeoutSignal(taskTimeoutMs),
    );
    if (result.kind !== "objectsLoaded") return [];
    const loaded = objects.flatMap(({ inode, ufs: { writeId } }, index) => {
      const [file, outcome] = [inodeOf(reader, inode), result.objects[index]];
      if (outcome === undefined || file?.source?.writeId !== writeId) return [];
      // Record the replica without waiting for the worker's next block report.
      if (result.striped?.includes(index)) locations.addStriped(worker, { inode, writeId }, [0]);
      else locations.add(worker, inode, writeId, { from: 0, to: 1 });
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
      .filter((file) => caller === undefined || !(file.attributesPending ?? isDenied(file)));
  }
}
