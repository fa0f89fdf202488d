/**
 * Fetches the mode, owner and mtime of objects, which a bucket listing does not include. Concurrent
 * requests share worker tasks and log entries, and a scan such as `ls -l` gets read-ahead.
 */
import { assert } from "../../lib/assert.ts";
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { StateReader } from "../metastore/types.ts";
import { namesBelow } from "../reads/listings.ts";
import { abortable } from "../runtime/signals.ts";
import type { Inode } from "../state/core/model.ts";
import { ancestorsOf, inodeOf, mountOf, primaryLinkOf, workersOf } from "../state/core/queries.ts";
import { baseOf } from "../state/writeback/base-versions.ts";
import { hasPendingAttributes } from "../state/writeback/pending-attributes.ts";
import { requestsOfBatch } from "../workers/task-dispatcher.ts";
import { possiblePaths } from "./cached-tree.ts";
import type { FirstReads, ReadRoute, WillRead } from "./first-reads.ts";
import type { Flights } from "./flights.ts";
import type { LookupBatcher } from "./lookup-batcher.ts";
import type { LookupHistory } from "./lookup-history.ts";
import type { Reconciler } from "./reconciler.ts";
import type { MovesOf, UfsLister } from "./ufs-lister.ts";
import { sourceOf } from "../state/core/file-states.ts";

const inodesPerTask = 64;
/**
 * Limit for the UFS requests in flight, per mount and live worker. It is below the dispatcher's, so
 * that lookups need not queue behind a scan.
 */
const requestsPerWorker = 48;
const maxReadAhead = 128;
const maxScans = 10_000;
const operation = "Cannot read attributes from the UFS";

/**
 * Resolves once the real attributes of all the inodes have been loaded from the UFS.
 * @throws WeirError the UFS's error
 */
export type LoadAttributes = (inodes: readonly InodeId[], signal: AbortSignal) => Promise<void>;

/** Gets a file's attributes from its bulk load. The request joins `batcher`, like any lookup. */
type Promote = (inode: InodeId, batcher: LookupBatcher) => Promise<void>;

/**
 * Runs `load`, which gets the attributes of `inodes` with their content, after any requests for them
 * that are in flight. Meanwhile a caller who needs them calls `promote`, which must not reject, and
 * sends its own request only if that fails to load them.
 */
export type ShareLoad = <T>(
  inodes: readonly InodeId[],
  work: { load: () => Promise<T>; promote: Promote },
) => Promise<T>;

/** The inodes of one mount whose attributes are to be fetched. */
interface MountQueue {
  readonly waiting: { inode: InodeId; route: ReadRoute; settle: (end: Promise<void>) => void }[];
  runningRequests: number;
}

interface AttributesOptions {
  readonly reader: StateReader;
  readonly flights: Flights;
  readonly history: LookupHistory;
  readonly firstReads: FirstReads;
  readonly batcher: LookupBatcher;
  readonly lister: UfsLister;
  readonly reconciler: Reconciler;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly clusterTimeMs: () => number;
  readonly movesOf: MovesOf;
}

export class Attributes {
  readonly #options: AttributesOptions;
  /** Per directory: the inode that a sequential scan would need next, and the read-ahead size. */
  readonly #scans = lru<InodeId, { next: InodeId; count: number }>(maxScans);
  /** The files that are in a bulk load. */
  readonly #promotions = new Map<InodeId, Promote>();
  readonly #queues = new Map<MountId, MountQueue>();

  constructor(options: AttributesOptions) {
    this.#options = options;
  }

  /**
   * Loads the attributes of the inodes and of their ancestors, which permission checks need. The
   * requests for the files in `reads` may fetch their first bytes too.
   */
  async load(
    inodes: readonly InodeId[],
    signal: AbortSignal,
    reads?: ReadonlyMap<InodeId, WillRead>,
  ): Promise<void> {
    const { reader } = this.#options;
    const isPending = (inode: InodeId) => hasPendingAttributes(reader, inode);
    // Parents come first, because a directory without a marker inherits their rights.
    const needed = new Set(
      inodes.filter(isPending).flatMap((id) => [...ancestorsOf(reader, id)].reverse()),
    );
    if (needed.size === 0) return;
    // A fetch must be repeated if a rename moves the UFS object while it is in flight, or if a
    // prefix's task overtakes that of its parent.
    for (const retry = new Retry(policies.race); ;) {
      const pending = [...needed].filter(isPending);
      if (pending.length === 0) return;
      if (retry.isLast) {
        throw new WeirError("Unavailable", `${operation}: the file is being moved, try again`);
      }
      await abortable(
        Promise.all(pending.map((id) => this.#enqueue(id, reads))),
        signal,
        operation,
      );
      await retry.pause();
    }
  }

  /**
   * Like `load`, but also prefetches the attributes of the following directory entries. The number
   * prefetched doubles as long as requests arrive in directory order.
   */
  async loadWithReadAhead(inode: InodeId, signal: AbortSignal, willRead?: WillRead): Promise<void> {
    const { reader, flights, history, leaderTerm } = this.#options;
    const link = primaryLinkOf(reader, inode);
    if (link === undefined || flights.get("attributes", inode) || this.#promotions.has(inode))
      return this.load([inode], signal);
    if (inodeOf(reader, inode)!.kind === "file")
      history.chargeDemand(inodeOf(reader, link.parent)!);
    const scan = this.#scans.get(link.parent);
    const count = scan?.next === inode ? scan.count : 1;
    const load = () => this.load([inode], signal, new Map([[inode, willRead]]));
    // In a scan, the request waits for the following names, so that they share its task. Otherwise the
    // next name is read only to recognize a scan later, and the request can start at once.
    const early = count === 1 ? load() : undefined;
    early?.catch(() => undefined);
    const following = await namesBelow(reader, link.parent, count, link.name);
    const ahead = following.map(({ child }) => child);
    const next = ahead.length === count ? ahead.pop() : undefined;
    if (next !== undefined)
      this.#scans.set(link.parent, { next, count: Math.min(2 * count, maxReadAhead) });
    const loading = early ?? load();
    this.load(ahead, leaderTerm.signal).catch(() => undefined);
    await loading;
  }

  /** See `ShareLoad`. */
  readonly shareLoad: ShareLoad = async (inodes, { load, promote }) => {
    const promotions = this.#promotions;
    for (const inode of inodes) promotions.set(inode, promote);
    try {
      await Promise.all(inodes.flatMap((inode) => this.#options.flights.ends("attributes", inode)));
      return await load();
    } finally {
      for (const inode of inodes) if (promotions.get(inode) === promote) promotions.delete(inode);
    }
  };

  #enqueue(inode: InodeId, reads: ReadonlyMap<InodeId, WillRead> | undefined): Promise<void> {
    const { reader, flights, firstReads, batcher } = this.#options;
    return flights.share("attributes", inode, () => {
      const promote = this.#promotions.get(inode);
      this.#promotions.delete(inode);
      if (promote !== undefined) return { ended: promote(inode, batcher) };
      const { mountId, kind, size } = inodeOf(reader, inode)!;
      const mayRead = reads?.has(inode) === true && kind === "file" && size > 0;
      const route = mayRead
        ? firstReads.routeOf(mountOf(reader, mountId), inode, reads.get(inode))
        : {};
      const queue = this.#queues.get(mountId) ?? { waiting: [], runningRequests: 0 };
      this.#queues.set(mountId, queue);
      if (queue.waiting.length === 0) queueMicrotask(() => this.#drain(mountId, queue));
      return { ended: new Promise<void>((settle) => queue.waiting.push({ inode, route, settle })) };
    }).ended;
  }

  #drain(mountId: MountId, queue: MountQueue): void {
    const live = workersOf(this.#options.reader).filter(({ state }) => state === "live");
    const limit = requestsPerWorker * Math.max(1, live.length);
    while (queue.waiting.length > 0 && queue.runningRequests < limit) {
      const batch = queue.waiting.splice(0, inodesPerTask);
      const tasks = new Set(batch.map(({ route }) => route.worker)).size;
      const requests = tasks * requestsOfBatch(Math.ceil(batch.length / tasks));
      queue.runningRequests += requests;
      const end = this.#fetchBatch(
        mountId,
        new Map(batch.map(({ inode, route }) => [inode, route])),
      );
      const ends = batch.map(({ inode, settle }) => {
        const own = end.then(async (refused) => {
          // A batch skips a path that the UFS refuses, so that the other callers are served. Asked for
          // alone, the path fails, and its caller gets the UFS's error.
          if (refused.has(inode)) await this.#fetchBatch(mountId, new Map([[inode, {}]]));
        });
        settle(own);
        return own;
      });
      void Promise.allSettled(ends).then(() => {
        queue.runningRequests -= requests;
        assert(queue.runningRequests >= 0, "a batch of attributes has ended twice");
        this.#drain(mountId, queue);
      });
    }
  }

  /** Returns the inodes that the UFS has refused. A batch of one inode throws instead. */
  async #fetchBatch(
    mountId: MountId,
    routes: ReadonlyMap<InodeId, ReadRoute>,
  ): Promise<ReadonlySet<InodeId>> {
    const { reader, movesOf, lister, reconciler, batcher } = this.#options;
    const { signal } = this.#options.leaderTerm;
    const startedAtMs = this.#options.clusterTimeMs();
    const moves = movesOf(mountId);
    const asked = [...routes.keys()]
      .flatMap((id) => inodeOf(reader, id) ?? [])
      .map((inode) => ({ inode, paths: possiblePaths(reader, inode, moves) }));
    const timeOf = ({ link }: Inode) => link && baseOf(reader, link).object?.writtenSec;
    const times = new Map(asked.map(({ inode }) => [inode.id, timeOf(inode)]));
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
    const entries = await batcher.join(
      lister.statPaths(mount, wanted, operation, signal, routes.size > 1 ? onRefused : undefined),
    );
    const found = new Map(entries.map((entry) => [entry.name, entry]));
    // Write-back may have moved an object while the request was in flight, so that it was missed at
    // both paths. Such an inode is left pending, and `load` asks again.
    const movesNow = movesOf(mountId);
    const loaded = asked
      .filter(({ inode }) => !refused.has(inode.id))
      .filter(({ inode, paths }) => possiblePaths(reader, inode, movesNow)[0] === paths[0])
      // Likewise if a sync has recorded a new time, which must not vouch for earlier rights.
      .filter(({ inode }) => timeOf(inode) === times.get(inode.id))
      .map(async ({ inode, paths }) => {
        const best = bestEntry(
          inode,
          paths.flatMap((path) => found.get(path) ?? []),
        );
        const isSame =
          best !== undefined &&
          (inode.kind !== "file" || best.fingerprint === sourceOf(inode)?.fingerprint);
        if (!isSame && paths.length === 1) await reconciler.adoptReplacement(inode.id, signal);
        return { inode, entry: best };
      });
    await reconciler.storeAttributes(await Promise.all(loaded), startedAtMs, signal);
    return refused;
  }
}

/**
 * Picks the UFS entry to take attributes from. While an S3 directory is being renamed it exists at
 * both paths. Prefer the one that currently has the directory marker, which stores the attributes.
 */
function bestEntry({ kind }: Inode, entries: readonly UfsEntry[]): UfsEntry | undefined {
  const alike = entries.filter((entry) => entry.kind === kind);
  return (
    alike.find((entry) => entry.markerSec !== undefined || entry.hasDefaultRights !== true) ??
    alike[0]
  );
}
