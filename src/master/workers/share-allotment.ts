/**
 * Divides the limits of shares between the workers. Pure.
 *
 * A fixed part for each worker would not do: written files stay on their writer's host, and a few
 * large ones hash unevenly. So a worker may use what the others leave. Once a limit is exceeded, the
 * workers that have the most for their capacity give way (max-min fairness), which also makes room on
 * a worker that has just joined.
 */
import { stripeBytes } from "../../blocks/pages.ts";
import {
  type Allotment,
  type CacheShare,
  limitedUses,
  noShare,
  type ShareId,
  type ShareUse,
} from "../../rpc/protocol/types/cache-shares.ts";
import { heldOf, highestFitting } from "../../rpc/share-tree.ts";

export interface Share extends CacheShare {
  readonly id: ShareId;
  readonly parent: ShareId;
}

/** A worker's use of one share, with the nested ones. */
export interface Holding {
  /** The worker's part of the cluster's capacity. These add up to 1. */
  readonly fraction: number;
  readonly use: ShareUse;
}

/**
 * Until their next heartbeats, all workers may take the same free part of a maximum. They share the
 * last sixteenth instead, or a full share would be exceeded and trimmed over and over.
 */
const sharedEnd = 1 / 16;

/**
 * Returns each share's minimum in effect, which covers those of its nested shares. Minimums that do not
 * fit in `capacityBytes`, or in the maximum around them, are reduced in proportion.
 */
export function reservationsOf(shares: readonly Share[], capacityBytes: number) {
  const children = Map.groupBy(shares, ({ parent }) => parent);
  const wanted = new Map<ShareId, number>();
  const wantedBelow = (id: ShareId) => sumOf(children.get(id) ?? [], wantedBy);
  const wantedBy = ({ id, minBytes = 0, maxBytes = Infinity }: Share): number =>
    wanted.getOrInsertComputed(id, () => Math.min(maxBytes, Math.max(minBytes, wantedBelow(id))));
  const reserved = new Map<ShareId, number>();
  const divide = (id: ShareId, bytes: number) => {
    const scale = Math.min(1, bytes / Math.max(1, wantedBelow(id)));
    for (const child of children.get(id) ?? []) {
      reserved.set(child.id, Math.floor(wantedBy(child) * scale));
      divide(child.id, reserved.get(child.id)!);
    }
  };
  divide(noShare, Math.max(0, capacityBytes));
  return reserved;
}

/** Returns an allotment for each of the holdings. */
export function allot(
  { id, parent, maxBytes }: Share,
  reservedBytes: number,
  holdings: readonly Holding[],
): Allotment[] {
  const mins = divide(reservedBytes, holdings, {
    usedOf: ({ bytes }) => bytes,
    gainOf: (free) => free,
  });
  const maxes = maxBytes === undefined ? [] : maximumsOf(maxBytes, holdings);
  return mins.parts.map((minBytes, i) => {
    const max = maxes[i];
    return { id, parent, minBytes: Math.min(minBytes, max?.bytes ?? Infinity), max };
  });
}

function maximumsOf(maxBytes: number, holdings: readonly Holding[]): Allotment["max"][] {
  // A stripe must fit somewhere, however many workers share the rest.
  const evenGain = (free: number, fraction: number) =>
    Math.max(free * fraction, Math.min(free, stripeBytes));
  const gainOf = (free: number, fraction: number) =>
    Math.max(evenGain(free, fraction), free - sharedEnd * maxBytes);
  const leftBytes = Math.max(0, maxBytes - sumOf(holdings, ({ use }) => use.bytes));
  const limits = {
    bytes: divide(maxBytes, holdings, { usedOf: ({ bytes }) => bytes, keptOf: heldOf, gainOf }),
    copyBytes: divide(leftBytes, holdings, { usedOf: ({ copyBytes }) => copyBytes, gainOf }),
    // The leader loads evicted pins again wherever there is room. If all workers took the same room,
    // they would exceed the maximum, evict, and load again for ever. So they get even parts, and the
    // one stripe by which each can still overshoot may stay.
    pinnedBytes: divide(maxBytes, holdings, {
      usedOf: ({ pinnedBytes }) => pinnedBytes,
      gainOf: evenGain,
      isStrict: true,
      toleranceBytes: (holdings.length - 1) * Math.min(stripeBytes, maxBytes),
    }),
  };
  const exceeded = limitedUses.filter((use) => limits[use].isExceeded);
  return holdings.map(({ fraction, use }, i) => ({
    bytes: limits.bytes.parts[i]!,
    pinnedBytes: limits.pinnedBytes.parts[i]!,
    copyBytes: limits.copyBytes.parts[i]!,
    exceeded,
    loadBytes: Math.floor(maxBytes * fraction),
    spareBytes: leftBytes === 0 ? 0 : Math.max(0, use.bytes + leftBytes - limits.bytes.parts[i]!),
  }));
}

interface Division {
  readonly usedOf: (use: ShareUse) => number;
  /** The part of the use that a worker cannot give up. */
  readonly keptOf?: (use: ShareUse) => number;
  /** How much of the `free` bytes below the limit one worker may add. */
  readonly gainOf: (free: number, fraction: number) => number;
  /** A worker gets no more than that, even if it has less than its even part. */
  readonly isStrict?: boolean;
  readonly toleranceBytes?: number;
}

function divide(limitBytes: number, holdings: readonly Holding[], division: Division) {
  const { usedOf, keptOf = () => 0, gainOf, isStrict = false, toleranceBytes = 0 } = division;
  const all = holdings.map(({ fraction, use }) => ({
    fraction,
    used: usedOf(use),
    kept: keptOf(use),
  }));
  const free = limitBytes - sumOf(all, ({ used }) => used);
  if (free + toleranceBytes >= 0) {
    const movable = isStrict ? 0 : limitBytes - sumOf(all, ({ kept }) => kept);
    const parts = all.map(({ fraction, used, kept }) =>
      Math.floor(Math.max(kept + movable * fraction, used + gainOf(Math.max(0, free), fraction))),
    );
    return { parts, isExceeded: false };
  }
  const partAt = (level: number, { fraction, kept }: (typeof all)[number]) =>
    Math.max(kept, Math.floor(level * fraction));
  const users = all.filter(({ used }) => used > 0);
  const level = highestFitting(
    Math.max(...users.map(({ used, fraction }) => used / fraction)),
    (each) => sumOf(users, (user) => Math.min(user.used, partAt(each, user))) <= limitBytes,
  );
  const parts = all.map((each) => partAt(level, each));
  // Only the workers that evict get their part. A pin that the others loaded would be evicted again.
  return {
    parts: isStrict ? parts.map((part, i) => Math.min(part, all[i]!.used)) : parts,
    isExceeded: true,
  };
}

function sumOf<T>(items: readonly T[], valueOf: (item: T) => number): number {
  return items.reduce((sum, item) => sum + valueOf(item), 0);
}
