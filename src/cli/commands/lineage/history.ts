/** `weir lineage log`, `diff`, `checkout` and `tag`: the earlier runs of a job. */
import { diffOf, runOf } from "../../../api/history.ts";
import type { LineageRun, RunDiff } from "../../../api/schemas/history.ts";
import { WeirError } from "../../../lib/errors.ts";
import { durationText } from "../../../lib/units.ts";
import { type AddCommand, type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { printResult, table } from "../../format/output.ts";
import { parsePath } from "../../paths.ts";
import { withProgress } from "../../progress/progress.ts";

/** Limit on the columns for parameters, and on those for metrics. `--json` has them all. */
const maxColumns = 6;

export function registerHistory(command: AddCommand, context: CliContext): void {
  command("log <path|job>", "List the runs of a job, with their parameters and metrics", [
    "log /model",
    "log train",
  ]).action((subject: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const found = /^(\/|weir:\/\/)/.test(subject)
        ? await client.runs.ofPath(parsePath(subject))
        : await client.runs.of(await client.jobs.resolve(subject));
      const runs = found.map(runOf);
      printResult(output, runs, () =>
        runs.length === 0 ? "The job has not run yet" : logTable(runs),
      );
    }),
  );
  command(
    "diff <run> [run]",
    "Compare the code, parameters, files and metrics of two runs; by default, with the latest run",
    ["diff 3 7", "diff baseline", "diff train"],
  ).action((from: string, to: string | undefined, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const diff = diffOf(await client.runs.diff(from, to), { showsEnvironment: true });
      printResult(output, diff, () => diffText(diff));
    }),
  );
  command("checkout <run>", "Put the outputs of a run, by id or tag, back at their paths", [
    "checkout 3",
    "checkout baseline --force",
  ])
    .option("--force", "Replace files that the job did not produce, or that were modified since")
    .action((run: string, options: CommonOptions & { readonly force?: true }) =>
      withClient(context, options, async (client, output) => {
        const now = await withProgress(context, options, { label: "Restoring" }, () =>
          client.runs.checkout(run, { force: options.force }),
        );
        printResult(output, runOf(now), () => `Checked out ${run}; the latest run is ${now.id}`);
      }),
    );
  command("tag <run> [name]", "Name a run, and keep its outputs until the tag is deleted", [
    "tag 3 baseline",
    "tag train best",
    "tag --delete baseline",
  ])
    .option("--delete", "Delete the tag; the run may be omitted")
    .action((run: string, name: string | undefined, options: CommonOptions & { delete?: true }) =>
      withClient(context, options, async (client, output) => {
        if (options.delete === true) {
          const untagged = runOf(await client.runs.untag(name ?? run, run));
          printResult(output, untagged, () => `Deleted the tag of run ${untagged.id}`);
          return;
        }
        if (name === undefined) throw new WeirError("InvalidArgument", "expected a run and a name");
        const tagged = await withProgress(context, options, { label: "Tagging" }, async () =>
          runOf(await client.runs.tag(run, name)),
        );
        printResult(
          output,
          tagged,
          () => `Tagged run ${tagged.id} as ${name}${warnings[tagged.outputs]}`,
        );
      }),
    );
}

const warnings = {
  kept: "",
  current: ". Its outputs are kept only if they are unchanged when the next run replaces them",
  partial: ". Only some of its outputs are kept",
  gone: ". Its outputs are no longer kept",
} as const;

type Value = LineageRun["metrics"][string] | undefined;

function valueText(value: Value): string {
  if (typeof value !== "number") return value === undefined ? "-" : String(value);
  return String(Number.isInteger(value) ? value : Number(value.toPrecision(6)));
}

/** An admin may be reading another user's code or metrics, which must not control the terminal. */
function printable(text: string): string {
  return text.replace(/[^\P{Cc}\n\t]/gu, "?");
}

export function logTable(runs: readonly LineageRun[]): string {
  const keysOf = (field: "params" | "metrics") =>
    [...new Set(runs.flatMap((run) => Object.keys(run[field])))].slice(0, maxColumns);
  const [params, metrics] = [keysOf("params"), keysOf("metrics")];
  const text = table(
    ["RUN", "FINISHED", "DURATION", "OUTPUTS", "TAGS", ...params, ...metrics],
    runs.map((run) => [
      run.id,
      new Date(run.finishedAtMs).toISOString().replace(/\.\d+/, ""),
      run.restoredFrom === undefined ? durationText(run.durationMs) : `copy of ${run.restoredFrom}`,
      run.outputs,
      run.tags.join(",") || "-",
      ...params.map((key) => valueText(run.params[key])),
      ...metrics.map((key) => valueText(run.metrics[key])),
    ]),
  );
  return printable(text);
}

export function diffText({
  from,
  to,
  code,
  parameters,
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
      ["PARAMETER", ...runs],
      parameters.map((each) => [each.name, valueText(each.from), valueText(each.to)]),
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
  return printable(sections.join("\n\n")) || `Runs ${from} and ${to} do not differ`;
}
