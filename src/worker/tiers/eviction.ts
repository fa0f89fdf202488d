/**
 * Which block files go when a tier needs room: whole ones only, the coldest first.
 *
 * Invariants
 * 1. A block file that is kept, leased, being written or being loaded is never dropped.
 * 2. One that is pinned is dropped only for bytes that nobody else has, and after all others.
 */
export interface Candidate {
  /** What dropping it frees. */
  readonly bytes: number;
  /** The duty of this worker: maybe the only copy. */
  readonly kept: boolean;
  /** Leases of clients that read its file. */
  readonly leases: number;
  /** Writers and loads that add to it. */
  readonly writers: number;
}

/** Which block files are to stay as long as there is another way, and whether they give way now. */
export interface Pins<T> {
  isPinned(candidate: T): boolean;
  readonly giveWay: boolean;
}

export function isEvictable(candidate: Candidate): boolean {
  return !candidate.kept && isMovable(candidate);
}

/** Whether room comes of it when the block file lies elsewhere: a file that is leased stays for its readers. */
export function isMovable({ leases, writers }: Candidate): boolean {
  return leases === 0 && writers === 0;
}

/**
 * The block files to drop so that `neededBytes` become free, from `coldestFirst`; `undefined` when that is not to be had,
 * nothing is to be dropped then.
 */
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

/** How full a tier may get before room is made ahead of need, and how full it is left then, in bytes. */
export interface Watermarks {
  readonly highBytes: number;
  readonly lowBytes: number;
}

/**
 * The block files that leave a tier which is above its high watermark, from `coldestFirst`, until it is at the low one. None
 * goes by which the tier would fall below that: one that fills a tier nearly alone is not to be there in vain.
 */
export function chooseLeavers<T extends Candidate>(
  coldestFirst: Iterable<T>,
  usedBytes: number,
  { highBytes, lowBytes }: Watermarks,
  canLeave: (candidate: T) => boolean,
): T[] {
  const leavers: T[] = [];
  let left = usedBytes;
  if (left <= highBytes) return leavers;
  for (const candidate of coldestFirst) {
    if (!isMovable(candidate) || !canLeave(candidate)) continue;
    const without = left - candidate.bytes;
    if (without < lowBytes) {
      if (left <= highBytes) break;
      continue;
    }
    leavers.push(candidate);
    left = without;
  }
  return leavers;
}
