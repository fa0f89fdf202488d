/** Runs the same simulated clusters under each policy and aggregates the results. */
import { type Figures, type Policy, policies, simulate } from "./world.ts";

export interface Comparison {
  readonly policy: Policy;
  readonly medianMs: number;
  readonly p99Ms: number;
  readonly longestMs: number;
  /** Fraction of recoveries that exceeded the bound. */
  readonly beyondBound: number;
  /** Fraction of output bytes persisted to the UFS. */
  readonly stored: number;
  /** Fraction of time spent writing to the UFS. */
  readonly busy: number;
  /** Total time until all jobs had run. */
  readonly doneSeconds: number;
}

export function compare(options: {
  readonly seed: number;
  readonly worlds: number;
  readonly jobs: number;
  readonly maxMs: number;
}): readonly Comparison[] {
  const { seed, worlds, jobs, maxMs } = options;
  return policies.map((policy) => {
    const all: Figures[] = [];
    for (let i = 0; i < worlds; i++) all.push(simulate({ seed: seed + i, policy, jobs, maxMs }));
    const recoveries = all.flatMap(({ recoveriesMs }) => recoveriesMs).sort((a, b) => a - b);
    const at = (part: number) => recoveries[Math.floor(part * (recoveries.length - 1))] ?? 0;
    const sum = (of: (figures: Figures) => number) => all.reduce((to, each) => to + of(each), 0);
    return {
      policy,
      medianMs: at(0.5),
      p99Ms: at(0.99),
      longestMs: at(1),
      beyondBound: recoveries.filter((each) => each > maxMs).length / (recoveries.length || 1),
      stored: sum(({ storedBytes }) => storedBytes) / sum(({ madeBytes }) => madeBytes),
      busy: sum(({ busySeconds }) => busySeconds) / sum(({ seconds }) => seconds),
      doneSeconds: sum(({ doneAt }) => doneAt),
    };
  });
}

export function tableOf(results: readonly Comparison[]): string {
  const seconds = (ms: number) => `${(ms / 1000).toFixed(1)} s`;
  const share = (part: number) => `${(100 * part).toFixed(1)} %`;
  const rows = results.map((each) => [
    ...[each.policy, seconds(each.medianMs), seconds(each.p99Ms), seconds(each.longestMs)],
    ...[share(each.beyondBound), share(each.stored), share(each.busy)],
    `${(each.doneSeconds / 3600).toFixed(1)} h`,
  ]);
  const head = [
    "policy",
    "median",
    "p99",
    "longest",
    "beyond the bound",
    "bytes stored",
    "busy",
    "all jobs took",
  ];
  return [head, head.map(() => "---"), ...rows].map((row) => `| ${row.join(" | ")} |`).join("\n");
}
