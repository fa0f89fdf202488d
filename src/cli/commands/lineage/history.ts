/** `weir lineage log`, `diff`, `checkout` and `tag`: the earlier runs of a job. */
import { InvalidArgumentError } from "commander";
import { checkoutOf, diffOf, taggedOf } from "../../../api/history.ts";
import { jobOf } from "../../../api/lineage.ts";
import type { LineageRun, RunDiff } from "../../../api/schemas/history.ts";
import { type RunOrder, sortRuns } from "../../../client/lineage/history/parameters.ts";
import type { CheckoutOptions } from "../../../client/lineage/history/runs.ts";
import { labelOf } from "../../../client/lineage/history/upstream.ts";
import { summariesOf, summaryOf } from "../../../client/lineage/history/summaries.ts";
import { WeirError } from "../../../lib/errors.ts";
import { durationText } from "../../../lib/units.ts";
import { type AddCommand, type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { printResult, table } from "../../format/output.ts";
import { parsePath } from "../../paths.ts";
import { withProgress, printNotice } from "../../progress/progress.ts";
import { printWarnings } from "./warnings.ts";
import { printableLayout } from "../../../lib/printable.ts";
import { totalIoText } from "../../../lib/job-io-text.ts";

/** Limit on the columns for parameters, and on those for metrics. `--json` has them all. */
const maxColumns = 6;

interface ChangeOptions extends CommonOptions {
  readonly only?: true;
  readonly force?: true;
  readonly delete?: true;
}

export function registerHistory(command: AddCommand, context: CliContext): void {
  const warn = (warnings: readonly string[]) => {
    for (const warning of warnings) printNotice(context.stderr, `weir: warning: ${warning}`);
  };
  command(
    "log <path|job>",
    "List the runs of a job, with their metrics and the parameters of all upstream runs",
    ["log /model", "log evaluate --sort accuracy", "log train --sort loss --ascending --limit 1"],
  )
    .option("--sort <name>", "Sort by a metric or parameter, largest first")
    .option("--ascending", "List the smallest or oldest first")
    .option("--limit <n>", "List only the first n runs", parseLimit)
    .action((subject: string, options: CommonOptions & RunOrder) =>
      withClient(context, options, async (client, output) => {
        const found = /^(\/|weir:\/\/)/.test(subject)
          ? await client.runs.ofPath(parsePath(subject))
          : await client.runs.ofJob(subject);
        const all = summariesOf(found, { showsNumbers: true });
        const runs = sortRuns(all, options);
        printResult(output, runs, () =>
          runs.length === 0 ? "The job has not run yet" : logTable(runs, { ...options, all }),
        );
        const newest = new Map(found.toReversed().map(({ job, id }) => [job, id]));
        for (const id of newest.values())
          printWarnings(context, [jobOf(await client.lineages.get(id))]);
      }),
    );
  command(
    "diff <run> [run]",
    "Compare the code, parameters, files and metrics of two runs and their upstream runs; by default, with the current run",
    ["diff 3 7", "diff baseline", "diff train"],
  ).action((from: string, to: string | undefined, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const diff = diffOf(await client.runs.diff(from, to), { showsEnvironment: true });
      printResult(output, diff, () => diffText(diff));
    }),
  );
  command(
    "checkout <run>",
    "Put the outputs of a run, by id or tag, and of its upstream runs back at their paths, computing them again if they are gone",
    ["checkout 3", "checkout baseline --force", "checkout 3 --only"],
  )
    .option("--force", "Replace files that the job did not produce, or that were modified since")
    .option("--only", "Leave the upstream jobs as they are")
    .action((run: string, options: ChangeOptions) =>
      withClient(context, options, async (client, output) => {
        const onRecompute: CheckoutOptions["onRecompute"] = ({ id, job }) =>
          warn([`the outputs of run ${id} of ${job} are gone, so the job runs again`]);
        const done = await withProgress(context, options, { label: "Restoring" }, () =>
          client.runs.checkout(run, { ...options, onRecompute }),
        );
        const lines = done.steps.map(({ id, job, result }) =>
          result === "unchanged"
            ? `Run ${id} of ${job} is already in place`
            : `Checked out run ${id} of ${job} (${result === "restored" ? "copied" : "recomputed"})`,
        );
        printResult(output, checkoutOf(done), () => lines);
        if (!output.json) warn(done.warnings);
      }),
    );
  command(
    "tag <run> [name]",
    "Name a run, and keep its outputs and those of its upstream runs until the tag is deleted",
    ["tag 3 baseline", "tag train best --only", "tag --delete baseline"],
  )
    .option("--only", "Do not keep the upstream runs")
    .option("--delete", "Delete the tag; the run may be omitted")
    .action((run: string, name: string | undefined, options: ChangeOptions) =>
      withClient(context, options, async (client, output) => {
        if (options.delete === true) {
          const untagged = summaryOf(await client.runs.untag(name ?? run, run));
          printResult(output, untagged, () => `Deleted the tag ${name ?? run}`);
          return;
        }
        if (name === undefined) throw new WeirError("InvalidArgument", "expected a run and a name");
        const done = await withProgress(context, options, { label: "Tagging" }, () =>
          client.runs.tag(run, name, options),
        );
        const lines = [
          ...done.kept.map((each) => `Kept upstream run ${each.id} of ${labelOf(each)}`),
          `Tagged run ${done.run.id} of ${labelOf(done.run)} as ${name}`,
        ];
        printResult(output, taggedOf(done), () => lines);
        if (!output.json) warn(done.warnings);
      }),
    );
}

function parseLimit(text: string): number {
  if (/^[1-9]\d{0,8}$/.test(text)) return Number(text);
  throw new InvalidArgumentError("Expected a number of runs, 1 or more.");
}

type Value = LineageRun["metrics"][string] | undefined;

function valueText(value: Value): string {
  if (typeof value !== "number") return value === undefined ? "-" : String(value);
  return String(Number.isInteger(value) ? value : Number(value.toPrecision(6)));
}

/** @param options.all The job's whole history, which decides the columns. */
export function logTable(
  runs: readonly LineageRun[],
  { sort, all = runs }: { readonly sort?: string | undefined; all?: readonly LineageRun[] } = {},
): string {
  const cellOf = (run: LineageRun, field: "params" | "metrics", key: string) =>
    valueText(Object.hasOwn(run[field], key) ? run[field][key] : undefined);
  // The sorted column comes first, and then those that tell the runs apart.
  const keysOf = (field: "params" | "metrics") => {
    const differs = (key: string) => new Set(all.map((run) => cellOf(run, field, key))).size > 1;
    const keys = [...new Set(all.flatMap((run) => Object.keys(run[field])))];
    const sorted = keys.filter((key) => sort === key || sort === `${field}.${key}`);
    return [...new Set([...sorted, ...keys.filter(differs), ...keys])];
  };
  const keys = (["metrics", "params"] as const).map((field) =>
    keysOf(field).map((key) => ({ field, key })),
  );
  const columns = keys.flatMap((each) => each.slice(0, maxColumns));
  const text = table(
    ["RUN", "FINISHED", "DURATION", "I/O", "OUTPUTS", "TAGS", ...columns.map(({ key }) => key)],
    runs.map((run) => [
      run.id,
      new Date(run.finishedAtMs).toISOString().replace(/\.\d+/, ""),
      durationText(run.durationMs),
      run.io === undefined ? "-" : totalIoText(run.io),
      run.outputs,
      [...run.tags, ...run.keptFor.map((tag) => `(${tag})`)].join(",") || "-",
      ...columns.map(({ field, key }) => shortened(cellOf(run, field, key))),
    ]),
  );
  const hidden = keys.flat().length - columns.length;
  return hidden === 0 ? text : `${text.trimEnd()}\n${hidden} more in --json`;
}

/** Fits a value into one line of 40 characters. */
function shortened(text: string): string {
  return text.replace(/\s+/g, " ").replace(/(?<=^.{39}).{2,}/u, "…");
}

export function diffText({
  from,
  to,
  upstream,
  code,
  parameters,
  packages,
  inputs,
  outputs,
  metrics,
}: RunDiff): string {
  const section = (head: readonly string[], rows: readonly (readonly string[])[]) =>
    rows.length === 0 ? [] : [table(head, rows).trimEnd()];
  const runs = [`RUN ${from}`, `RUN ${to}`];
  const changeOf = (before: Value, after: Value) =>
    typeof before === "number" && typeof after === "number" && before !== after
      ? `${after > before ? "+" : ""}${valueText(after - before)}`
      : "";
  const files = Object.entries({ code, input: inputs, output: outputs }).flatMap(([kind, all]) =>
    all.map(({ path, change }) => [kind, change, path]),
  );
  const sections = [
    ...section(
      ["UPSTREAM JOB", ...runs],
      upstream.map((each) => [each.name, valueText(each.from), valueText(each.to)]),
    ),
    ...section(
      ["PARAMETER", ...runs],
      parameters.map((each) => [each.name, valueText(each.from), valueText(each.to)]),
    ),
    ...section(
      ["PACKAGE", ...runs],
      packages.map((each) => [each.name, valueText(each.from), valueText(each.to)]),
    ),
    ...section(
      ["METRIC", ...runs, "CHANGE"],
      metrics.map((each) => [
        each.name,
        valueText(each.from),
        valueText(each.to),
        changeOf(each.from, each.to),
      ]),
    ),
    ...section(["FILE", "CHANGE", "PATH"], files),
    ...code.flatMap(({ patch }) => patch?.trimEnd() ?? []),
  ];
  return printableLayout(sections.join("\n\n")) || `Runs ${from} and ${to} do not differ`;
}
