/**
 * `weir fs load|free|persist`. For a tree or glob the masters run a data job, whose
 * progress the command follows. A single file is freed or persisted directly.
 */
import { type Command, Option } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import type { DataJob } from "../../../rpc/protocol/types/tree-ops.ts";
import { withPaths, ignoreMissing } from "../../attempt.ts";
import type { CliContext, CommonOptions, AddCommand } from "../../context.ts";
import { printResult, countOf } from "../../format/output.ts";
import { parsePath } from "../../paths.ts";
import { parseReplicas, parseSize } from "../../format/units.ts";
import { loadMetadata } from "../mounts/sync.ts";
import { registerCached } from "./cached.ts";
import { followTreeOp } from "./data-jobs.ts";
import { loadList } from "./load-list.ts";
import { withProgress } from "../../progress/progress.ts";
import { persistingTask } from "../../progress/tasks.ts";

interface JobOptions extends CommonOptions {
  readonly background?: true;
  /** Maximum transfer rate across all workers, in bytes per second. */
  readonly limit?: number;
}

interface LoadOptions extends JobOptions {
  readonly metadataOnly?: true;
  readonly replicas?: number;
  readonly fromList?: string;
}

export const backgroundOption = [
  "--background",
  "Run in the background; `weir data-jobs ls` shows the progress",
] as const;
export const limitOption = [
  "--limit <size>",
  "Maximum bytes per second across all workers, such as 50MB",
  parseSize,
] as const;

export function registerCaching(command: AddCommand, context: CliContext): void {
  command("load [path]", "Load a file, tree, glob or list of files from the UFS into the cache", [
    "load /data",
    "load '/data/**/*.parquet' --limit 50MB",
    "load --replicas 3 --background /models/current",
    "load --metadata-only /data",
    "load --from-list train.txt /data",
  ])
    .option(...limitOption)
    .option(...backgroundOption)
    .option(
      "--replicas <count>",
      "Cache the data on this many workers, even if it is unpersisted",
      parseReplicas,
    )
    .addOption(
      new Option(
        "--metadata-only",
        "Load only the tree's metadata, not the file contents",
      ).conflicts(["replicas", "limit", "background"]),
    )
    .addOption(
      new Option(
        "--from-list <file>",
        "Load the files named in a local file, one per line, absolute or relative to the path (- is standard input)",
      ).conflicts(["replicas", "limit", "background", "metadataOnly"]),
    )
    .action((path: string | undefined, options: LoadOptions, self: Command) => {
      const { fromList: list } = options;
      if (list !== undefined) return loadList(context, { list, directory: path }, options);
      if (path === undefined) return self.error("error: missing required argument 'path'");
      if (options.metadataOnly === true) return loadMetadata(context, path, options);
      const { replicas } = options;
      return run(context, path, options, {
        what: replicas === undefined ? "load" : "replicate",
        replicas,
      });
    });
  registerCached(command, context);
  command(
    "free <path>",
    "Evict persisted files from the cache, except replicas that a policy requires (see weir policy)",
    ["free /data", "free '/data/2024-*/**'"],
  )
    .option(...backgroundOption)
    .action((path: string, options: JobOptions) =>
      run(context, path, options, { what: "free" }, async (client) => {
        const blockFiles = await client.replicas.free(parsePath(path));
        const text = `Freeing ${countOf(blockFiles, "cached replica")}`;
        return [{ path, blockFiles }, text];
      }),
    );
  command("persist <path>", "Write a file or directory tree to the UFS", [
    "persist /reports/today.csv",
    "persist --wait /reports",
  ])
    .option("--wait", "Wait until the data is persisted")
    .option(...limitOption)
    .action((path: string, options: JobOptions & { wait?: true }) => {
      const { wait = false } = options;
      const jobOptions = wait ? options : { ...options, background: true as const };
      return run(context, path, jobOptions, { what: "persist" }, async (client) => {
        const at = parsePath(path);
        const files = await withProgress(context, options, persistingTask(client, at), () =>
          client.replicas.persist(at, { wait }),
        );
        const text = `${countOf(files, "file")} ${wait ? "persisted" : "queued"}`;
        return [{ path, files, persisted: wait }, text];
      });
    });
}

/**
 * Starts a background job that loads, replicates, frees or persists `path`, and shows its progress.
 * If `path` is a single file and `onFile` is given, calls that instead; it returns the JSON and the
 * text to print.
 */
function run(
  context: CliContext,
  path: string,
  options: JobOptions,
  request: Pick<DataJob, "what" | "replicas">,
  onFile?: (client: WeirClient) => Promise<readonly [object, string]>,
): Promise<void> {
  return withPaths(context, options, [request.what, path], async (client, output) => {
    const { at, pattern } = await splitGlob(client, parsePath(path));
    if (onFile !== undefined && pattern === undefined) {
      // `startDataJob` says why a path is missing.
      const status = await client.stat(at, { follow: true }).catch(ignoreMissing);
      if (status !== undefined && status.kind !== "directory") {
        const [value, text] = await onFile(client);
        printResult(output, value, () => text);
        return;
      }
    }
    const job = { ...request, pattern, bytesPerSecond: options.limit };
    const started = await client.treeOps.startDataJob(at, job);
    const isBackground = options.background === true;
    await followTreeOp(context, { client, output, isBackground }, started);
  });
}

/**
 * Splits a path at the first component that contains `*`, `?` or `[`, into a directory and a glob
 * pattern. A path that exists exactly as written is not treated as a pattern.
 */
async function splitGlob(
  client: WeirClient,
  path: string,
): Promise<{ readonly at: string; readonly pattern: string | undefined }> {
  const names = path.slice(1).split("/");
  const first = names.findIndex((name) => /[*?[]/.test(name));
  const isLiteral = first === -1 || (await client.stat(path).catch(ignoreMissing)) !== undefined;
  if (isLiteral) return { at: path, pattern: undefined };
  return { at: `/${names.slice(0, first).join("/")}`, pattern: names.slice(first).join("/") };
}
