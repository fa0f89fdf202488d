/** Workload-independent input for reports. */
import type { Timed } from "../history.ts";
import type { InflictedFault } from "../nemesis.ts";

/** An operation of any workload. */
export interface ShownOperation extends Timed {
  readonly input: unknown;
  /** `ok`, `failed`, `unknown`, or a workload-specific kind. */
  readonly result: { readonly kind: string };
}

export interface Run<Of extends ShownOperation = ShownOperation> {
  readonly workload: string;
  readonly seed: number;
  /** The one-line result. */
  readonly summary: string;
  readonly isGood: boolean;
  readonly history: readonly Of[];
  readonly faults: readonly InflictedFault[];
  readonly violations: readonly {
    readonly explanation: string;
    readonly operations: readonly Of[];
  }[];
  /** Whether an operation needs a leader that can commit. */
  readonly isWrite: (operation: Of) => boolean;
}

/** The first call or fault, from which times are counted, and the last return. */
export function spanOf({ history, faults }: Pick<Run, "history" | "faults">): {
  readonly beganNs: bigint;
  readonly seconds: number;
} {
  let [first, last]: (bigint | undefined)[] = [];
  for (const { calledNs, returnedNs } of history) {
    if (first === undefined || calledNs < first) first = calledNs;
    if (last === undefined || returnedNs > last) last = returnedNs;
  }
  for (const { beganNs } of faults) if (first === undefined || beganNs < first) first = beganNs;
  const beganNs = first ?? 0n;
  return { beganNs, seconds: Math.max(1, Number((last ?? beganNs) - beganNs) / 1e9) };
}

/** Returns the quantile `share` of a sorted, non-empty array. */
export function quantile(sorted: readonly number[], share: number): number {
  return sorted[Math.min(sorted.length - 1, Math.ceil(sorted.length * share) - 1)]!;
}
