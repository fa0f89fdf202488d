/**
 * Decides which worker caches each stripe of the data that is in a UFS, by weighted rendezvous
 * hashing. Clients, workers and masters compute it from the worker list, so nobody stores it.
 *
 * Invariants
 * 1. The order of two workers for a stripe depends only on their uuids and capacities. A worker that
 *    joins or leaves therefore moves only the stripes that it gains or loses.
 * 2. A worker that is down stays a member for `master.workerTimeoutMs`, so a restart moves nothing.
 * 3. FUSE passthrough needs an object in one file. The workers of one host therefore keep, for all
 *    stripes of an immutable object, the order that they have for its first. Hosts get the same
 *    stripes as otherwise, and invariant 1 holds between them. A worker that fills up that way
 *    passes data on to the others (worker/ufs-load/overflow.ts).
 */
import { stripeBytes } from "../blocks/pages.ts";
import { crc32 } from "../lib/codec/crc32.ts";
import type { InodeId, WorkerId } from "../lib/ids.ts";
import type { WorkerInfo } from "./protocol/types/workers.ts";

export interface PlacedWorker
  extends Pick<WorkerInfo, "id" | "uuid" | "state" | "draining" | "mayReturn" | "cacheZone"> {
  readonly host?: string;
  readonly tiers: readonly { readonly quotaBytes: number }[];
}

/** The stripe that contains byte `offset` of one of the inode's block files. */
export interface StripeAt {
  readonly inode: InodeId;
  readonly offset: number;
  readonly blockSizeBytes: number;
  /** The size of the object, if it is immutable. */
  readonly wholeBytes?: number | undefined;
}

interface Entry {
  readonly id: WorkerId;
  readonly seed: number;
  readonly weight: number;
  readonly isLive: boolean;
  readonly zone: string | undefined;
  readonly host: string | undefined;
  /** Larger objects are spread over the workers of a host, so that they fit. */
  readonly maxWholeBytes: number;
}

/** Consecutive stripes whose hashes are stratified; see `scorer`. */
const strata = 256;

export class Placement {
  /** Equal for two placements that have the same owners. */
  readonly signature: string;
  readonly #members: readonly Entry[];
  readonly #live: readonly Entry[];
  readonly #liveIds: ReadonlySet<WorkerId>;
  readonly #zones = new Map<string, Entry[]>();

  constructor(workers: readonly PlacedWorker[]) {
    const known = workers
      .filter(({ state, mayReturn }) => state === "live" || (state === "lost" && mayReturn))
      .sort((a, b) => a.id - b.id);
    this.#members = known.filter(({ draining }) => draining !== true).map(entryOf);
    this.#live = known.filter(({ state }) => state === "live").map(entryOf);
    this.#liveIds = new Set(this.#live.map(({ id }) => id));
    for (const member of this.#members) {
      const { zone } = member;
      if (zone !== undefined) this.#zones.set(zone, [...(this.#zones.get(zone) ?? []), member]);
    }
    this.signature = this.#members.map(({ id, weight, zone }) => [id, weight, zone]).join();
  }

  /** The zones that have owners of their own. Undefined stands for the whole cluster. */
  get zones(): readonly (string | undefined)[] {
    return this.#zones.size === 0 ? [undefined] : [...this.#zones.keys()];
  }

  /** Whether any zone has owners of its own. */
  get hasZones(): boolean {
    return this.#zones.size > 0;
  }

  /** Whether no worker is live. */
  get isEmpty(): boolean {
    return this.#live.length === 0;
  }

  /**
   * Returns the members, best first, including those that are down. The first is the owner. If
   * `zone` is the `cacheZone` of any members, only those are ranked.
   */
  rank(stripe: StripeAt, zone?: string): WorkerId[] {
    return sorted(this.#membersOf(zone), stripe).map(({ id }) => id);
  }

  /** Like `rank`, but without the members that are lost. */
  rankLive(stripe: StripeAt, zone?: string): WorkerId[] {
    return sorted(this.#membersOf(zone), stripe).flatMap(({ id, isLive }) => (isLive ? id : []));
  }

  /** Ranks the live workers, including those that drain. With `zone`, only those that cache for it. */
  rankAll(stripe: StripeAt, zone?: string): WorkerId[] {
    const live = zone === undefined ? this.#live : this.#live.filter((each) => each.zone === zone);
    return sorted(live, stripe).map(({ id }) => id);
  }

  /** Returns the first of `rank`, without sorting. */
  owner(stripe: StripeAt, zone?: string): WorkerId | undefined {
    const scoreOf = scorer(stripe);
    const members = this.#membersOf(zone);
    let [owner, best]: [Entry | undefined, number] = [undefined, Infinity];
    for (const member of members) {
      const score = scoreOf(member);
      if (score < best) [owner, best] = [member, score];
    }
    const group = owner && groupOf(owner, members, stripe);
    return (group?.[0] ?? owner)?.id;
  }

  /** Returns the worker that owns every stripe of an object whatever their hashes, if there is one. */
  soleOwner(object: Omit<StripeAt, "offset">, zone?: string): WorkerId | undefined {
    const members = this.#membersOf(zone);
    if (members.length <= 1) return members[0]?.id;
    const group = groupOf(members[0]!, members, object);
    return group?.length === members.length ? group[0]!.id : undefined;
  }

  /** Returns whether a worker is in the list, and not lost. */
  isLive(id: WorkerId): boolean {
    return this.#liveIds.has(id);
  }

  #membersOf(zone: string | undefined): readonly Entry[] {
    return (zone === undefined ? undefined : this.#zones.get(zone)) ?? this.#members;
  }
}

function entryOf({ id, uuid, state, tiers, cacheZone, host }: PlacedWorker): Entry {
  const weight = tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 1);
  const maxWholeBytes = Math.max(0, ...tiers.map(({ quotaBytes }) => quotaBytes)) / 2;
  const seed = crc32(Buffer.from(uuid));
  return { id, seed, weight, isLive: state === "live", zone: cacheZone, host, maxWholeBytes };
}

/** Returns the workers on the host of `entry` in their order for an object, if invariant 3 applies. */
function groupOf({ host }: Entry, entries: readonly Entry[], object: Omit<StripeAt, "offset">) {
  const { inode, blockSizeBytes, wholeBytes } = object;
  if (wholeBytes === undefined || host === undefined) return undefined;
  const group = entries.filter((each) => each.host === host);
  if (group.length < 2 || group.some((each) => wholeBytes > each.maxWholeBytes)) return undefined;
  return byScore(group, { inode, offset: 0, blockSizeBytes });
}

function sorted(entries: readonly Entry[], stripe: StripeAt): Entry[] {
  const ranked = byScore(entries, stripe);
  if (stripe.wholeBytes === undefined) return ranked;
  const hosts = Map.groupBy(entries, ({ host }) => host);
  const groups = new Map(
    hosts.entries().map(([host, all]) => [host, groupOf(all[0]!, all, stripe)]),
  );
  return ranked.map((entry) => groups.get(entry.host)?.shift() ?? entry);
}

function byScore(entries: readonly Entry[], stripe: StripeAt): Entry[] {
  const scoreOf = scorer(stripe);
  return entries
    .map((entry) => ({ entry, score: scoreOf(entry) }))
    .sort((a, b) => a.score - b.score)
    .map(({ entry }) => entry);
}

/**
 * Returns the function that scores workers for a stripe; the lowest wins. A worker's hashes for
 * consecutive stripes fall into different strata of (0, 1), as in Latin hypercube sampling. That
 * halves the variance of its share of one object, compared with independent hashes.
 */
function scorer({ inode, offset, blockSizeBytes }: StripeAt): (entry: Entry) => number {
  const index =
    Math.floor(offset / blockSizeBytes) * Math.ceil(blockSizeBytes / stripeBytes) +
    Math.floor((offset % blockSizeBytes) / stripeBytes);
  const group = mix(mix(mix(inode / 2 ** 32) ^ inode) + Math.floor(index / strata));
  const position = index % strata;
  return ({ seed, weight }) => {
    const key = mix(mix(seed) ^ group);
    const uniform = (permuted(position, key) + (mix(key + position + 1) + 0.5) / 2 ** 32) / strata;
    return -Math.log(uniform) / weight;
  };
}

/** Permutes the values of a byte, with a Feistel network. */
function permuted(byte: number, key: number): number {
  let [left, right] = [byte >>> 4, byte & 15];
  for (let round = 1; round <= 4; round++) {
    const next = left ^ (mix(key ^ (round << 28) ^ (right << 20)) & 15);
    left = right;
    right = next;
  }
  return (left << 4) | right;
}

/** The 32-bit finalizer of MurmurHash3. */
function mix(value: number): number {
  let mixed = Math.imul(value ^ (value >>> 16), 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
  return (mixed ^ (mixed >>> 16)) >>> 0;
}
