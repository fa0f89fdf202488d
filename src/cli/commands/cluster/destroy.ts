/** `weir destroy`: deletes the state of this directory's stopped cluster, after confirmation. */
import type { Command } from "commander";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import { type CliContext, type CommonOptions, outputOf } from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { existsTrusted } from "../../../lib/config/find-config.ts";
import { type Layout, layoutOf } from "../../../lib/config/local-layout.ts";
import { clearLeftovers, removeIfEmpty, wipeState } from "../../start/leftovers.ts";
import { workerNames, workerTiers } from "../../start/local-config.ts";
import { lockHolder, takeLock } from "../../../lib/os/pid-lock.ts";
import { removeTree } from "../../start/remove-tree.ts";
import { savedConfig } from "../../start/saved-state.ts";

export function registerDestroy(program: Command, context: CliContext): void {
  program
    .command("destroy")
    .description("Delete the state that `weir start` keeps for this directory")
    .option("-y, --yes", "Do not ask for confirmation")
    .option("--json", "Print JSON instead of text")
    .addHelpText("after", "\nExamples:\n  $ weir destroy")
    .action(async (options: CommonOptions & { yes?: true }) => {
      const layout = layoutOf(context.cwd);
      if (!existsTrusted(layout.state)) {
        throw new WeirError("NotFound", `Cannot destroy: "${layout.state}" does not exist`);
      }
      if (lockHolder(layout.lock) !== undefined) {
        throw new WeirError("Busy", "Cannot destroy a running cluster. Stop it first: weir stop");
      }
      if (options.yes !== true) await confirm(layout, context);
      const lock = takeLock(layout.lock);
      try {
        await clearLeftovers(layout);
        for (const directory of tierDirectories(layout)) removeTree(directory);
        wipeState(layout);
      } finally {
        lock.release();
      }
      removeIfEmpty(layout.run, layout.state, layout.mountPoint);
      const result = { destroyed: layout.state };
      printResult(outputOf(context, options), result, () => `Deleted ${layout.state}`);
    });
}

async function confirm(layout: Layout, context: CliContext): Promise<void> {
  context.stderr.write(
    `This deletes all metadata, all data that is not persisted, and the files in ${layout.root}.\n` +
      'Directories and buckets that you mounted are not touched.\nType "yes" to continue: ',
  );
  let line = "";
  for await (const chunk of context.stdin) {
    line += Buffer.from(chunk).toString();
    if (line.includes("\n") || line.length > 80) break;
  }
  if (/^y(es)?$/i.test(line.split("\n")[0]!.trim())) return;
  context.stderr.write("\n");
  throw new WeirError("InvalidArgument", "Cannot destroy: not confirmed. In a script, pass --yes");
}

function tierDirectories(layout: Layout): string[] {
  try {
    const config = savedConfig(layout);
    if (config === undefined) return [];
    const tiers = workerNames.flatMap((name) => workerTiers(config, name));
    return tiers.flatMap((tier) => tier.directories);
  } catch (error) {
    // The saved configuration is rejected if the state directory was copied from elsewhere. Its
    // cache directories then belong to the original cluster, so do not delete them.
    if (hasCode(error, "ConfigInvalid", "InvalidArgument")) return [];
    throw error;
  }
}
