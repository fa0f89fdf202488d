/** Finds operations that hung on a healthy cluster, even if a later fault set them going again. */
import type { InflictedFault } from "../nemesis.ts";
import type { BytesViolation } from "./checker.ts";
import type { BytesOperation } from "./operations.ts";

/** Returns the operations that took longer than `limitMs`, not counting the time under faults. */
export function checkStalls(
  history: readonly BytesOperation[],
  faults: readonly Pick<InflictedFault, "beganNs" | "endedNs">[],
  limitMs: number,
): BytesViolation[] {
  const inOrder = faults.toSorted((a, b) => Number(a.beganNs - b.beganNs));
  return history.flatMap((operation) => {
    const { calledNs, returnedNs, result } = operation;
    let healedNs = calledNs;
    let calmMs = 0;
    for (const { beganNs, endedNs } of inOrder.filter((each) => each.beganNs < returnedNs)) {
      calmMs += millisecondsBetween(healedNs, beganNs);
      if (endedNs > healedNs) healedNs = endedNs;
    }
    calmMs += millisecondsBetween(healedNs, returnedNs);
    if (calmMs <= limitMs || result.kind === "stuck") return [];
    return { operation, explanation: `it took ${Math.round(calmMs / 1000)} s outside of faults` };
  });
}

function millisecondsBetween(fromNs: bigint, toNs: bigint): number {
  return Math.max(0, Number(toNs - fromNs) / 1e6);
}
