/**
 * Builds a self-contained HTML timeline with one lane per client, faults as bands and violations in
 * red. Client text is embedded as data, never as markup. timeline-page.html draws it.
 */
import { readFileSync } from "node:fs";
import { encodeLine } from "../history.ts";
import { escapeText, latencyPlot, ratePlot } from "./plots.ts";
import { type Run, type ShownOperation, spanOf } from "./shown.ts";

/** Longer histories are sampled, so that a browser can display them. */
const maxShown = 20_000;
/** Maximum displayed length of an operation's input and output. */
const longestText = 300;
const maxViolations = 100;
/** Maximum rows per client for concurrent operations. */
const maxRows = 4;

interface Bar {
  readonly operation: ShownOperation;
  readonly client: number;
  /** Zero-based row that separates a client's overlapping operations. */
  readonly row: number;
  readonly isWrong: boolean;
}

/** Colours in the order of the page's legend. */
const outcomes = ["write", "read", "unknown", "failed"] as const;

export function timelinePage<Of extends ShownOperation>(run: Run<Of>): string {
  const wrong = new Set<ShownOperation>(
    run.violations.flatMap(({ operations }) => [...operations]),
  );
  const bars = barsOf(run.history, wrong);
  const places = new Map(bars.map(({ operation }, i) => [operation, i]));
  const { beganNs, seconds } = spanOf(run);
  const millisecondsAt = (ns: bigint) => Math.round(Number(ns - beganNs) / 1e3) / 1e3;
  const outcomeOf = (operation: Of) => {
    const { kind } = operation.result;
    if (kind === "ok") return run.isWrite(operation) ? "write" : "read";
    return kind === "failed" ? "failed" : "unknown";
  };
  const data = {
    seconds,
    rows: rowsOf(bars),
    bars: bars.map(({ operation, client, row, isWrong }) => [
      ...[client, row, millisecondsAt(operation.calledNs)],
      Math.max(0.001, Number(operation.returnedNs - operation.calledNs) / 1e6),
      outcomes.indexOf(outcomeOf(operation as Of)),
      ...[Number(isWrong), textOf(operation)],
    ]),
    faults: run.faults.map((fault) => [
      ...[millisecondsAt(fault.beganNs), millisecondsAt(fault.endedNs)],
      `${fault.kind} (${fault.victim})`,
    ]),
    violations: run.violations.slice(0, maxViolations).map(({ explanation, operations }) => ({
      explanation: explanation.slice(0, 2 * longestText),
      bars: operations.flatMap((operation) => places.get(operation) ?? []),
    })),
  };
  const thinned = bars.length < run.history.length;
  const parts: Readonly<Record<string, string>> = {
    title: escapeText(`${run.workload}, seed ${String(run.seed)}`),
    verdict: run.isGood ? "good" : "bad",
    summary: escapeText(run.summary),
    thinned: thinned
      ? `${count(bars.length)} of ${count(run.history.length)} operations are shown: violations, unanswered and slowest operations, and a sample of the rest. All are in history.jsonl.`
      : `All ${count(bars.length)} operations are shown.`,
    plots: latencyPlot(run) + ratePlot(run),
    // Escape "<", so that the data cannot close the script element or open a comment.
    data: JSON.stringify(data).replaceAll("<", "\\u003c"),
  };
  const page = readFileSync(new URL("timeline-page.html", import.meta.url), "utf8");
  return page.replace(/\{\{(\w+)\}\}/g, (_all, name: string) => parts[name]!);
}

/** The operations that are shown, by the times of their calls. */
export function barsOf(
  history: readonly ShownOperation[],
  wrong: ReadonlySet<ShownOperation>,
  max = maxShown,
): Bar[] {
  const free = new Map<number, bigint[]>();
  return thin(history, wrong, max)
    .toSorted((a, b) => Number(a.calledNs - b.calledNs))
    .map((operation) => {
      const { client, calledNs, returnedNs } = operation;
      const ends = free.get(client) ?? [];
      free.set(client, ends);
      const found = ends.findIndex((end) => end <= calledNs);
      const row = found >= 0 ? found : Math.min(ends.length, maxRows - 1);
      ends[row] = returnedNs;
      return { operation, client, row, isWrong: wrong.has(operation) };
    });
}

/**
 * Samples operations: violations first, then those without a response. Half of the remaining budget
 * goes to the slowest, and the rest is spread evenly.
 */
function thin(
  history: readonly ShownOperation[],
  wrong: ReadonlySet<ShownOperation>,
  max: number,
): readonly ShownOperation[] {
  if (history.length <= max) return history;
  const shown = new Set<ShownOperation>();
  const add = (all: readonly ShownOperation[], space: number) => {
    const wanted = Math.min(all.length, Math.floor(space));
    for (let i = 0; i < wanted; i++) shown.add(all[Math.floor((i * all.length) / wanted)]!);
  };
  add([...wrong], max / 4);
  add(
    history.filter(({ result }) => result.kind !== "ok"),
    max / 4,
  );
  const lengthOf = ({ calledNs, returnedNs }: ShownOperation) => Number(returnedNs - calledNs);
  const slowest = history.toSorted((a, b) => lengthOf(b) - lengthOf(a));
  add(slowest.slice(0, Math.floor(max / 4)), max / 4);
  add(
    history.filter((operation) => !shown.has(operation)),
    max - shown.size,
  );
  return [...shown];
}

/** Returns [client, row count] pairs, ordered by client. */
function rowsOf(bars: readonly Bar[]): [number, number][] {
  const rows = new Map<number, number>();
  for (const { client, row } of bars) rows.set(client, Math.max(rows.get(client) ?? 1, row + 1));
  return [...rows].toSorted(([a], [b]) => a - b);
}

function textOf({ input, result }: ShownOperation): string {
  const cut = (text: string) =>
    text.length > longestText ? `${text.slice(0, longestText)}…` : text;
  return `${cut(encodeLine(input as object))}\n${cut(encodeLine(result))}`;
}

function count(value: number): string {
  return value.toLocaleString("en");
}
