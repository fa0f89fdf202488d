/** Combines the workload's history check with checks of the run and the final cluster state. */
import { wrongStates } from "./masters.ts";
import { wordsOf } from "./nemesis.ts";
import { longestUnavailableMs } from "./report/availability.ts";
import type { RunOptions, Verdict } from "./workload.ts";
import type { World } from "./world.ts";

export interface Judged {
  readonly shown: Verdict["shown"];
  /** Descriptions of the first violations. */
  readonly details: readonly string[];
  /** Other problems, one per line. */
  readonly wrong: readonly string[];
  /** Extra text for the result line. */
  readonly remark?: string | undefined;
}

export function verdictOf(
  options: Pick<RunOptions, "faults" | "operations">,
  judged: Judged,
): Verdict {
  const { shown, details, remark } = judged;
  const { history, faults, violations } = shown;
  const count = (kind: string) =>
    history.filter(({ client, result }) => client >= 0 && result.kind === kind).length;
  const wrong = faults
    .flatMap(({ kind, unhealed }) => (unhealed === undefined ? [] : `after ${kind}: ${unhealed}`))
    .concat(judged.wrong);
  if (count("ok") === 0) wrong.push("inconclusive: no operation succeeded");
  else if (count("ok") < options.operations)
    wrong.push(`inconclusive: fewer than ${options.operations} operations succeeded`);
  const reachedClients = faults.some(({ beganNs }) =>
    history.some(({ client, returnedNs }) => client >= 0 && returnedNs > beganNs),
  );
  if (options.faults.length > 0 && !reachedClients)
    wrong.push("inconclusive: no fault was injected while the clients were running");
  const spared = options.faults.filter((kind) => !faults.some((fault) => fault.kind === kind));
  const unavailableMs = longestUnavailableMs(shown);
  const parts = [
    `${count("ok")} operations, ${count("failed")} failed, ${count("unknown")} unknown`,
    wordsOf(faults) + (spared.length > 0 ? `, none of ${spared.length} more kinds` : ""),
    remark ?? [],
    unavailableMs === undefined ? [] : `longest unavailability ${unavailableMs} ms`,
    `${violations.length + wrong.length} violations`,
  ];
  return {
    isGood: violations.length + wrong.length === 0,
    summary: parts.flat().join("; "),
    details: [...details, ...wrong],
    shown,
  };
}

/**
 * Returns the problems of a healed cluster. `mayLose` permits lost files that lineage has not yet
 * recomputed.
 */
export async function wrongWith(
  { cluster, masters }: World,
  { mayLose }: { readonly mayLose: boolean },
): Promise<readonly string[]> {
  const ended = [...cluster.masters, ...cluster.workers].filter(({ running }) => !running);
  if (ended.length > 0) return ended.map(({ name }) => `${name} exited unexpectedly`);
  // The masters may have been restored, and this connection has cached nothing of theirs.
  masters.pin.reset();
  return complaintsOf(() => wrongStates(masters, { mayLose }));
}

/** Returns the problems that `look` finds, or its error as a problem. */
export async function complaintsOf(
  look: () => Promise<readonly string[]>,
): Promise<readonly string[]> {
  return look().catch((error: unknown) => [
    `the cluster did not recover: ${(error as Error).message}`,
  ]);
}
