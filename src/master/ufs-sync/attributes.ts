/**
 * Fetches the mode, owner and mtime of objects, which a bucket listing does not include. Concurrent
 * requests share worker tasks and log entries, and a scan such as `ls -l` gets read-ahead.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import { namesBelow } from "../reads/listings.ts";
import { abortable } from "../runtime/signals.ts";
import type { Inode } from "../state/core/model.ts";
import { ancestorsOf, inodeOf, mountOf, primaryLinkOf, workersOf } from "../state/core/queries.ts";
import { hasPendingAttributes } from "../state/writeback/pending-attributes.ts";
import { requestsOfBatch } from "../workers/task-dispatcher.ts";
import { type MountQueue, possiblePaths, type Promote, type SyncContext } from "./context.ts";
import type { ReadRoute, WillRead } from "./first-reads.ts";

const inodesPerTask = 64;
/**
 * Limit for the UFS requests in flight, per mount and live worker. It is below the dispatcher's, so
 * that lookups need not queue behind a scan.
 */
const requestsPerWorker = 48;
const maxReadAhead = 128;
const operation = "Cannot read attributes from the UFS";

/**
 * Resolves once the real attributes of all the inodes have been loaded from the UFS.
 * @throws WeirError the UFS's error
 */
export type LoadAttributes = (inodes: readonly InodeId[], signal: AbortSignal) => Promise<void>;

/**
 * Loads the attributes of the inodes and of their ancestors, which permission checks need. The
 * requests for the files in `reads` may fetch their first bytes too.
 */
export async function loadAttributes(
  sync: SyncContext,
  inodes: readonly InodeId[],
  signal: AbortSignal,
  reads?: ReadonlyMap<InodeId, WillRead>,
): Promise<void> {
  const { reader } = sync;
  const isPending = (inode: InodeId) => hasPendingAttributes(reader, inode);
  // Parents come first, because a directory without a marker inherits their rights.
  const needed = new Set(
    inodes.filter(isPending).flatMap((id) => [...ancestorsOf(reader, id)].reverse()),
  );
  if (needed.size === 0) return;
  // A fetch must be repeated if a rename moves the UFS object while it is in flight, or if a
  // prefix's task overtakes that of its parent.
  for (const retry = new Retry(policies.race); ; ) {
    const pending = [...needed].filter(isPending);
    if (pending.length === 0) return;
    if (retry.isLast) {
      throw new WeirError("Unavailable", `${operation}: the file is being moved, try again`);
    }
    await abortable(Promise.all(pending.map((id) => enqueue(sync, id, reads))), signal, operation);
    await retry.pause();
  }
}

/**
 * Like `loadAttributes`, but also prefetches the attributes of the following directory entries. The number
 * prefetched doubles as long as requests arrive in directory order.
 */
export async function loadWithReadAhead(
  sync: SyncContext,
  inode: InodeId,
  signal: AbortSignal,
  willRead?: WillRead,
): Promise<void> {
  const { reader } = sync;
  const link = primaryLinkOf(reader, inode);
  if (link === undefined || sync.flights.get("attributes", inode) || sync.promotions.has(inode))
    return loadAttributes(sync, [inode], signal);
  if (inodeOf(reader, inode)!.kind === "file")
    sync.history.recordDemand(inodeOf(reader, link.parent)!);
  const scan = sync.scans.get(link.parent);
  const count = scan?.next === inode ? scan.count : 1;
  const load = () => loadAttributes(sync, [inode], signal, new Map([[inode, willRead]]));
  // Outside a scan, the next name is only remembered, so the request need not wait for the metastore.
  const early = count === 1 ? load() : undefined;
  early?.catch(() => undefined);
  const following = await namesBelow(reader, link.parent, count, link.name);
  const ahead = following.map(({ child }) => child);
  const next = ahead.length === count ? ahead.pop() : undefined;
  if (next !== undefined)
    sync.scans.set(link.parent, { next, count: Math.min(2 * count, maxReadAhead) });
  const loading = early ?? load();
  loadAttributes(sync, ahead, sync.leaderTerm.signal).catch(() => undefined);
  await loading;
}

/**
 * Runs `load`, which gets the attributes of `inodes` with their content, after any requests for them
 * that are in flight. Meanwhile a caller who needs them calls `promote`, which must not reject, and
 * sends its own request only if that fails to load them.
 */
export type ShareLoad = <T>(
  inodes: readonly InodeId[],
  work: { load: () => Promise<T>; promote: Promote },
) => Promise<T>;

export function loadSharing({ promotions, flights }: SyncContext): ShareLoad {
  return async (inodes, { load, promote }) => {
    for (const inode of inodes) promotions.set(inode, promote);
    try {
      await Promise.all(inodes.flatMap((inode) => flights.ends("attributes", inode)));
      return await load();
    } finally {
      for (const inode of inodes) if (promotions.get(inode) === promote) promotions.delete(inode);
    }
  };
}

function enqueue(
  sync: SyncContext,
  inode: InodeId,
  reads: ReadonlyMap<InodeId, WillRead> | undefined,
): Promise<void> {
  return sync.flights.share("attributes", inode, () => {
    const promote = sync.promotions.get(inode);
    sync.promotions.delete(inode);
    if (promote !== undefined) return { ended: promote(inode, sync.batcher) };
    const { mountId, kind, size } = inodeOf(sync.reader, inode)!;
    const mayRead = reads?.has(inode) === true && kind === "file" && size > 0;
    const route = mayRead
      ? sync.firstReads.routeOf(mountOf(sync.reader, mountId), inode, reads.get(inode))
      : {};
    const queue = sync.queues.get(mountId) ?? { waiting: [], runningRequests: 0 };
    sync.queues.set(mountId, queue);
    if (queue.waiting.length === 0) queueMicrotask(() => drain(sync, mountId, queue));
    return { ended: new Promise<void>((settle) => queue.waiting.push({ inode, route, settle })) };
  }).ended;
}

function drain(sync: SyncContext, mountId: MountId, queue: MountQueue): void {
  const live = workersOf(sync.reader).filter(({ state }) => state === "live");
  const limit = requestsPerWorker * Math.max(1, live.length);
  while (queue.waiting.length > 0 && queue.runningRequests < limit) {
    const batch = queue.waiting.splice(0, inodesPerTask);
    const tasks = new Set(batch.map(({ route }) => route.worker)).size;
    const requests = tasks * requestsOfBatch(Math.ceil(batch.length / tasks));
    queue.runningRequests += requests;
    const end = fetchBatch(sync, mountId, new Map(batch.map(({ inode, route }) => [inode, route])));
    const ends = batch.map(({ inode, settle }) => {
      const own = end.then(async (refused) => {
        // Alone, it fails with the UFS's error.
        if (refused.has(inode)) await fetchBatch(sync, mountId, new Map([[inode, {}]]));
      });
      settle(own);
      return own;
    });
    void Promise.allSettled(ends).then(() => {
      queue.runningRequests -= requests;
      drain(sync, mountId, queue);
    });
  }
}

/** Returns the inodes that the UFS has refused. A batch of one inode throws instead. */
async function fetchBatch(
  sync: SyncContext,
  mountId: MountId,
  routes: ReadonlyMap<InodeId, ReadRoute>,
): Promise<ReadonlySet<InodeId>> {
  const { reader, renamesOf, lister, reconciler } = sync;
  const { signal } = sync.leaderTerm;
  const startedAtMs = sync.clusterTimeMs();
  const renames = renamesOf(mountId);
  const asked = [...routes.keys()]
    .flatMap((id) => inodeOf(reader, id) ?? [])
    .map((inode) => ({ inode, paths: possiblePaths(reader, inode, renames) }));
  const wanted = asked.flatMap(({ inode, paths }) =>
    paths.map((path) => ({
      path,
      isDirectory: inode.kind === "directory",
      ...routes.get(inode.id),
    })),
  );
  const mount = mountOf(reader, mountId);
  const refused = new Set<InodeId>();
  const onRefused = (path: string) => {
    for (const { inode, paths } of asked) if (paths.includes(path)) refused.add(inode.id);
  };
  const entries = await sync.batcher.join(
    lister.statPaths(mount, wanted, operation, signal, routes.size > 1 ? onRefused : undefined),
  );
  const found = new Map(entries.map((entry) => [entry.name, entry]));
  const renamesNow = renamesOf(mountId);
  const loaded = asked
    .filter(({ inode }) => !refused.has(inode.id))
    .filter(({ inode, paths }) => possiblePaths(reader, inode, renamesNow)[0] === paths[0])
    .map(async ({ inode, paths }) => {
      const best = bestEntry(
        inode,
        paths.flatMap((path) => found.get(path) ?? []),
      );
      const isSame =
        best !== undefined &&
        (inode.kind !== "file" || best.fingerprint === inode.source?.fingerprint);
      const applies =
        isSame || paths.length !== 1 || (await reconciler.adoptReplacement(inode.id, signal));
      return { inode, entry: applies ? best : undefined };
    });
  await reconciler.storeAttributes(await Promise.all(loaded), startedAtMs, signal);
  return refused;
}

/**
 * Picks the UFS entry to take attributes from. While an S3 directory is being renamed it exists at
 * both paths. Prefer the entry that has an mtime, because that path currently has the directory
 * marker object, which stores the attributes.
 */
function bestEntry({ kind }: Inode, entries: readonly UfsEntry[]): UfsEntry | undefined {
  const alike = entries.filter((entry) => entry.kind === kind);
  return alike.find(({ mtime }) => mtime.sec !== 0) ?? alike[0];
}
