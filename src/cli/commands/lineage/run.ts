/** `weir run`: runs a program on a worker and records its lineage. */
import { type Command, Option } from "commander";
import type { LineageDefinition } from "../../../client/lineage/lineages.ts";
import type { WeirClient } from "../../../client/client.ts";
import { type CliContext, withClient, withCommonOptions } from "../../context.ts";
import { type Output, printResult } from "../../format/output.ts";
import { type JobOptions, lineageOf, withJobOptions } from "./job-options.ts";
import { lineageValue, printLineage } from "./lineage.ts";
import { jobToTrace, runTraced, tracedBefore } from "./trace.ts";
import { type Task, withProgress } from "../../progress/progress.ts";
import { jobsTask } from "./job-progress.ts";

export function registerRun(program: Command, context: CliContext): void {
  withJobOptions(withCommonOptions(program.command("run <argv...>")))
    .description("Run a program on a worker and record it, so that lost outputs can be recomputed")
    .addOption(
      new Option(
        "--trace",
        "Detect inputs and outputs by first running the program on this machine's FUSE mount",
      ).conflicts(["out", "stdout", "nondeterministic"]),
    )
    .addHelpText(
      "after",
      `
{in}, {out}, {in:N}, {out:N} expand to the paths of the inputs and outputs. If the job fails, nothing is recorded.
Repeating the command runs the job again only if its inputs, code or options have changed.

Examples:
  $ weir run --in /logs --out /logs.sorted -- sort -o {out} {in}
  $ weir run --in /logs --out /logs.gz --stdout -- gzip -n -c {in}
  $ weir run --name split --in /raw --out /parts/ -- python split.py {in} {out}
  $ weir run --trace -- sort -o /mnt/weir/logs.sorted /mnt/weir/logs`,
    )
    .action(async (argv: string[], options: JobOptions & { readonly trace?: true }) => {
      if (options.trace !== true) {
        const definition = await lineageOf(argv, options, context);
        return withClient(context, options, (client, output) =>
          run(definition, options, { client, context, output }),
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

async function run(
  definition: LineageDefinition,
  options: JobOptions,
  { client, context, output }: { client: WeirClient; context: CliContext; output: Output },
): Promise<void> {
  let running: Task | undefined;
  const task: Task = {
    label: "Running",
    unit: "jobs",
    poll: async (progress) => running?.poll?.(progress),
  };
  const { id, action } = await withProgress(context, options, task, () =>
    client.jobs.run(definition, {
      onSubmit: (job) => (running = jobsTask(task.label, client, job.id)),
    }),
  );
  const lineage = await client.lineages.get(id);
  if (action !== "unchanged") printLineage(output, lineage);
  else printResult(output, lineageValue(lineage), () => `Lineage ${id} is up to date`);
}
