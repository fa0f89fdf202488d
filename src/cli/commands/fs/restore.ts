/** `weir fs restore`: brings a file or tree back from a versioned bucket's old versions. */
import { expectedTime } from "../../../lib/as-of.ts";
import { withPaths } from "../../attempt.ts";
import type { AddCommand, CliContext, CommonOptions } from "../../context.ts";
import { parseTime } from "../../format/units.ts";
import { parsePath } from "../../paths.ts";
import { followTreeOp } from "../policy/data-jobs.ts";
import { backgroundOption } from "../policy/load-free-persist.ts";

interface Options extends CommonOptions {
  readonly asOf: Date;
  readonly to?: string;
  readonly dryRun?: true;
  readonly background?: true;
}

export function registerRestore(command: AddCommand, context: CliContext): void {
  command("restore <path>", "Bring back a file or tree as it was, from a versioned S3 bucket", [
    'restore /lake/raw --as-of "2h ago" --dry-run',
    'restore /lake/raw --as-of "yesterday 17:00"',
    "restore /lake/a.csv --as-of 2026-03-01T14:30:00Z --to /lake/a-old.csv",
  ])
    .requiredOption("--as-of <time>", `Restore the state at ${expectedTime}`, parseTime)
    .option("--to <path>", "Restore to another path on the same mount, or into DIRECTORY/")
    .option("--dry-run", "Report what would be restored and skipped, and change nothing")
    .option(...backgroundOption)
    .addHelpText(
      "after",
      "\nA time without a zone is local. Newer names stay. The exit status is 1 if anything was\nskipped or has failed. For files under a trash policy, see weir trash restore.",
    )
    .action((path: string, options: Options) =>
      withPaths(context, options, ["restore", path], async (client, output) => {
        const { asOf, dryRun, background: isBackground = false } = options;
        const slash = options.to?.endsWith("/") === true ? "/" : "";
        const to = options.to === undefined ? undefined : parsePath(options.to) + slash;
        const started = await client.treeOps.startRestore(parsePath(path), { asOf, to, dryRun });
        await followTreeOp(context, { client, output, isBackground }, started);
      }),
    );
}
