/** Checks that a starved cluster was only slower than an idle one. */
import type { Operation } from "../history.ts";

/** The work that one run of a task caused in the UFS. */
export interface Cost {
  readonly task: string;
  readonly requests: number;
  readonly bytes: number;
  readonly seconds: number;
}

/** What happened during one fault. */
export interface Period {
  readonly fault: string;
  readonly history: readonly Operation[];
  /** One entry for each task that finished. */
  readonly costs: readonly Cost[];
  readonly elections: number;
  readonly lostWorkers: number;
}

const maxElections = 2;
const maxCostRatio = 1.3;

/** Returns the violations, one per line. `idle` has the cost of each task without any fault. */
export function checkProgress(idle: readonly Cost[], period: Period): string[] {
  const { history, costs, elections, lostWorkers } = period;
  const wrong = history.flatMap(({ input, result }) =>
    result.kind === "ok" ? [] : `${JSON.stringify(input)} failed: ${result.code}`,
  );
  if (lostWorkers > 0) wrong.push(`workers were declared lost ${lostWorkers} times`);
  if (elections > maxElections)
    wrong.push(`${elections} elections, expected at most ${maxElections}`);
  for (const base of idle) {
    const runs = costs.filter(({ task }) => task === base.task);
    if (runs.length === 0) wrong.push(`the ${base.task} did not finish`);
    for (const unit of ["requests", "bytes"] as const) {
      const highest = Math.max(0, ...runs.map((each) => each[unit]));
      if (highest > maxCostRatio * base[unit])
        wrong.push(`the ${base.task} took ${highest} ${unit}, and ${base[unit]} without faults`);
    }
  }
  return wrong.map((line) => `during ${period.fault}: ${line}`);
}

/** Summarizes a period, with each task's highest cost as a multiple of its idle cost. */
export function describeProgress(idle: readonly Cost[], period: Period): string {
  const tasks = idle.flatMap((base) => {
    const runs = period.costs.filter(({ task }) => task === base.task);
    if (runs.length === 0) return [];
    const [requests, bytes, seconds] = (["requests", "bytes", "seconds"] as const).map((unit) =>
      Math.max(...runs.map((each) => each[unit])),
    );
    const cost = `${requests}/${base.requests} requests, ${(bytes! / base.bytes).toFixed(2)}× bytes`;
    return `${runs.length} ${base.task}s (${cost}, ${Math.round(seconds!)} s)`;
  });
  const counts = [`${period.elections} elections`, `${period.lostWorkers} lost workers`];
  return `${period.fault}: ${[...counts, ...tasks].join(", ")}`;
}
