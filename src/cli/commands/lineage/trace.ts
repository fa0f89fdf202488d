/** `weir run --trace`: a program runs here, on the mount, and is recorded with what it has read and written there. */
import { adopt, isUnchanged } from "../../../client/admin/adoption.ts";
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import { isOfWeir, mountAt } from "../../../lib/os/mount-table.ts";
import { pathBelow } from "../../../lineage/mount-tree.ts";
import { traceJob } from "../../../lineage/trace/traced-run.ts";
import { validateJob } from "../../../rpc/protocol/job-validation.ts";
import type { LineageInfo } from "../../../rpc/protocol/namespace.ts";
import { type CliContext, configOf } from "../../context.ts";
import { pathInTable } from "../../fuse-mounts/seen-mount.ts";
import { parsePath, showPath } from "../../paths.ts";
import { jobOf, type JobOptions } from "./job-options.ts";

/** @throws WeirError `InvalidArgument` without a mount, and for a program that makes nothing or changes what it reads; as `traceJob` and `adopt` */
export async function runTraced(
  argv: readonly string[],
  options: JobOptions,
  { client, context }: { readonly client: WeirClient; readonly context: CliContext },
): Promise<LineageInfo> {
  const { fuse } = configOf(context, options);
  const point = options.mountPoint ?? fuse.mountPoint;
  const realPoint = await pathInTable(context.cwd, point);
  if (!isOfWeir(mountAt(realPoint)) || fuse.subdirectory !== "/") {
    throw refusal(`wanted a mount of the whole namespace at "${point}" (weir fuse mount)`);
  }
  const here = pathBelow(realPoint, context.cwd);
  const directory = options.directory ?? (here === "" ? "." : here);
  const job = { ...jobOf(argv, options), directory, mount: { point, directories: undefined } };
  const validationError = validateJob(job);
  if (validationError !== undefined) throw refusal(validationError);
  const named = (options.in ?? []).map(parsePath);
  const before = await Promise.all(named.map((path) => client.stat(path)));

  const signal = context.interruption();
  const touched = await traceJob(job, signal);
  const areSame = await Promise.all(named.map((path, i) => isUnchanged(client, path, before[i]!)));
  const changed = touched.changed[0] ?? named.find((_, i) => !areSame[i]);
  if (changed !== undefined) {
    throw refusal(`it has changed its input "${changed}", which a second run would need as it was`);
  }
  // Programs open to write what they only read, such as databases: the user says which.
  const written = touched.outputs.filter((path) => !named.includes(path));
  const outputs = await pathsOf(client, "file", written);
  if (outputs.length === 0) throw refusal(`it has left no file below "${point}"`);
  const inputs = [...new Set([...named, ...(await pathsOf(client, "file", touched.inputs))])];
  const opened = await pathsOf(client, "directory", touched.inputs);
  const listed = (await pathsOf(client, "directory", touched.listed)).map(showPath);
  const trace = { listed, made: touched.made.map(showPath), placeholders: undefined };
  const mount = { point, directories: [...touched.directories, ...opened].map(showPath), trace };
  return adopt(client, { inputs, outputs, job: { ...job, mount } }, signal);
}

/** Those of the paths at which the namespace has something of that kind. */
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

function refusal(why: string): WeirError {
  return new WeirError("InvalidArgument", `Cannot record the program: ${why}`);
}
