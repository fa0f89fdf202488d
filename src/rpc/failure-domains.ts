/** The rule by which clients and masters spread the replicas of dirty data. Pure. */

/** Where a worker runs. */
export interface FailureDomains {
  readonly host: string;
  readonly zone?: string | undefined;
}

export interface SpreadOptions<T> {
  /** The workers that already have a replica. */
  readonly holders?: readonly FailureDomains[];
  /** A preference that is weaker than zones and stronger than hosts. The lowest value wins. */
  readonly rank?: (worker: T) => number;
}

/**
 * Picks up to `count` of the candidates, one at a time. Each is from the zone with the fewest
 * replicas so far, and within it from the host with the fewest. Ties go to the earlier candidate.
 */
export function spread<T extends FailureDomains>(
  candidates: readonly T[],
  count: number,
  { holders = [], rank = () => 0 }: SpreadOptions<T> = {},
): T[] {
  const taken = [...holders];
  const left = [...candidates];
  const chosen: T[] = [];
  const inZone = (worker: T) => taken.filter((each) => shareZone(each, worker)).length;
  const onHost = (worker: T) => taken.filter(({ host }) => host === worker.host).length;
  const compare = (a: T, b: T) =>
    inZone(a) - inZone(b) || rank(a) - rank(b) || onHost(a) - onHost(b);
  while (chosen.length < count && left.length > 0) {
    const best = left.reduce((a, b) => (compare(b, a) < 0 ? b : a));
    left.splice(left.indexOf(best), 1);
    taken.push(best);
    chosen.push(best);
  }
  return chosen;
}

/** Whether two workers are known to be in one zone. One without a zone is in its host's zone. */
export function shareZone(one: FailureDomains, other: FailureDomains): boolean {
  if (one.zone === other.zone) return one.zone !== undefined;
  return (one.zone === undefined || other.zone === undefined) && one.host === other.host;
}
