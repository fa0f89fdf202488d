/** The figures of many runs as a table in Markdown. */
import type { Summary } from "./write.ts";

export interface Row {
  readonly workload: string;
  readonly nemesis: string;
  /** Undefined if the run did not complete. */
  readonly summary: Summary | undefined;
}

const head = [
  ...["workload", "nemesis", "operations", "unknown", "faults"],
  ...["unavailable p50 / p99 / longest, ms", "violations"],
];

/** A row for each run. */
export function tableOf(rows: readonly Row[]): string {
  const lines = rows.map(({ workload, nemesis, summary }) => {
    if (summary === undefined) return [workload, nemesis, "–", "–", "–", "–", "no end"];
    const { operations, faults, violations, pooled, isGood } = summary;
    const count = (value = 0) => value.toLocaleString("en");
    return [
      ...[workload, nemesis, count(operations["ok"]), count(operations["unknown"]), count(faults)],
      pooled === undefined
        ? "–"
        : [pooled.p50Ms, pooled.p99Ms, pooled.longestMs].map(count).join(" / "),
      // A run can also fail the final state check.
      isGood || violations > 0 ? count(violations) : "state",
    ];
  });
  const all = [head, head.map((_, i) => (i < 2 ? "---" : "---:")), ...lines];
  return all.map((cells) => `| ${cells.join(" | ")} |\n`).join("");
}
