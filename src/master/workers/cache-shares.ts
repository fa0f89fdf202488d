/**
 * The leader's view of the shares of the cache. It combines their policies with the workers' latest
 * reports into a table for each worker, and keeps nothing that the next leader needs.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import {
  type Allotment,
  noShare,
  type ShareId,
  type ShareInfo,
  type ShareReport,
  type ShareRoot,
  type ShareTable,
} from "../../rpc/protocol/types/cache-shares.ts";
import { noUse, ShareTree, sumOfUses } from "../../rpc/share-tree.ts";
import type { PointReader } from "../metastore/types.ts";
import type { StateEvent } from "../state/context/context.ts";
import { ownPolicy, shareOf, sharesIn } from "../state/core/path-policies.ts";
import { inodeOf, mountsOf, pathOf, primaryLinkOf, workersOf } from "../state/core/queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import type { WorkerRegistry } from "./registry.ts";
import { allot, reservationsOf, type Share } from "./share-allotment.ts";

/** Minimums get this part of the capacity at most, as pins do. The rest takes all other data. */
const maxReserved = 0.9;
/** A busy worker sends many heartbeats a second. */
const reuseMs = 500;
/** Workers evict cached data above this fraction of their capacity (worker/storage/capacity.ts). */
export const evictionWatermark = 0.95;

const outdating: ReadonlySet<StateEvent["kind"]> = new Set([
  "policyChanged",
  "mounted",
  "workerRegistered",
  "workerLost",
] as const);

export interface CacheSharesOptions {
  readonly reader: PointReader;
  readonly registry: Pick<WorkerRegistry, "capacityBytes" | "shareReports" | "pinRoomBytes">;
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly hasQueuedMoves: (mount: MountId) => boolean;
}

interface WorkerShares {
  readonly capacityBytes: number;
  readonly reports: ReadonlyMap<ShareId, ShareReport>;
  readonly allotments: Allotment[];
  /** A load asks for each of its files. */
  readonly loadRooms: Map<`${ShareId} ${boolean}`, number>;
  tree?: ShareTree;
  isSent?: boolean;
}

interface Snapshot extends Omit<ShareTable, "allotments"> {
  readonly untilMs: number;
  readonly shares: readonly Share[];
  readonly reserved: ReadonlyMap<ShareId, number>;
  /** What each share can add below its maximum and those around it. */
  readonly free: ReadonlyMap<ShareId, number>;
  readonly workers: ReadonlyMap<WorkerId, WorkerShares>;
}

export class CacheShares {
  readonly #options: CacheSharesOptions;
  #snapshot: Snapshot | undefined;

  constructor(options: CacheSharesOptions) {
    this.#options = options;
  }

  /** Handles an applied log entry, so that the next table has a new share or worker. */
  applied(events: readonly StateEvent[]): void {
    if (events.some(({ kind }) => outdating.has(kind))) this.#snapshot = undefined;
  }

  of(inode: InodeId): ShareId {
    return shareOf(this.#options.reader, inode);
  }

  /** Returns a live worker's table, unless it was returned a moment ago and `isDue` is not set. */
  tableFor(worker: WorkerId, { isDue = false } = {}): ShareTable | undefined {
    const { workers, roots, renaming } = this.#current();
    const own = workers.get(worker);
    if (own === undefined || (own.isSent === true && !isDue)) return undefined;
    own.isSent = true;
    return { allotments: own.allotments, roots, renaming };
  }

  /** Returns how much more of a share's pinned data a worker would load. Infinite without shares. */
  pinRoomOn(worker: WorkerId, share: ShareId): number {
    const own = this.#current().workers.get(worker);
    if (own === undefined || own.allotments.length === 0) return Infinity;
    return treeOf(own).pinRoomOf(share, this.#options.registry.pinRoomBytes(worker) ?? Infinity);
  }

  /** See `ShareTree.loadRoomOf`. Infinite without shares. */
  loadRoomOn(worker: WorkerId, share: ShareId, { isFree = false } = {}): number {
    const own = this.#current().workers.get(worker);
    if (own === undefined || own.allotments.length === 0) return Infinity;
    return own.loadRooms.getOrInsertComputed(`${share} ${isFree}`, () =>
      treeOf(own).loadRoomOf(share, evictionWatermark * own.capacityBytes, { isFree }),
    );
  }

  /** Returns how much a share can add, on any workers, before it must replace its own data. */
  freeBytesIn(share: ShareId): number {
    return this.#current().free.get(share) ?? Infinity;
  }

  /** Describes the shares, each before those nested in it. */
  list(): ShareInfo[] {
    const { shares, reserved, workers } = this.#current();
    const totals = [...workers.values()].map(({ reports }) => totalsOf(shares, reports));
    return shares.map(({ id, minBytes, maxBytes }) => {
      const all = totals.flatMap((each) => each.get(id) ?? []);
      const { bytes, copyBytes, ...held } = all.reduce(sumOfUses, noUse);
      return {
        id,
        path: pathOf(this.#options.reader, id as InodeId),
        limits: { minBytes, maxBytes },
        reservedBytes: reserved.get(id)!,
        isOvercommitted: reserved.get(id)! < (minBytes ?? 0),
        usedBytes: bytes + copyBytes,
        ...held,
        evictedBytes: all.reduce((sum, each) => sum + each.evictedBytes, 0),
      };
    });
  }

  #current(): Snapshot {
    const { reader, registry, clock, hasQueuedMoves } = this.#options;
    if (clock.monotonicMs() < (this.#snapshot?.untilMs ?? -Infinity)) return this.#snapshot!;
    const shares = nestedShares(reader);
    const live = workersOf(reader).filter(({ state }) => state === "live");
    const all = live.map(({ id, tiers }): WorkerShares => {
      const quotaBytes = tiers.reduce((sum, tier) => sum + tier.quotaBytes, 0);
      return {
        capacityBytes: Math.max(1, registry.capacityBytes(id) ?? quotaBytes),
        reports: new Map(registry.shareReports(id).map((report) => [report.id, report])),
        allotments: [],
        loadRooms: new Map(),
      };
    });
    const capacityBytes = all.reduce((sum, each) => sum + each.capacityBytes, 0);
    // Nothing displaces the pins outside shares, so their space cannot be promised.
    const reserved = reservationsOf(
      shares,
      all.reduce(
        (left, { reports }) => left - (reports.get(noShare)?.pinnedBytes ?? 0),
        maxReserved * capacityBytes,
      ),
    );
    const totals = all.map(({ reports }) => totalsOf(shares, reports));
    const free = new Map<ShareId, number>();
    for (const share of shares) {
      const holdings = all.map((each, i) => ({
        fraction: each.capacityBytes / capacityBytes,
        use: totals[i]!.get(share.id) ?? noUse,
      }));
      const left = holdings.reduce((sum, { use }) => sum - use.bytes, share.maxBytes ?? Infinity);
      free.set(share.id, Math.max(0, Math.min(left, free.get(share.parent) ?? Infinity)));
      for (const [i, allotment] of allot(share, reserved.get(share.id)!, holdings).entries())
        all[i]!.allotments.push(allotment);
    }
    const roots = rootsOf(reader, shares);
    return (this.#snapshot = {
      untilMs: clock.monotonicMs() + reuseMs,
      shares,
      reserved,
      free,
      workers: new Map(live.map(({ id }, i) => [id, all[i]!])),
      roots,
      renaming: [...new Set(roots.map(({ mountId }) => mountId))].filter(hasQueuedMoves),
    });
  }
}

function treeOf(own: WorkerShares): ShareTree {
  return (own.tree ??= new ShareTree(own.allotments, (id) => own.reports.get(id) ?? noUse));
}

/** Returns the shares, each before those nested in it. */
function nestedShares(reader: PointReader): Share[] {
  const all = sharesIn(reader).map((id) => {
    const { minBytes, maxBytes } = ownPolicy(reader, inodeOf(reader, id)!)!.cacheShare!;
    const above = primaryLinkOf(reader, id)?.parent;
    const parent = above === undefined ? noShare : shareOf(reader, above);
    // A share in the trash keeps its maximum, which bounds the pins that went there with it.
    const isDeleted = pathOf(reader, id) === undefined;
    return { id, parent, minBytes: isDeleted ? undefined : minBytes, maxBytes };
  });
  const children = Map.groupBy(all, ({ parent }) => parent);
  const below = (id: ShareId): Share[] =>
    (children.get(id) ?? []).flatMap((share) => [share, ...below(share.id)]);
  return below(noShare);
}

/** Returns where the shares are in the UFS. A mount below a share belongs to it as a whole. */
function rootsOf(reader: PointReader, shares: readonly Share[]): ShareRoot[] {
  if (shares.length === 0) return [];
  const ofMounts = mountsOf(reader).flatMap(({ id: mountId, root }) => {
    const share = shareOf(reader, root);
    return share === noShare ? [] : { mountId, path: "", share };
  });
  const ofDirectories = shares.flatMap(({ id: share }) => {
    const directory = inodeOf(reader, share as InodeId)!;
    const path = ufsPathOf(reader, directory);
    return path === undefined || path === "" ? [] : { mountId: directory.mountId, path, share };
  });
  return [...ofMounts, ...ofDirectories];
}

/** Adds a worker's reports on nested shares to those of the shares around them. */
function totalsOf(shares: readonly Share[], reports: ReadonlyMap<ShareId, ShareReport>) {
  const totals = new Map(reports);
  for (const { id, parent } of shares.toReversed()) {
    const [nested, outer] = [totals.get(id), totals.get(parent)];
    if (nested === undefined) continue;
    const evictedBytes = nested.evictedBytes + (outer?.evictedBytes ?? 0);
    totals.set(parent, { id: parent, ...sumOfUses(nested, outer ?? noUse), evictedBytes });
  }
  return totals;
}
