/** `weir run --trace`: runs a program on the local mount and records the files it uses. */
import { adopt, isUnchanged } from "../../../client/admin/adoption.ts";
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import { isWeirMount, mountAt } from "../../../lib/os/mount-table.ts";
import { pathBelow } from "../../../lineage/mount-tree.ts";
import { traceJob } from "../../../lineage/trace/traced-run.ts";
import { validateJob } from "../../../rpc/protocol/job-validation.ts";
import type { LineageInfo } from "../../../rpc/protocol/namespace.ts";
import { type CliContext, configOf } from "../../context.ts";
import { pathInTable } from "../../fuse-mounts/list.ts";
import { parsePath, showPath } from "../../paths.ts";
import { jobOf, type JobOptions } from "./job-options.ts";
import { withProgress } from "../../progress/progress.ts";

/**
 * Runs a program on the local mount, detects the files it reads and writes, and records the job.
 * @throws WeirError `InvalidArgument` if nothing is mounted, or if the program writes no file or
 *   changes an input; also the errors of `traceJob` and `adopt`
 */
export async function runTraced(
  argv: readonly string[],
  options: JobOptions,
  { client, context }: { readonly client: WeirClient; readonly context: CliContext },
): Promise<LineageInfo> {
  const { fuse } = configOf(context, options);
  const point = options.mountPoint ?? fuse.mountPoint;
  const realPoint = await pathInTable(context.cwd, point);
  if (!isWeirMount(mountAt(realPoint)) || fuse.subdirectory !== "/") {
    throw recordError(`expected a mount of the whole namespace at "${point}" (weir fuse mount)`);
  }
  const here = pathBelow(realPoint, context.cwd);
  const directory = options.directory ?? (here === "" ? "." : here);
  const job = { ...jobOf(argv, options), directory, mount: { point, directories: undefined } };
  const validationError = validateJob(job);
  if (validationError !== undefined) throw recordError(validationError);
  const named = (options.in ?? []).map(parsePath);
  const before = await Promise.all(named.map((path) => client.stat(path)));

  const signal = context.interruption();
  const touched = await traceJob(job, signal);
  const areSame = await Promise.all(named.map((path, i) => isUnchanged(client, path, before[i]!)));
  const changed = touched.changed[0] ?? named.find((_, i) => !areSame[i]);
  if (changed !== undefined) {
    throw recordError(`it changed its input "${changed}", so it cannot be run again`);
  }
  // Programs such as databases open their inputs for writing, which makes them look like outputs.
  // Files named with --in are therefore never counted as outputs.
  const written = touched.outputs.filter((path) => !named.includes(path));
  const outputs = await pathsOf(client, "file", written);
  if (outputs.length === 0) throw recordError(`it wrote no file under "${point}"`);
  const inputs = [...new Set([...named, ...(await pathsOf(client, "file", touched.inputs))])];
  const opened = await pathsOf(client, "directory", touched.inputs);
  const listed = (await pathsOf(client, "directory", touched.listed)).map(showPath);
  const trace = { listed, made: touched.made.map(showPath), placeholders: undefined };
  const mount = { point, directories: [...touched.directories, ...opened].map(showPath), trace };
  return withProgress(context, options, { label: "Recording" }, () =>
    adopt(client, { inputs, outputs, job: { ...job, mount } }, signal),
  );
}

/** Returns the paths that exist and are of the given kind. */
async function pathsOf(
  client: WeirClient,
  kind: "file" | "directory",
  paths: readonly string[],
): Promise<string[]> {
  const found: string[] = [];
  for (const path of paths) {
    if ((await client.exists(path)) && (await client.stat(path)).kind === kind) found.push(path);
  }
  return found;
}

function recordError(reason: string): WeirError {
  return new WeirError("InvalidArgument", `Cannot record the program: ${reason}`);
}
