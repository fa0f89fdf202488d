/** What a run comes to: its history is judged by its workload, and the run itself and what it leaves of the cluster here. */
import { wrongStates } from "./masters.ts";
import { wordsOf } from "./nemesis.ts";
import { longestUnavailableMs } from "./report/availability.ts";
import type { RunOptions, Verdict } from "./workload.ts";
import type { World } from "./world.ts";

export interface Judged {
  readonly shown: Verdict["shown"];
  /** Of the first violations, for people. */
  readonly details: readonly string[];
  /** What is wrong besides, a line each. */
  readonly wrong: readonly string[];
  /** What the line of the result says besides. */
  readonly remark?: string | undefined;
}

export function verdictOf(options: Pick<RunOptions, "faults">, judged: Judged): Verdict {
  const { shown, details, remark } = judged;
  const { history, faults, violations } = shown;
  const count = (kind: string) =>
    history.filter(({ client, result }) => client >= 0 && result.kind === kind).length;
  const wrong = faults
    .flatMap(({ kind, unhealed }) => (unhealed === undefined ? [] : `after ${kind}: ${unhealed}`))
    .concat(judged.wrong);
  if (count("ok") === 0) wrong.push("it shows nothing: no client was answered");
  if (options.faults.length > 0 && faults.length === 0)
    wrong.push("it shows nothing: no fault struck");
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

/** What is wrong with a cluster whose faults are healed. `mayLose`: files may be lost, until somebody has their jobs run again. */
export async function wrongWith(
  { cluster, masters }: World,
  { mayLose }: { readonly mayLose: boolean },
): Promise<readonly string[]> {
  const ended = [...cluster.masters, ...cluster.workers].filter(({ running }) => !running);
  if (ended.length > 0) return ended.map(({ name }) => `${name} has ended by itself`);
  return complaintsOf(() => wrongStates(masters, { mayLose }));
}

/** What `look` finds wrong, in lines; also that it could not look. */
export async function complaintsOf(
  look: () => Promise<readonly string[]>,
): Promise<readonly string[]> {
  return look().catch((error: unknown) => [`it does not heal: ${(error as Error).message}`]);
}
