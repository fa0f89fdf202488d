/** `weir run`: a program on a worker, recorded, so that what it makes can be made again. */
import { type Command, Option } from "commander";
import { hasCode } from "../../../lib/errors.ts";
import { type CliContext, withClient, withCommonOptions } from "../../context.ts";
import { answer } from "../../output.ts";
import { type JobOptions, lineageOf, withJobOptions } from "./job-options.ts";
import { lineageSheet, lineageValue } from "./lineage.ts";
import { runTraced } from "./trace.ts";

export function registerRun(program: Command, context: CliContext): void {
  withJobOptions(withCommonOptions(program.command("run <argv...>")))
    .description(
      "run a program on a worker that makes files of files, and record it: a lost output is made again when it is read",
    )
    .addOption(
      new Option(
        "--trace",
        "find inputs and outputs by running it here first, on the mount",
      ).conflicts(["out", "stdout", "unique"]),
    )
    .addHelpText(
      "after",
      `
{in}, {out}, {in:N}, {out:N} stand for the paths of inputs and outputs in the job. Where it fails nothing is recorded.

Examples:
  $ weir run --in /logs --out /logs.sorted -- sort -o {out} {in}
  $ weir run --in /logs --out /logs.gz --stdout -- gzip -n -c {in}
  $ weir run --trace -- sort -o /mnt/weir/logs.sorted /mnt/weir/logs`,
    )
    .action((argv: string[], options: JobOptions & { readonly trace?: true }) => {
      if (options.trace === true) {
        return withClient(context, options, async (client, output) => {
          const done = await runTraced(argv, options, { client, context });
          answer(output, lineageValue(done), () => lineageSheet(done));
        });
      }
      const lineage = lineageOf(argv, options);
      return withClient(context, options, async (client, output) => {
        const id = await client.lineages.record(lineage);
        try {
          const done = await client.lineages.run(id);
          answer(output, lineageValue(done), () => lineageSheet(done));
        } catch (error) {
          // Its outputs would stand in the way of the next try. If it was made after all, the masters keep it.
          const isOver = hasCode(error, "JobFailed", "Lost", "Unavailable");
          if (isOver) await client.lineages.delete(id).catch(() => undefined);
          throw error;
        }
      });
    });
}
