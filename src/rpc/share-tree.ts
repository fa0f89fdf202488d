/**
 * Applies the allotments of one worker to what it stores: whose data is evicted next, and how much room
 * a share has. The worker enforces that, and the leader plans loads with it. Pure.
 *
 * Shares nest like Linux's memory cgroups. Each consists of *parts*: its nested shares, and its own files,
 * which have the rest of its minimum. The whole cache is the share `noShare`, which has no limits.
 *
 * Invariant: unless it is forced, eviction takes data only if every part that has it is over its minimum.
 */
import {
  type Allotment,
  type LimitedUse,
  noShare,
  type ShareId,
  type ShareUse,
} from "./protocol/types/cache-shares.ts";

export const noUse: ShareUse = { bytes: 0, pinnedBytes: 0, dirtyBytes: 0, copyBytes: 0 };

export function sumOfUses(a: ShareUse, b: ShareUse): ShareUse {
  return {
    bytes: a.bytes + b.bytes,
    pinnedBytes: a.pinnedBytes + b.pinnedBytes,
    dirtyBytes: a.dirtyBytes + b.dirtyBytes,
    copyBytes: a.copyBytes + b.copyBytes,
  };
}

/** Returns the bytes that reads cannot displace. */
export function heldOf({ pinnedBytes, dirtyBytes }: ShareUse): number {
  return pinnedBytes + dirtyBytes;
}

/** Returns the highest whole number up to `limit` that fits, or 0. All lower ones must fit too. */
export function highestFitting(limit: number, fits: (value: number) => boolean): number {
  let [low, high] = [0, Math.min(Math.ceil(limit), Number.MAX_SAFE_INTEGER)];
  while (low < high) {
    const middle = high - Math.floor((high - low) / 2);
    if (fits(middle)) low = middle;
    else high = middle - 1;
  }
  return low;
}

interface Part {
  readonly id: ShareId;
  readonly minBytes: number;
  readonly max: Allotment["max"];
  readonly parent: Part | undefined;
  /** Empty for a share's own files. */
  readonly parts: Part[];
}

export interface Claim {
  /** Takes only from this share. Default: the whole cache. */
  readonly within?: ShareId;
  /** The share that needs the space. It may replace its own data even below its minimum. */
  readonly claimant?: ShareId;
  /** Disregards the minimums, except for the order. */
  readonly isForced?: boolean;
}

export class ShareTree {
  readonly #ownUse: (id: ShareId) => ShareUse;
  readonly #shares = new Map<ShareId, Part>();
  readonly #ownFiles = new Map<ShareId, Part>();

  /** @param ownUse Returns the present use of a share, without the nested ones */
  constructor(allotments: readonly Allotment[], ownUse: (id: ShareId) => ShareUse) {
    this.#ownUse = ownUse;
    const whole = { id: noShare, minBytes: 0, max: undefined, parent: undefined, parts: [] };
    this.#shares.set(noShare, whole);
    for (const { id, minBytes, max, parent: above } of allotments) {
      const parent = this.#shares.get(above)!;
      const share = { id, minBytes, max, parent, parts: [] };
      parent.parts.push(share);
      this.#shares.set(id, share);
    }
    for (const [id, parent] of this.#shares) {
      const nested = parent.parts.reduce((sum, { minBytes }) => sum + minBytes, 0);
      const minBytes = Math.max(0, parent.minBytes - nested);
      const own = { id, minBytes, max: undefined, parent, parts: [] };
      parent.parts.push(own);
      this.#ownFiles.set(id, own);
    }
  }

  has(id: ShareId): boolean {
    return this.#shares.has(id);
  }

  /** Returns the use of a share and those nested in it. */
  totalOf(id: ShareId): ShareUse {
    return this.#useOf(this.#shares.get(id)!);
  }

  /** Returns a share and those nested in it. */
  membersOf(id: ShareId): ShareId[] {
    const below = (part: Part): ShareId[] =>
      part.parts.length === 0 ? [part.id] : part.parts.flatMap(below);
    return below(this.#shares.get(id)!);
  }

  /** Returns the shares whose maximum applies to a share's data, the nearest first. */
  limitersOf(id: ShareId): ShareId[] {
    return this.#pathOf(id).flatMap((part) => (part.max === undefined ? [] : part.id));
  }

  /** Returns how much more a share with a maximum may have. Negative if it has too much. */
  roomIn(limiter: ShareId, use: LimitedUse): number {
    return this.#shares.get(limiter)!.max![use] - this.totalOf(limiter)[use];
  }

  /** Returns how much more room a load has than `roomIn` says. */
  spareIn(limiter: ShareId): number {
    return this.#shares.get(limiter)!.max!.spareBytes;
  }

  /** Returns whether a minimum covers a share's data, even with `moreBytes`. */
  isWithinMin(id: ShareId, moreBytes = 0): boolean {
    const covers = (part: Part) =>
      part.minBytes > 0 && this.#useOf(part).bytes + moreBytes <= part.minBytes;
    return this.#pathOf(id).some(covers);
  }

  /**
   * Yields the data to evict, each time from the part that would then be furthest over its minimum.
   * `coldestOf` lists the evictable data of a share's own files. The uses must not change meanwhile.
   */
  *victims<T extends { readonly bytes: number }>(
    coldestOf: (id: ShareId) => Iterator<T, undefined>,
    { within = noShare, claimant, isForced = false }: Claim = {},
  ): Generator<T, undefined> {
    const own = claimant === undefined ? [] : this.#pathOf(claimant);
    const lists = new Map<Part, Iterator<T, undefined>>();
    const overBytes = new Map<Part, number>();
    const overOf = (part: Part) =>
      overBytes.getOrInsertComputed(part, () => this.#useOf(part).bytes - part.minBytes);
    const takeFrom = (share: Part): T | undefined => {
      if (share.parts.length === 0)
        return lists.getOrInsertComputed(share, () => coldestOf(share.id)).next().value;
      for (;;) {
        let furthest: Part | undefined;
        for (const part of share.parts) {
          const over = overOf(part);
          const mayGive = over > 0 || (over > -Infinity && (isForced || own.includes(part)));
          if (mayGive && (furthest === undefined || over > overOf(furthest))) furthest = part;
        }
        if (furthest === undefined) return undefined;
        const victim = takeFrom(furthest);
        // A part that has nothing more to give is not asked again.
        overBytes.set(furthest, overOf(furthest) - (victim?.bytes ?? Infinity));
        if (victim !== undefined) return victim;
      }
    };
    const top = this.#shares.get(within)!;
    for (let victim = takeFrom(top); victim !== undefined; victim = takeFrom(top)) yield victim;
  }

  /**
   * Returns how much more a share may pin, of the worker's `roomBytes` for all pins. A pin gets no
   * space that another share uses within its minimum.
   */
  pinRoomOf(id: ShareId, roomBytes: number): number {
    let [left, limit] = [roomBytes, Infinity];
    for (const part of this.#pathOf(id)) {
      if (part.max !== undefined)
        limit = Math.min(limit, part.max.pinnedBytes - heldOf(this.#useOf(part)));
      for (const other of siblingsOf(part)) {
        const use = this.#useOf(other);
        left -= Math.max(0, Math.min(use.bytes, other.minBytes) - heldOf(use));
      }
    }
    return Math.min(left, limit);
  }

  /**
   * Returns how much a load can bring into a share before it evicts its own files. That starts at the
   * share's maximum, or when the cache is full and no other share is further over its minimum.
   * @param options.isFree The load fits in the share's free space, so no part of a maximum applies.
   */
  loadRoomOf(id: ShareId, capacityBytes: number, { isFree = false } = {}): number {
    const path = this.#pathOf(id);
    let spaceBytes = capacityBytes;
    for (const part of path.toReversed()) {
      const others = siblingsOf(part).map((other) => ({ ...other, use: this.#useOf(other) }));
      const keptAt = (over: number) =>
        others.reduce(
          (sum, { minBytes, use }) =>
            sum + Math.max(heldOf(use), Math.min(use.bytes, minBytes + over)),
          0,
        );
      const total = spaceBytes;
      const over = highestFitting(total, (each) => part.minBytes + each + keptAt(each) <= total);
      const maxBytes = isFree ? undefined : part.max?.loadBytes;
      spaceBytes = Math.min(total - keptAt(over), maxBytes ?? Infinity);
    }
    return spaceBytes - heldOf(this.#useOf(path[0]!));
  }

  /** Returns the parts that have a share's own files, the smallest first. */
  #pathOf(id: ShareId): Part[] {
    const path: Part[] = [];
    let part = this.#ownFiles.get(id) ?? this.#ownFiles.get(noShare)!;
    for (; part.parent !== undefined; part = part.parent) path.push(part);
    return path;
  }

  #useOf({ id, parts }: Part): ShareUse {
    if (parts.length === 0) return this.#ownUse(id);
    return parts.map((part) => this.#useOf(part)).reduce(sumOfUses);
  }
}

function siblingsOf(part: Part): Part[] {
  return part.parent!.parts.filter((each) => each !== part);
}
