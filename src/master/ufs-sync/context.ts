/** The state of the UFS observer for one leader term, and questions that need no request. */
import { LRUCache } from "lru-cache";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { Inode, WritebackOp } from "../state/core/model.ts";
import { edgeOf, inodeOf, pathInUfs } from "../state/core/queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { ChangedNames } from "./changed-names.ts";
import { FirstReads, type ReadRoute } from "./first-reads.ts";
import { Flights, type SyncCounts } from "./flights.ts";
import { Freshness, isFreshSince } from "./freshness.ts";
import { LookupBatcher } from "./lookup-batcher.ts";
import { ListSlots } from "./paths/list-slots.ts";
import { LookupHistory } from "./lookup-history.ts";
import { Reconciler } from "./reconciler.ts";
import { ResponseOrder } from "./response-order.ts";
import { UfsLister, type UfsListerOptions } from "./ufs-lister.ts";
import { WaitPolicy } from "./wait-policy.ts";

/** Capacity of each cache of recent directories or files. */
const maxRecent = 10_000;
const propertyCacheBytes = 64 * 1024 * 1024;
const entryOverheadBytes = 256;

export interface SyncOptions
  extends Omit<UfsListerOptions, "waits">,
    Pick<LeaderContext, "logger"> {
  readonly leaderTerm: { readonly signal: AbortSignal };
  /** The cluster's default. */
  readonly syncIntervalMs: number;
  /** How long a caller waits for the UFS before it gets the cached metadata. */
  readonly syncWaitMs: number;
  /** Returns the last queued write-back operation for a UFS path. */
  readonly latestOpAt: (mount: MountId, path: string) => WritebackOp | undefined;
  /** Ends the delays of a file's write-back. */
  readonly hurry: (inode: InodeId) => void;
}

export interface CachedProperties {
  /** Identifies the state of the inode for which the properties were read. */
  readonly key: string;
  readonly atMs: number;
  readonly properties: ClientProperties;
  /** The object's version and paths, and the properties that clients had set, at that time. */
  readonly version: number;
  readonly paths: readonly string[];
  readonly own: ClientProperties | undefined;
}

/** The inodes of one mount whose attributes are to be fetched. */
export interface MountQueue {
  readonly waiting: {
    readonly inode: InodeId;
    readonly route: ReadRoute;
    readonly settle: (end: Promise<void>) => void;
  }[];
  runningRequests: number;
}

/** Gets a file's attributes from its bulk load. The request joins `group`, like any lookup. */
export type Promote = (inode: InodeId, group: LookupBatcher) => Promise<void>;

export type SyncContext = Readonly<ReturnType<typeof createContext>>;

export function createContext(options: SyncOptions) {
  const { reader } = options;
  const waits = new WaitPolicy(options);
  const batcher = new LookupBatcher(options.clock);
  const propose: SyncOptions["propose"] = (...args) => batcher.timed(options.propose(...args));
  const freshness = new Freshness(options.clusterTimeMs);
  const shared = {
    ...options,
    waits,
    firstReads: new FirstReads(options),
    batcher,
    propose,
    flights: new Flights(),
    freshness,
    order: new ResponseOrder(reader, freshness),
    changed: new ChangedNames(reader),
    lister: new UfsLister({ ...options, waits }),
  };
  return {
    ...shared,
    reconciler: new Reconciler(shared),
    listSlots: new ListSlots(),
    history: new LookupHistory(reader),
    /** Results of recently completed syncs. */
    done: lru<InodeId, { startedAtMs: number; counts: SyncCounts }>(maxRecent),
    /** The end of the one attempt to load each tree at once. */
    treeLoads: lru<InodeId, Promise<unknown>>(maxRecent),
    /** Number of attempted creations in each unloaded directory. */
    creations: lru<InodeId, number>(maxRecent),
    /** Monotonic time of each file's last check at open. */
    openedMs: lru<InodeId, number>(maxRecent),
    /** Per directory: the inode that a sequential scan would need next, and the read-ahead size. */
    scans: lru<InodeId, { next: InodeId; count: number }>(maxRecent),
    /** The files in a bulk load, each with a function that gets its attributes from that load. */
    promotions: new Map<InodeId, Promote>(),
    queues: new Map<MountId, MountQueue>(),
    properties: new LRUCache<InodeId, CachedProperties>({
      maxSize: propertyCacheBytes,
      sizeCalculation: (entry) => entryOverheadBytes + JSON.stringify(entry).length,
    }),
  };
}

export function isUnloaded(sync: SyncContext, directory: InodeId): boolean {
  const inode = inodeOf(sync.reader, directory);
  return inode?.kind === "directory" && !inode.loaded;
}

/** Returns whether no part of the directory has been listed yet. */
export function isUnlisted(sync: SyncContext, directory: InodeId): boolean {
  return isUnloaded(sync, directory) && !sync.freshness.cursors.has(directory);
}

/** Returns whether nothing has shown yet that a name exists or that it is missing. */
export function isUnknown(sync: SyncContext, directory: InodeId, name: string): boolean {
  if (!isUnloaded(sync, directory) || edgeOf(sync.reader, directory, name)) return false;
  return sync.freshness.checkedAtMs(directory, name) === undefined;
}

export function isFresh(
  sync: SyncContext,
  directory: InodeId,
  name: string | undefined,
  sinceMs: number,
): boolean {
  const inode = inodeOf(sync.reader, directory);
  return inode === undefined || isFreshSince(inode, { name, sinceMs }, sync.freshness);
}

/** A bucket's listing of the parent does not show these rights, so lookups must refresh them. */
export function hasOldRights(sync: SyncContext, directory: InodeId, sinceMs: number): boolean {
  const seenAtMs = sync.freshness.rights.get(directory);
  const isRoot = inodeOf(sync.reader, directory)?.mountPoint === true;
  return (seenAtMs ?? -1) < sinceMs || (isRoot && seenAtMs === undefined);
}

/** Whether a rename of the directory is waiting for write-back, which can take hours. */
export function isMoving(sync: SyncContext, directory: InodeId): boolean {
  const { reader, moveOf } = sync;
  const found = inodeOf(reader, directory);
  const path = found && ufsPathOf(reader, found);
  return path !== undefined && moveOf(found!.mountId, path) !== undefined;
}

/** Returns the inode's UFS path, followed by its new path if a rename is being written back. */
export function possiblePaths(
  reader: StateReader,
  { id }: Inode,
  renames: readonly WritebackOp[],
): string[] {
  const inode = inodeOf(reader, id);
  const path = inode && ufsPathOf(reader, inode);
  if (path === undefined) return [];
  let paths = [path];
  for (const rename of renames.toReversed()) {
    const before = pathInUfs(paths[0]!, [rename]);
    if (before !== paths[0]) paths = [before, paths[0]!];
  }
  return paths;
}
