/** Writes a run's report next to its history and logs. */
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { type Unavailability, unavailabilityOf } from "./availability.ts";
import { latencyPlot, ratePlot } from "./plots.ts";
import type { Run, ShownOperation } from "./shown.ts";
import { timelinePage } from "./timeline.ts";

/** What `summary.json` holds. */
export interface Summary {
  readonly workload: string;
  readonly seed: number;
  readonly isGood: boolean;
  /** Operation counts by outcome: ok, failed, unknown. */
  readonly operations: Readonly<Record<string, number>>;
  readonly faults: number;
  readonly violations: number;
  readonly unavailability: readonly Unavailability[];
  /** Unavailability across all fault kinds. */
  readonly pooled: Unavailability | undefined;
}

/** Writes `timeline.html`, `latency.svg`, `rate.svg` and `summary.json`. Returns the summary. */
export async function writeReport<Of extends ShownOperation>(
  directory: string,
  run: Run<Of>,
): Promise<Summary> {
  const operations: Record<string, number> = { ok: 0, failed: 0, unknown: 0 };
  for (const { result } of run.history.filter(({ client }) => client >= 0)) {
    operations[result.kind] = (operations[result.kind] ?? 0) + 1;
  }
  const { workload, seed, isGood, faults, violations } = run;
  const summary: Summary = {
    workload,
    seed,
    isGood,
    operations,
    faults: faults.length,
    violations: violations.length,
    unavailability: unavailabilityOf(run),
    pooled: unavailabilityOf({
      ...run,
      faults: faults.map((each) => ({ ...each, kind: "all" })),
    })[0],
  };
  const files = {
    "timeline.html": timelinePage(run),
    "latency.svg": latencyPlot(run),
    "rate.svg": ratePlot(run),
    "summary.json": `${JSON.stringify(summary, undefined, 2)}\n`,
  };
  await Promise.all(
    Object.entries(files).map(([name, text]) => writeFile(join(directory, name), text)),
  );
  return summary;
}

/** Reads a run's summary. Returns undefined if the run did not complete. */
export async function readSummary(directory: string): Promise<Summary | undefined> {
  const text = await readFile(join(directory, "summary.json"), "utf8").catch(() => undefined);
  return text === undefined ? undefined : (JSON.parse(text) as Summary);
}
