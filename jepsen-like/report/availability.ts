/** Measures write unavailability for each fault. */
import type { InflictedFault } from "../nemesis.ts";
import { quantile, type Run, type ShownOperation } from "./shown.ts";

/** Outage statistics for one fault kind, in milliseconds. */
export interface Unavailability {
  readonly kind: string;
  readonly faults: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly longestMs: number;
}

/**
 * Finds the longest gap between acknowledged writes that overlaps each fault, grouped by kind in
 * alphabetical order. The gap after the last write ends when the clients stop waiting.
 */
export function unavailabilityOf<Of extends ShownOperation>({
  history,
  faults,
  isWrite,
}: Pick<Run<Of>, "history" | "faults" | "isWrite">): Unavailability[] {
  const returns = acknowledgedNs({ history, isWrite });
  const kinds = [...Map.groupBy(faults, ({ kind }) => kind)];
  return kinds
    .flatMap(([kind, its]) => {
      const gaps = its.flatMap((fault) => longestGapMs(returns, fault)).toSorted((a, b) => a - b);
      if (gaps.length === 0) return [];
      const [p50Ms, p99Ms] = [quantile(gaps, 0.5), quantile(gaps, 0.99)];
      return { kind, faults: gaps.length, p50Ms, p99Ms, longestMs: gaps.at(-1)! };
    })
    .toSorted((a, b) => (a.kind < b.kind ? -1 : 1));
}

/**
 * Longest time without an acknowledged write in all of a run, in milliseconds; undefined where
 * nothing was written.
 */
export function longestUnavailableMs<Of extends ShownOperation>(
  of: Pick<Run<Of>, "history" | "isWrite">,
): number | undefined {
  const returns = acknowledgedNs(of);
  if (returns.length === 0) return undefined;
  const gaps = returns.slice(1).map((ns, i) => Number(ns - returns[i]!) / 1e6);
  return Math.round(gaps.reduce((longest, gap) => Math.max(longest, gap), 0));
}

/** Returns the sorted times of write acknowledgements, followed by the clients' end time. */
function acknowledgedNs<Of extends ShownOperation>({
  history,
  isWrite,
}: Pick<Run<Of>, "history" | "isWrite">): bigint[] {
  // Exclude the final reads, which use negative client numbers.
  const ofClients = history.filter(({ client }) => client >= 0);
  const returns = ofClients
    .filter(({ result }) => result.kind === "ok")
    .filter(isWrite)
    .map(({ returnedNs }) => returnedNs)
    .toSorted((a, b) => Number(a - b));
  const endedNs = ofClients.reduce(
    (last, { returnedNs }) => (returnedNs > last ? returnedNs : last),
    0n,
  );
  const lastNs = returns.at(-1);
  return lastNs === undefined || endedNs <= lastNs ? returns : [...returns, endedNs];
}

/** Returns no gap unless there was a write both before and after the fault. */
function longestGapMs(
  returns: readonly bigint[],
  { beganNs, endedNs }: InflictedFault,
): readonly number[] {
  const first = firstAfter(returns, beganNs);
  if (first === 0 || first === returns.length) return [];
  let longest = 0n;
  for (let i = first; i < returns.length && returns[i - 1]! < endedNs; i++) {
    const gap = returns[i]! - returns[i - 1]!;
    if (gap > longest) longest = gap;
  }
  return [Math.round(Number(longest) / 1e6)];
}

/** Finds the index of the first time after `ns` by binary search. */
function firstAfter(sorted: readonly bigint[], ns: bigint): number {
  let [from, to] = [0, sorted.length];
  while (from < to) {
    const middle = (from + to) >> 1;
    if (sorted[middle]! > ns) to = middle;
    else from = middle + 1;
  }
  return from;
}
