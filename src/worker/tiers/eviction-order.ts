/**
 * What a use is worth when it is decided which block files go first, as a number that grows with each use: its *warmth*.
 *
 * LRU: the last use counts. LRFU (Lee et al., "LRFU: a spectrum of policies that subsumes the least recently used and least
 * frequently used policies", 2001): every use counts, and half as much after each half-life. All weights fall alike, so that
 * the order changes with uses alone; warmth is the logarithm of the weight that a block file had at time 0, which needs no
 * updating.
 */

/** How block files are ordered; a `halfLifeMs` of 0 is LRU. */
export interface EvictionOrder {
  readonly halfLifeMs: number;
}

/** Uses of a block file that follow one another within this time are one: a file is read in many pieces. */
export const oneUseMs = 1000;
/** For LRU: so long a rest makes a block file colder by 1. */
const lruUnitMs = 60_000;

/** The warmth of something that is used at `nowMs`, from its warmth before that if it was used before. */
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
 * Whether one is so much warmer than the other that they should change places: by LRFU its uses weigh at least twice as
 * much. With less of a difference they would do so again and again.
 */
export function isClearlyWarmer(evictionScore: number, than: number): boolean {
  return evictionScore >= than + 1;
}
