/**
 * Computes eviction scores. Each access raises the score, and the lowest is evicted first.
 *
 * LRU uses only the last access. LRFU (Lee et al., "LRFU: a spectrum of policies that subsumes the
 * least recently used and least frequently used policies", 2001) sums all accesses with exponential
 * decay. The score is log2 of that sum scaled to time 0, so it changes only on access.
 */

/**
 * The eviction policy: LRFU, where an access loses half its weight every `halfLifeMs`, or plain LRU
 * if that is 0.
 */
export interface EvictionOrder {
  readonly halfLifeMs: number;
}

/** Reads within this interval count as one access, since a file is read in many chunks. */
export const oneUseMs = 1000;
/** Under LRU, the time that corresponds to a score difference of 1. */
const lruUnitMs = 60_000;

/** Returns the score after an access at `nowMs`, given the previous score if any. */
export function evictionScoreOfUse(
  { halfLifeMs }: EvictionOrder,
  nowMs: number,
  before = -Infinity,
): number {
  if (halfLifeMs === 0) return nowMs / lruUnitMs;
  const now = nowMs / halfLifeMs;
  return now + Math.log2(1 + 2 ** (before - now));
}

/**
 * Returns whether a block file with `evictionScore` may displace a block file with the score `than`
 * from a faster tier. Its score must be higher by at least 1, so that the two do not keep swapping.
 */
export function isClearlyWarmer(evictionScore: number, than: number): boolean {
  return evictionScore >= than + 1;
}
