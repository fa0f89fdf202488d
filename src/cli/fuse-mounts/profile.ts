/** Sums the lines of a mount's access log by operation, process and path, in bounded memory. */
import { type AccessLine, noWaits } from "../../lib/access-log.ts";
import { durationText } from "../../lib/units.ts";
import type { Problem } from "../../rpc/protocol/problems.ts";
import { countOf, table } from "../format/output.ts";
import { problemsText } from "../format/problems-text.ts";

/** `ms` is the sum of the other five times. */
const zero = { count: 0, errors: 0, ms: 0, mountMs: 0, ...noWaits };
type Cost = typeof zero;
type Row = Cost & { readonly name: string };
const fields = Object.keys(zero) as (keyof Cost)[];

export type LogLine = AccessLine | { readonly lostLines: number };

export interface Summary {
  readonly scope: "interval" | "total";
  readonly elapsedMs: number;
  /** Calls that the mount dropped from its log, because the reader was too slow. */
  readonly lostCalls: number;
  /** Opens after which the kernel reads a cached file by itself. Those reads are in no table. */
  readonly passthroughOpens: number;
  /** The part of the time for the UFS in which the rate limits of the call's mount were delaying requests. */
  readonly throttledMs: number;
  readonly all: Cost;
  readonly operations: readonly Row[];
  readonly processes: readonly Row[];
  readonly paths: readonly Row[];
  /** In the total: the cluster's warnings that explain it. */
  readonly warnings?: readonly Problem[];
}

export interface ProfileOptions {
  /** The number of rows in each table. */
  readonly top: number;
  /** Groups paths by this many leading components. */
  readonly depth?: number;
}

/** A ranking that reaches this size forgets its cheaper half. */
const maxRows = 20_000;
const metadataReads = /^(lookup|getattr|access|open|readdir)/;

class Ranking {
  readonly #rows = new Map<string, Row>();

  add(name: string, cost: Cost): void {
    const row = this.#rows.get(name) ?? { name, ...zero };
    addTo(row, cost);
    if (this.#rows.set(name, row).size < maxRows) return;
    for (const cheap of this.top(maxRows).slice(maxRows / 2)) this.#rows.delete(cheap.name);
  }

  top(count: number): Row[] {
    return [...this.#rows.values()].sort((a, b) => b.ms - a.ms).slice(0, count);
  }
}

export class Profile {
  readonly #options: ProfileOptions;
  readonly #startMs = performance.now();
  readonly #all = { ...zero };
  readonly #operations = new Ranking();
  readonly #processes = new Ranking();
  readonly #paths = new Ranking();
  #lostCalls = 0;
  #passthroughOpens = 0;
  #throttledMs = 0;

  constructor(options: ProfileOptions) {
    this.#options = options;
  }

  add(line: LogLine): void {
    if ("lostLines" in line) {
      this.#lostCalls += line.lostLines;
      return;
    }
    if (line.isPassthrough) this.#passthroughOpens++;
    // A mount keeps running its release until it is restarted.
    const { ms, masterMs, workerMs, ufsMs, lockMs } = { ...noWaits, ...line };
    if (line.isThrottled) this.#throttledMs += ufsMs;
    const mountMs = Math.max(0, ms - masterMs - workerMs - ufsMs - lockMs);
    const errors = line.result === "ok" ? 0 : 1;
    const cost = { count: 1, errors, ms, mountMs, masterMs, workerMs, ufsMs, lockMs };
    const { depth = Infinity } = this.#options;
    const components = line.path?.split("/").slice(0, depth + 1);
    addTo(this.#all, cost);
    this.#operations.add(line.operation, cost);
    this.#processes.add(line.process ?? "-", cost);
    this.#paths.add(components?.join("/") ?? "-", cost);
  }

  /** Returns whether reads of metadata have waited for the UFS during most of all calls' time. */
  isBoundByUfsMetadata(): boolean {
    const reads = this.#operations.top(maxRows).filter(({ name }) => metadataReads.test(name));
    return reads.reduce((sum, { ufsMs }) => sum + ufsMs, 0) > this.#all.ms / 2;
  }

  summary(scope: Summary["scope"]): Summary {
    const { top } = this.#options;
    return {
      scope,
      elapsedMs: performance.now() - this.#startMs,
      lostCalls: this.#lostCalls,
      passthroughOpens: this.#passthroughOpens,
      throttledMs: this.#throttledMs,
      all: this.#all,
      operations: this.#operations.top(top),
      processes: this.#processes.top(top),
      paths: this.#paths.top(top),
    };
  }
}

function addTo(sum: Cost, cost: Cost): void {
  for (const field of fields) sum[field] += cost[field];
}

/** Formats a headline and three tables, each followed by an empty line. */
export function summaryText(summary: Summary): string {
  const { scope, elapsedMs, lostCalls, all, operations, processes, paths } = summary;
  const period = `${scope === "total" ? "Total of" : "Last"} ${durationText(elapsedMs)}`;
  const lost = lostCalls === 0 ? "" : `, and ${lostCalls} that were not recorded`;
  const passed =
    summary.passthroughOpens === 0
      ? ""
      : `Not measured: the kernel's own reads of cached files, after ${countOf(summary.passthroughOpens, "open")} with passthrough\n`;
  const throttled =
    summary.throttledMs === 0
      ? ""
      : `Rate limit: up to ${Math.ceil(summary.throttledMs)} ms of the UFS time were waits for a mount's maxBytesPerSecond or maxRequestsPerSecond\n`;
  const headline = `${period}: ${countOf(all.count, "call")}${lost}\n${passed}${throttled}`;
  if (all.count === 0) return headline;
  const headings = ["CALLS", "ERRORS", "TOTAL MS", "MOUNT", "MASTERS", "WORKERS", "UFS", "LOCKS"];
  const cellsOf = (row: Row) => [...fields.map((field) => Math.round(row[field])), row.name];
  return [
    headline,
    table([...headings, "OPERATION"], [{ ...all, name: "(all)" }, ...operations].map(cellsOf)),
    table([...headings, "PROCESS"], processes.map(cellsOf)),
    table([...headings, "PATH"], paths.map(cellsOf)),
    problemsText(summary.warnings ?? [], "warning"),
  ].join("\n");
}
