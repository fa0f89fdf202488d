/**
 * `weir fs load|replicate|free|persist`: where the bytes of files are. Of a whole tree, or all that fits a pattern, the masters see to
 * it in the background, and this command waits and tells how far it is; a single file is freed or persisted at once.
 */
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { hasCode } from "../../../lib/errors.ts";
import type { DataJob } from "../../../rpc/protocol/namespace.ts";
import { withPaths } from "../../attempt.ts";
import type { CliContext, CommonOptions } from "../../context.ts";
import { answer, countOf } from "../../output.ts";
import { parsePath } from "../../paths.ts";
import { parseReplicas, parseSize } from "../../units.ts";
import { loadNames } from "../mounts/sync.ts";
import { followTreeOp } from "./tree.ts";

type FsCommand = (name: string, description: string, examples: readonly string[]) => Command;

interface JobOptions extends CommonOptions {
  readonly background?: true;
  /** Bytes a second. */
  readonly limit?: number;
}

const background = ["--background", "do not wait; see `weir tree ls`"] as const;
export const limitOption = [
  "--limit <size>",
  "move no more than that in a second, all workers together, such as 50MB",
  parseSize,
] as const;

export function registerDataJobs(command: FsCommand, context: CliContext): void {
  command("load <path>", "have workers read what none of them has: a file, a tree, or a pattern", [
    "load /data",
    "load '/data/**/*.parquet' --limit 50MB",
    "load --background /data",
    "load --names /data",
  ])
    .option(...limitOption)
    .option(...background)
    .option("--names", "load the names of a tree from its store alone, and no bytes")
    .action(async (path: string, options: JobOptions & { names?: true }) => {
      if (options.names === true) await loadNames(context, path, options);
      else await run(context, path, options, { what: "load" });
    });
  command(
    "replicate <path>",
    "have several workers have the bytes: of a file, a tree, or a pattern",
    [
      "replicate --replicas 3 /models/current",
      "replicate --replicas 2 '/results/**/*.parquet' --limit 50MB",
    ],
  )
    .requiredOption("--replicas <number>", "how many workers, at least", parseReplicas)
    .option(...limitOption)
    .option(...background)
    .action((path: string, options: JobOptions & { replicas: number }) =>
      run(context, path, options, { what: "replicate", replicas: options.replicas }),
    );
  command(
    "free <path>",
    "drop the cached copies of persisted files, but those that a policy asks for",
    ["free /data", "free '/data/2024-*/**'"],
  )
    .option(...background)
    .action((path: string, options: JobOptions) =>
      run(context, path, options, { what: "free" }, async (client) => {
        const blockFiles = await client.replicas.free(parsePath(path));
        const text = `${countOf(blockFiles, "cached copy is", "cached copies are")} going`;
        return [{ path, blockFiles }, text];
      }),
    );
  command("persist <path>", "write a file, or all below a directory, to the under storage", [
    "persist /reports/today.csv",
    "persist --wait /reports",
  ])
    .option("--wait", "until it is there")
    .option(...limitOption)
    .action((path: string, options: JobOptions & { wait?: true }) => {
      const { wait = false } = options;
      const how = wait ? options : { ...options, background: true as const };
      return run(context, path, how, { what: "persist" }, async (client) => {
        const files = await client.replicas.persist(parsePath(path), { wait });
        const text = `${countOf(files, "file")} ${wait ? "persisted" : "queued"}`;
        return [{ path, files, persisted: wait }, text];
      });
    });
}

/** `ofFile`: what is done with a single file, and what is to be said of it. */
function run(
  context: CliContext,
  path: string,
  options: JobOptions,
  wanted: Pick<DataJob, "what" | "replicas">,
  ofFile?: (client: WeirClient) => Promise<readonly [object, string]>,
): Promise<void> {
  return withPaths(
    context,
    options,
    { verb: wanted.what, subjects: [path] },
    async (client, output) => {
      const { at, pattern } = await placeOf(client, parsePath(path));
      if (ofFile !== undefined && pattern === undefined) {
        const { kind } = await client.stat(at, { follow: true });
        if (kind !== "directory") {
          const [value, text] = await ofFile(client);
          answer(output, value, () => text);
          return;
        }
      }
      const job = { ...wanted, pattern, bytesPerSecond: options.limit };
      const begun = await client.treeOps.startDataJob(at, job);
      const isBackground = options.background === true;
      await followTreeOp(context, { client, output, isBackground }, begun);
    },
  );
}

/** A path that is there means itself, whatever is in its name; else what has `*`, `?` or `[` in it is a pattern. */
async function placeOf(
  client: WeirClient,
  path: string,
): Promise<{ readonly at: string; readonly pattern: string | undefined }> {
  const names = path.slice(1).split("/");
  const first = names.findIndex((name) => /[*?[]/.test(name));
  if (first === -1) return { at: path, pattern: undefined };
  try {
    await client.stat(path);
    return { at: path, pattern: undefined };
  } catch (error) {
    if (!hasCode(error, "NotFound", "NotDirectory")) throw error;
  }
  return { at: `/${names.slice(0, first).join("/")}`, pattern: names.slice(first).join("/") };
}
