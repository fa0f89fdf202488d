/**
 * Selects whole block files to evict from a tier, coldest first.
 *
 * Invariants
 * 1. A block file that is dirty, leased, being written or being loaded is never evicted.
 * 2. Pinned block files are evicted last, and only to make space for dirty data.
 */
export interface Candidate {
  /** Bytes that eviction would free. */
  readonly bytes: number;
  /** The replica is dirty and may be the only one. */
  readonly dirty: boolean;
  /** Number of leases held by co-located clients that access the block file directly. */
  readonly leases: number;
  /** Number of active writers and loads. */
  readonly writers: number;
}

/** Identifies pinned block files. `giveWay` allows evicting them as a last resort. */
export interface Pins<T> {
  isPinned(candidate: T): boolean;
  readonly giveWay: boolean;
}

export function isEvictable(candidate: Candidate): boolean {
  return !candidate.dirty && isMovable(candidate);
}

/**
 * Returns whether a block file can leave its tier now, that is, it has no leases and no writers.
 */
export function isMovable({ leases, writers }: Candidate): boolean {
  return leases === 0 && writers === 0;
}

/** Returns the block files to evict to free `neededBytes`, or undefined if that is impossible. */
export function chooseVictims<T extends Candidate>(
  coldestFirst: Iterable<T>,
  neededBytes: number,
  pins: Pins<T> = { isPinned: () => false, giveWay: false },
): T[] | undefined {
  const victims: T[] = [];
  const pinned: T[] = [];
  let freed = 0;
  if (neededBytes <= 0) return victims;
  for (const candidate of coldestFirst) {
    if (!isEvictable(candidate)) continue;
    if (pins.isPinned(candidate)) {
      pinned.push(candidate);
      continue;
    }
    victims.push(candidate);
    freed += candidate.bytes;
    if (freed >= neededBytes) return victims;
  }
  if (!pins.giveWay) return undefined;
  for (const candidate of pinned) {
    victims.push(candidate);
    freed += candidate.bytes;
    if (freed >= neededBytes) return victims;
  }
  return undefined;
}

/** Tier usage at which background eviction starts and stops. */
export interface Watermarks {
  readonly highBytes: number;
  readonly lowBytes: number;
}

/**
 * Selects block files to demote from a tier above its high watermark. Skips any whose removal would
 * take the tier below the low watermark, so that one very large file can stay cached.
 */
export function* chooseDemotions<T extends Candidate>(
  coldestFirst: Iterable<T>,
  usedBytes: number,
  { highBytes, lowBytes }: Watermarks,
  canLeave: (candidate: T) => boolean,
): Generator<T, undefined> {
  let left = usedBytes;
  if (left <= highBytes) return;
  for (const candidate of coldestFirst) {
    if (!isMovable(candidate) || !canLeave(candidate)) continue;
    const without = left - candidate.bytes;
    if (without < lowBytes) {
      if (left <= highBytes) break;
      continue;
    }
    yield candidate;
    left = without;
  }
}
