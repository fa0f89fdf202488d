/** Formats the tour's output: each step with its findings or its failure, and a summary. */
import { type Output, paint } from "../format/output.ts";
import { StepFailure } from "./step.ts";
import { durationText } from "../../lib/units.ts";

export interface StepRecord {
  readonly number: number;
  readonly title: string;
  readonly passed: boolean;
  readonly durationMs: number;
  readonly figures: readonly string[];
  readonly failure?:
    | { readonly expected: string; readonly got: string; readonly log: string }
    | undefined;
}

const titleWidth = 32;

/** Formats a step's number, result, title and duration, and below them its figures or failure. */
export function stepText(record: StepRecord, output: Output): string {
  const mark = record.passed ? paint(output, "green", "✓") : paint(output, "red", "✗");
  const title = paint(output, "bold", record.title.padEnd(titleWidth));
  const duration = durationText(record.durationMs).padStart(8);
  const { failure } = record;
  const lines =
    failure === undefined
      ? record.figures
      : [`expected  ${failure.expected}`, `got       ${failure.got}`, `log       ${failure.log}`];
  const details = lines.map((line) => `     ${line}\n`).join("");
  return ` ${record.number} ${mark} ${title} ${duration}\n${details}`;
}

/** Builds a failed step's record. `logs` is the directory of the cluster's logs. */
export function failedRecord(
  step: { number: number; title: string; durationMs: number },
  thrown: unknown,
  logs: string,
): StepRecord {
  const { expected, got } =
    thrown instanceof StepFailure
      ? thrown
      : { expected: "no error", got: thrown instanceof Error ? thrown.message : String(thrown) };
  return { ...step, passed: false, figures: [], failure: { expected, got, log: logs } };
}

/** Returns whether the logs are kept after the tour. */
export function logsStay(about: { once: boolean; failed: number }): boolean {
  return !about.once || about.failed > 0;
}

/** Formats the tour's result and suggests commands to try next. */
export function summaryText(
  records: readonly StepRecord[],
  context: {
    number: number;
    logs: string;
    mount: string | undefined;
    /** Whether the cluster is deleted after the tour. Its logs are kept only after a failure. */
    once: boolean;
    leftOut: readonly string[];
  },
  output: Output,
): string {
  const failed = records.filter((record) => !record.passed);
  const passed = records.length - failed.length;
  const verdict =
    failed.length === 0
      ? `all ${passed} steps passed`
      : `${passed} passed, ${failed.length} failed: ${failed.map((record) => record.title).join(", ")}`;
  const record: StepRecord = {
    number: context.number,
    title: "Summary",
    passed: failed.length === 0,
    durationMs: records.reduce((sum, each) => sum + each.durationMs, 0),
    figures: [
      verdict,
      logsStay({ ...context, failed: failed.length })
        ? `logs ${context.logs}`
        : "logs and state are removed",
      ...context.leftOut.map((what) => `left out: ${what}`),
    ],
  };
  const next = [
    ["npx weir status", "Show the masters and workers"],
    ["npx weir fs ls /tour", "List the tour's files"],
    ["npx weir fs stat --locations /tour/lines", "Show where the replicas are"],
    ["npx weir lineage ls", "List the recorded jobs"],
    ...(context.mount === undefined
      ? []
      : [[`ls ${context.mount}`, "Browse the files through the mount"]]),
  ];
  const advice = context.once
    ? ""
    : `\n   Try, in another terminal:\n${next.map(([command, what]) => `     ${command!.padEnd(42)} ${paint(output, "dim", what!)}\n`).join("")}`;
  return `${stepText(record, output)}${advice}`;
}
