/** `weir fs sync` and `load --metadata-only`: read metadata from the UFS. */
import type { TreeSyncProgress } from "../../../client/admin/tree-sync.ts";
import type { CliContext, CommonOptions, AddCommand } from "../../context.ts";
import { withPaths } from "../../attempt.ts";
import { printResult, countOf, countText, joinParts } from "../../format/output.ts";
import { parsePath, showPath, showMessage } from "../../paths.ts";
import { withProgress } from "../../progress/progress.ts";
import { walkingTask } from "../../progress/tasks.ts";
import { Option } from "commander";
import { type SourceFlags, sourceOf, withSourceOptions } from "./data-set.ts";
import { readerLines } from "./generation-readers.ts";
import { quoteName } from "../../../lib/printable.ts";

type SyncFlags = CommonOptions & SourceFlags & { recursive?: true; fromListing?: true };

export function registerSync(command: AddCommand, context: CliContext): void {
  const sync = command(
    "sync <path>",
    "Refresh metadata from the UFS to pick up added, changed and removed files",
    [
      "sync /data/report.csv",
      "sync --recursive /data",
      "sync --recursive --json /data",
      "sync /images --from-inventory s3://reports/training/daily/2026-03-01T01-00Z/manifest.json",
    ],
  ).option(
    "-r, --recursive",
    "Sync subdirectories recursively; a data set is always synced as a whole",
  );
  withSourceOptions(sync)
    .addOption(
      new Option(
        "--from-listing",
        "Index all of a data set's UFS again, instead of a list or an inventory",
      ).conflicts(["fromList", "fromInventory"]),
    )
    .action((path: string, options: SyncFlags) =>
      walk(context, path, options, { verb: "sync", known: "stale" }),
    );
}

/** Loads the metadata of a tree from the UFS, skipping directories already loaded. */
export function loadMetadata(
  context: CliContext,
  path: string,
  options: CommonOptions,
): Promise<void> {
  return walk(context, path, { ...options, recursive: true }, { verb: "load", known: "enough" });
}

async function walk(
  context: CliContext,
  path: string,
  options: SyncFlags,
  { verb, known }: { readonly verb: string; readonly known: "enough" | "stale" },
): Promise<void> {
  const signal = context.interruption();
  await withPaths(context, options, [verb, path], async (client, output) => {
    const { recursive } = options;
    const at = parsePath(path);
    // The size of the tree before the sync is the best estimate of its size in the UFS.
    const task =
      recursive === true
        ? walkingTask("Syncing", client, at)
        : { label: "Syncing", unit: "entries" };
    const done = await withProgress(context, options, task, (progress) => {
      const onProgress = ({ names }: TreeSyncProgress) => progress.update({ done: names });
      const source = options.fromListing ? "listing" : sourceOf(options);
      return client.sync(at, { recursive, known, source, signal, onProgress });
    });
    const failures = done.failures.map((each) => ({ ...each, path: showPath(each.path) }));
    const dataSets = done.dataSets?.map((each) => ({ ...each, path: showPath(each.path) }));
    printResult(output, { path, ...done, dataSets, failures }, () => [
      summaryOf(done),
      ...(dataSets ?? []).flatMap((each) => [
        each.isRolledBack
          ? `${quoteName(each.path)} stays rolled back to generation ${each.generation}; to end that, sync it by itself`
          : `Generation ${each.generation} of ${quoteName(each.path)} is current`,
        ...readerLines(each.readers),
      ]),
      ...failures.map((each) => `${quoteName(each.path)}: ${showMessage(each.message)}`),
      ...(done.failed > failures.length
        ? [`and ${countText(done.failed - failures.length)} more`]
        : []),
    ]);
    if (done.failed > 0) context.setExitCode(1);
  });
}

function summaryOf(progress: TreeSyncProgress): string {
  const { directories, names, added, changed, removed, kept, failed } = progress;
  return joinParts([
    countOf(directories, "directory", "directories"),
    countOf(names, "name"),
    `${countText(added)} added`,
    `${countText(changed)} changed`,
    `${countText(removed)} removed`,
    kept > 0 && `${countText(kept)} retained although not in the UFS`,
    progress.skipped !== undefined && `${countText(progress.skipped)} left out of the data set`,
    progress.uncompared !== undefined &&
      `${countText(progress.uncompared)} not compared with the damaged index`,
    failed > 0 && `${countText(failed)} failed`,
  ]);
}
