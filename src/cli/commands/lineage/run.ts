/** `weir run`: runs a program on a worker and records its lineage. */
import { type Command, Option } from "commander";
import { jobOf } from "../../../api/lineage.ts";
import type { LineageDefinition } from "../../../client/lineage/lineages.ts";
import { type CliContext, type Connected, withClient, withCommonOptions } from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { type JobOptions, lineageOf, withJobOptions } from "./job-options.ts";
import { printLineage } from "./lineage.ts";
import { jobToTrace, runTraced, tracedBefore } from "./trace.ts";
import { type Task, withProgress } from "../../progress/progress.ts";
import { explainingWriteback } from "../../progress/tasks.ts";
import { jobsTask } from "./job-progress.ts";
import { printWarnings } from "./warnings.ts";
import { type LiveOptions, withLiveOutput, withQuiet } from "./logs.ts";

interface RunOptions extends JobOptions, LiveOptions {
  readonly trace?: true;
  readonly recordOnly?: true;
  readonly job?: string;
}

export function registerRun(program: Command, context: CliContext): void {
  const command = withJobOptions(program.command("run [argv...]"))
    .description("Run a program on a worker and record it, so that lost outputs can be recomputed")
    .addOption(
      new Option(
        "--trace",
        "Detect inputs and outputs by first running the program on this machine's FUSE mount",
      ).conflicts(["out", "metrics", "stdout", "nondeterministic", "resumable", "recordOnly"]),
    )
    .option("--record-only", "Record or update the job without running it");
  const defining = command.options.map((each) => each.attributeName());
  withCommonOptions(withQuiet(command))
    .addOption(
      new Option(
        "--job <job>",
        "Run a recorded job, by id or name, first computing any missing inputs",
      ).conflicts(defining),
    )
    .addHelpText(
      "after",
      `
{in}, {out}, {in:N}, {out:N} expand to the paths of the inputs and outputs.
If the job fails, its output paths stay as they were, and weir lineage show --failed has its files.
Repeating the command runs the job again only if its inputs, code or options have changed.

Examples:
  $ weir run --in /logs --out /logs.sorted -- sort -o {out} {in}
  $ weir run --in /logs --out /logs.gz --stdout -- gzip -n -c {in}
  $ weir run --name split --in /raw --out /parts/ -- python split.py {in} {out}
  $ weir run --trace -- sort -o /mnt/weir/logs.sorted /mnt/weir/logs
  $ weir run --job split`,
    )
    .action(async (argv: string[], options: RunOptions) => {
      const { job: recorded } = options;
      if ((recorded === undefined) === (argv.length === 0)) {
        command.error("expected either a program or --job");
      }
      if (recorded !== undefined) {
        return withClient(context, options, async (client, output) => {
          const id = await client.jobs.resolve(recorded);
          const task = jobsTask("Running", client, id);
          const ran = await withProgress(context, options, task, () =>
            withLiveOutput({ context, client }, options, (watch) =>
              client.lineages.run(id, undefined, watch),
            ),
          );
          printLineage(output, ran);
        });
      }
      if (options.trace !== true) {
        const definition = await lineageOf(argv, options, context);
        return withClient(context, options, (client, output) =>
          (options.recordOnly ? record : run)(definition, options, { client, context, output }),
        );
      }
      const job = await jobToTrace(argv, options, context);
      return withClient(context, options, async (client, output) => {
        const known = await tracedBefore(client, job, options);
        if (known !== undefined) await run(known, options, { client, context, output });
        else printLineage(output, await runTraced(job, options, { client, context }));
      });
    });
}

async function record(
  definition: LineageDefinition,
  options: JobOptions,
  { client, context, output }: Connected,
): Promise<void> {
  const task = { label: "Persisting inputs", poll: explainingWriteback(client, "/") };
  const { id, action } = await withProgress(context, options, task, () =>
    client.jobs.submit(definition),
  );
  const verbs = { recorded: "Recorded", updated: "Updated", unchanged: "Already recorded" };
  const lineage = jobOf(await client.lineages.get(id));
  printResult(output, { ...lineage, action }, () => `${verbs[action]} as lineage ${id}`);
}

async function run(
  definition: LineageDefinition,
  options: RunOptions,
  { client, context, output }: Connected,
): Promise<void> {
  let running: Task | undefined;
  const task: Task = {
    label: "Running",
    unit: "jobs",
    poll: async (progress) => running?.poll?.(progress),
  };
  const { id, action } = await withProgress(context, options, task, () =>
    withLiveOutput({ context, client }, options, (watch) =>
      client.jobs.run(definition, {
        watch,
        onSubmit: (job) => (running = jobsTask(task.label, client, job.id)),
      }),
    ),
  );
  const text = action === "unchanged" ? `Lineage ${id} is up to date` : undefined;
  const lineage = await client.lineages.get(id);
  printWarnings(context, [jobOf(lineage)]);
  printLineage(output, lineage, text);
}
