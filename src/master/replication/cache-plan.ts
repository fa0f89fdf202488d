/**
 * Decides where the stripes of a UFS object are missing, and where they are surplus. A replica
 * counts towards a load, a pin or a minimum only in a *home*, where readers find it: on the first
 * workers in the stripe's rank, or on a last holder. With caches per zone, each zone counts alone.
 *
 * Hashing does not divide data evenly, so one home can be full while other workers have room. Its
 * stripes then *overflow* to another worker, which is recorded as a last holder of the object.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { stripesIn } from "../../blocks/pages.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { Placement, type StripeAt } from "../../rpc/placement.ts";
import { maxJoinedBytes, maxPassthroughBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { PointReader } from "../metastore/types.ts";
import type { ByteRange } from "../state/extents/extents.ts";
import type { Inode } from "../state/core/model.ts";
import { statusForOpen } from "../state/context/immutable.ts";
import { clusterOf, inodeOf, workersOf } from "../state/core/queries.ts";
import type { CachedObject } from "../workers/cache-lookup.ts";
import { sourceOf } from "../state/core/file-states.ts";

/** Limits for one copy task. */
const maxStripes = 16;
const maxBytes = 64 * 1024 * 1024;
/** Stripes examined per event loop iteration. */
const stripesPerTurn = 256;
/** An owner probes only this many last holders (worker/ufs-load/peers.ts). */
const maxProbedHolders = 3;

/** A file's UFS object. */
export interface StoredObject {
  readonly inode: InodeId;
  readonly writeId: WriteId;
  readonly size: number;
  readonly lastHolders: readonly WorkerId[];
}

/** A worker's clean, evictable data of one object: all of it, or the stripes at these offsets. */
export interface CachedReplica {
  readonly worker: WorkerId;
  readonly inode: InodeId;
  readonly writeId: WriteId;
  readonly stripes?: readonly number[];
  /** The worker only marks the data as a second copy, and evicts it when it needs the space. */
  readonly asSecondCopy?: boolean;
}

/** Stripes that the same workers have, and that the same `targets` need. */
export interface MissingPiece {
  readonly stripes: ByteRange[];
  bytes: number;
  readonly holders: readonly WorkerId[];
  readonly targets: readonly WorkerId[];
  /** The workers that will have the whole object, and should keep it in one file. */
  readonly wholeOn: readonly WorkerId[];
}

/** Data that neither its home nor another worker has space for. */
export interface Lack {
  readonly worker: WorkerId;
  readonly bytes: number;
}

export interface Shortfall {
  readonly pieces: readonly MissingPiece[];
  /** The missing replicas that are not among `pieces`, by home. */
  readonly lacks: readonly Lack[];
  /** Some of `pieces` go to another worker because their home is full. */
  readonly overflows: boolean;
  /** There are too few workers for some replicas. */
  readonly isShort: boolean;
  /** The workers to record as the object's last holders before the copies start. */
  readonly newHolders: readonly WorkerId[] | undefined;
}

export interface Demand {
  readonly replicas: number;
  /** The workers that can take replicas. The next in rank stands in for any other. */
  readonly available: ReadonlySet<WorkerId>;
  /** Workers that are assumed to have their stripes still. */
  readonly presumed?: readonly WorkerId[];
  /** These come first in every rank. */
  readonly preferred?: ReadonlySet<WorkerId> | undefined;
  /** Returns whether a worker has space for a stripe, which is then assigned to it. Default: true. */
  readonly admits?: ((worker: WorkerId, bytes: number) => boolean) | undefined;
}

export function storedObjectOf(file: Inode): StoredObject | undefined {
  const [{ id, size }, source] = [file, sourceOf(file)];
  if (size === 0 || source === undefined || source.size === 0) return undefined;
  const { writeId, lastHolders = [] } = source;
  return { inode: id, writeId, size: source.size, lastHolders };
}

/** Returns the argument of `CacheLookup.find` for all of an object. */
export function allOf({ inode, writeId, size }: StoredObject) {
  return { inode, writeId, from: 0, to: size };
}

/** Valid for the workers that existed when it was made. */
export class CachePlan {
  /** Suspect workers keep their rank, so the workers that stand in for them come later in it. */
  readonly suspectCount: number;
  readonly #sharesHost: boolean;
  readonly #draining: readonly WorkerId[];
  readonly #placement: Placement;
  readonly #blockSizeBytes: number;
  readonly #reader: PointReader;
  readonly #immutable = new WeakMap<StoredObject, boolean>();

  constructor(reader: PointReader) {
    this.#reader = reader;
    const workers = workersOf(reader);
    const hosts = workers.flatMap(({ state, host }) => (state === "live" ? host : []));
    this.#sharesHost = hosts.length > 1 && new Set(hosts).size === 1;
    this.#draining = workers.flatMap(({ id, draining }) => (draining === true ? id : []));
    this.suspectCount = workers.filter((each) => each.state === "live" && each.isSuspect).length;
    this.#placement = new Placement(workers);
    this.#blockSizeBytes = clusterOf(reader)!.blockSizeBytes;
  }

  /** Yields an object's stripes, and lets the event loop run now and then. */
  async *stripesOf({ size }: StoredObject): AsyncGenerator<ByteRange, void> {
    let count = 0;
    for (const stripe of stripesIn({ from: 0, to: size }, this.#blockSizeBytes)) {
      yield stripe;
      if (++count % stripesPerTurn === 0) await nextTurn();
    }
  }

  /** Ranks the live members of a zone for the stripe at `offset`. */
  rank(object: StoredObject, offset: number, zone?: string): WorkerId[] {
    return this.#placement.rankLive(this.#stripeAt(object, offset), zone);
  }

  /** Returns whether a worker that has all of an object should keep it in one file. */
  suitsPassthrough(object: StoredObject): boolean {
    const { size } = object;
    return size <= maxJoinedBytes || (size <= maxPassthroughBytes && this.#isImmutable(object));
  }

  #stripeAt(object: StoredObject, offset: number): StripeAt {
    const wholeBytes = offset > 0 && this.#isImmutable(object) ? object.size : undefined;
    return { inode: object.inode, offset, blockSizeBytes: this.#blockSizeBytes, wholeBytes };
  }

  #isImmutable(object: StoredObject): boolean {
    return this.#immutable.getOrInsertComputed(object, () => {
      const file = inodeOf(this.#reader, object.inode);
      return file !== undefined && statusForOpen(this.#reader, file).isImmutable === true;
    });
  }

  /** Returns the homes of `replicas` replicas of the object's first stripes, in all zones. */
  homesOf(object: StoredObject, replicas: number): WorkerId[] {
    const homes = new Set(object.lastHolders.slice(0, replicas));
    const range = {
      from: 0,
      to: Math.min(object.size, maxStripes * this.#blockSizeBytes, maxBytes),
    };
    for (const { from } of stripesIn(range, this.#blockSizeBytes)) {
      for (const zone of this.#placement.zones) {
        for (const worker of this.rank(object, from, zone).slice(0, replicas)) homes.add(worker);
      }
    }
    return [...homes];
  }

  /** Returns whether an object has more stripes than one task copies, and `homesOf` looks at. */
  isLarge({ size }: StoredObject): boolean {
    return size > Math.min(maxStripes * this.#blockSizeBytes, maxBytes);
  }

  async missing(object: StoredObject, cached: CachedObject, demand: Demand): Promise<Shortfall> {
    const { replicas, available, presumed = [], preferred, admits = () => true } = demand;
    const isUsable = (worker: WorkerId) => available.has(worker) || presumed.includes(worker);
    const isWhole = this.#isKeptWhole(object);
    const pieces: MissingPiece[] = [];
    const wholeOn: WorkerId[] = [];
    const open = new Map<string, MissingPiece>();
    const lacks = new Map<WorkerId, Lack>();
    /** The last holders that must stay recorded, because they have data or are about to get some. */
    const named = new Set(
      object.lastHolders.filter((id) => cached.workers.includes(id) || presumed.includes(id)),
    );
    let [isShort, overflows] = [false, false];
    /** The workers that have or get every stripe so far. */
    let withAll: WorkerId[] | undefined;
    for await (const stripe of this.stripesOf(object)) {
      const bytes = stripe.to - stripe.from;
      const holders = cached.holdersOf(stripe);
      // A copy task turns a second copy into a replica without fetching anything.
      const firm = holders.filter((id) => !cached.isSecondCopy(id, stripe));
      const having = [...firm, ...presumed].filter(isUsable);
      const targets: WorkerId[] = [];
      for (const zone of this.#placement.zones) {
        const at = this.#stripeAt(object, stripe.from);
        // The usual case needs no sorting.
        const isOwned = () => having.includes(this.#placement.owner(at, zone)!);
        if (replicas === 1 && preferred === undefined && isOwned()) continue;
        const homes = this.#firstInRank(object, stripe, zone, demand);
        const isHome = (id: WorkerId) => homes.includes(id) || object.lastHolders.includes(id);
        const needed = Math.max(0, replicas - having.filter(isHome).length);
        const free = homes.filter((id) => !having.includes(id));
        isShort ||= free.length < needed;
        const full: WorkerId[] = [];
        let left = Math.min(needed, free.length);
        for (const home of free) {
          if (left === 0) break;
          if (!admits(home, bytes)) full.push(home);
          else {
            targets.push(home);
            if (isWhole) named.add(home);
            left--;
          }
        }
        if (left === 0) continue;
        const others = this.#firstInRank(object, stripe, zone, { ...demand, replicas: Infinity })
          .filter((id) => available.has(id) && !homes.includes(id))
          .filter((id) => !(having.includes(id) && isHome(id)));
        const isKnown = (id: WorkerId) => named.has(id) || object.lastHolders.includes(id);
        for (const home of full.slice(0, left)) {
          const other = firstOf(others, isKnown).find(
            (id) =>
              !targets.includes(id) &&
              (named.has(id) || named.size < maxProbedHolders) &&
              admits(id, bytes),
          );
          if (other !== undefined) {
            targets.push(other);
            named.add(other);
            overflows = true;
          } else lacks.set(home, { worker: home, bytes: (lacks.get(home)?.bytes ?? 0) + bytes });
        }
      }
      const all = [...holders, ...targets];
      withAll = withAll?.filter((id) => all.includes(id)) ?? all;
      if (targets.length === 0) continue;
      const key = `${holders.join()} ${targets.join()}`;
      let piece = open.get(key);
      if (!piece || piece.stripes.length === maxStripes || piece.bytes + bytes > maxBytes) {
        pieces.push((piece = { stripes: [], bytes: 0, holders, targets, wholeOn }));
        open.set(key, piece);
      }
      piece.stripes.push(stripe);
      piece.bytes += bytes;
    }
    if (pieces.length > 0 && this.suitsPassthrough(object)) wholeOn.push(...withAll!);
    const isRecorded = [...named].every((id) => object.lastHolders.includes(id));
    // Last holders without data give up their places, or readers might not ask the new ones.
    const all = [...new Set([...named, ...object.lastHolders])];
    const newHolders = isRecorded
      ? undefined
      : all.slice(0, Math.max(named.size, maxProbedHolders));
    return { pieces, lacks: [...lacks.values()], overflows, isShort, newHolders };
  }

  /**
   * Returns the replicas outside the homes, of the stripes that all homes have. Stand-ins and previous
   * owners have them, and a pin would protect them for ever unless they become second copies.
   */
  async strays(
    object: StoredObject,
    cached: CachedObject,
    demand: Demand,
  ): Promise<CachedReplica[]> {
    if (cached.workers.length <= demand.replicas) return [];
    const needed = new Set<WorkerId>();
    const strays = new Map<WorkerId, number[]>();
    for await (const stripe of this.stripesOf(object)) {
      const firm = cached
        .bytesIn(stripe)
        .flatMap(([worker]) => (cached.isSecondCopy(worker, stripe) ? [] : worker));
      const homes =
        firm.length <= demand.replicas
          ? firm
          : this.#placement.zones.flatMap((zone) =>
              this.#firstInRank(object, stripe, zone, demand),
            );
      const whole = cached.holdersOf(stripe).filter((worker) => firm.includes(worker));
      const isAtHome = homes.length >= demand.replicas && homes.every((id) => whole.includes(id));
      for (const worker of firm) {
        if (!isAtHome || homes.includes(worker) || object.lastHolders.includes(worker))
          needed.add(worker);
        else if (strays.has(worker)) strays.get(worker)!.push(stripe.from);
        else strays.set(worker, [stripe.from]);
      }
    }
    const replicas = replicasOf(object, cached, { unwanted: strays, needed });
    return replicas.map((replica) => ({ ...replica, asSecondCopy: true }));
  }

  /** Returns the homes of a stripe in one zone, apart from the last holders. */
  #firstInRank(object: StoredObject, stripe: ByteRange, zone: string | undefined, demand: Demand) {
    const { replicas, available, presumed = [], preferred } = demand;
    const rank = this.rank(object, this.#isKeptWhole(object) ? 0 : stripe.from, zone).filter(
      (worker) => available.has(worker) || presumed.includes(worker),
    );
    const first = preferred === undefined ? rank : firstOf(rank, (id) => preferred.has(id));
    return first.slice(0, replicas);
  }

  /**
   * FUSE passthrough needs the whole file on a co-located worker. That is worth giving up the
   * placement by stripes only if every worker is on the same host. `Placement` does it for
   * immutable objects of any size.
   */
  #isKeptWhole(object: StoredObject): boolean {
    const [first] = stripesIn({ from: 0, to: object.size }, this.#blockSizeBytes);
    return this.#sharesHost && first!.to < object.size && !this.isLarge(object);
  }

  /** Returns the cached data beyond `keep` replicas of each stripe. Replicas in homes stay. */
  async surplus(
    object: StoredObject,
    cached: CachedObject,
    keep: number,
  ): Promise<CachedReplica[]> {
    const needed = new Set<WorkerId>();
    const extra = new Map<WorkerId, number[]>(cached.workers.map((worker) => [worker, []]));
    if (keep > 0 && extra.size > keep) {
      for await (const stripe of this.stripesOf(object)) {
        const some = cached.bytesIn(stripe).map(([worker]) => worker);
        const kept = some.length > keep ? this.#kept(object, stripe, cached, keep) : some;
        for (const worker of some) {
          if (kept.includes(worker)) needed.add(worker);
          else extra.get(worker)!.push(stripe.from);
        }
      }
    } else if (keep > 0) return [];
    return replicasOf(object, cached, { unwanted: extra, needed });
  }

  #kept(object: StoredObject, stripe: ByteRange, cached: CachedObject, keep: number): WorkerId[] {
    const some = cached.bytesIn(stripe).map(([worker]) => worker);
    const whole = cached.holdersOf(stripe);
    return this.#placement.zones.flatMap((zone) => {
      const rank = this.rank(object, stripe.from, zone);
      // A last holder's file comes first, or it would stay for the sake of any one stripe.
      const files = object.lastHolders.filter((id) => cached.hasFile(id) && rank.includes(id));
      const order = [
        ...new Set([...files, ...rank.slice(0, keep), ...object.lastHolders, ...rank]),
      ];
      const candidates = [...order.filter((id) => rank.includes(id)), ...this.#draining];
      const present = candidates.filter((id) => some.includes(id));
      return firstOf(present, (id) => whole.includes(id)).slice(0, keep);
    });
  }
}

/** Names the stripes at the `unwanted` offsets, or all data of a worker of which none is `needed`. */
function replicasOf(
  { inode, writeId }: StoredObject,
  cached: CachedObject,
  { unwanted, needed }: { unwanted: Map<WorkerId, number[]>; needed: ReadonlySet<WorkerId> },
): CachedReplica[] {
  return [...unwanted].flatMap(([worker, stripes]): CachedReplica[] => {
    if (!needed.has(worker)) return [{ worker, inode, writeId }];
    // An ordinary block file cannot be dropped in part.
    return stripes.length === 0 || cached.hasFile(worker)
      ? []
      : [{ worker, inode, writeId, stripes }];
  });
}

/** Moves the matching workers to the front, and keeps the order otherwise. */
function firstOf(workers: readonly WorkerId[], matches: (id: WorkerId) => boolean): WorkerId[] {
  return [...workers.filter(matches), ...workers.filter((id) => !matches(id))];
}
