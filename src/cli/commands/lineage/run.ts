/** `weir run`: runs a program on a worker and records its lineage. */
import { type Command, Option } from "commander";
import { hasCode } from "../../../lib/errors.ts";
import { type CliContext, withClient, withCommonOptions } from "../../context.ts";
import { type JobOptions, lineageOf, withJobOptions } from "./job-options.ts";
import { printLineage } from "./lineage.ts";
import { runTraced } from "./trace.ts";
import { withProgress } from "../../progress/progress.ts";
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

Examples:
  $ weir run --in /logs --out /logs.sorted -- sort -o {out} {in}
  $ weir run --in /logs --out /logs.gz --stdout -- gzip -n -c {in}
  $ weir run --trace -- sort -o /mnt/weir/logs.sorted /mnt/weir/logs`,
    )
    .action((argv: string[], options: JobOptions & { readonly trace?: true }) => {
      if (options.trace === true) {
        return withClient(context, options, async (client, output) => {
          printLineage(output, await runTraced(argv, options, { client, context }));
        });
      }
      const lineage = lineageOf(argv, options);
      return withClient(context, options, async (client, output) => {
        const id = await withProgress(context, options, { label: "Persisting inputs" }, () =>
          client.lineages.record(lineage),
        );
        try {
          const task = jobsTask("Running", client, id);
          const run = () => client.lineages.run(id);
          printLineage(output, await withProgress(context, options, task, run));
        } catch (error) {
          // Delete the failed job's record, because its output paths would otherwise stay taken and
          // make a retry fail. The masters keep the record if the job succeeded after all.
          const isOver = hasCode(error, "JobFailed", "Lost", "Unavailable");
          if (isOver) await client.lineages.delete(id).catch(() => undefined);
          throw error;
        }
      });
    });
}
