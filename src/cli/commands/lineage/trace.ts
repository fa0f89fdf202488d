/** `weir run --trace`: runs a program on the local mount and records the files it uses. */
import { basename, join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { adopt, isUnchanged, treeAt } from "../../../client/procedures/adoption.ts";
import type { LineageDefinition } from "../../../client/lineage/lineages.ts";
import type { WeirClient } from "../../../client/client.ts";
import { definitionOf } from "../../../client/lineage/incremental-runs/definition.ts";
import { fromText } from "../../../client/path-names.ts";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import { programOf } from "../../../lineage/attempt-steps.ts";
import { pathBelow } from "../../../lineage/sandbox/mount-tree.ts";
import {
  ancestorsOf,
  inferDirectories,
  type Namespace,
} from "../../../lineage/trace/directories.ts";
import type { TouchedFiles } from "../../../lineage/trace/touched-files.ts";
import { traceJob } from "../../../lineage/trace/traced-run.ts";
import { validateJob } from "../../../rpc/protocol/lineage/job-validation.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { type Job, type LineageInfo, ownsJob } from "../../../rpc/protocol/lineage/jobs.ts";
import { type CliContext, configOf } from "../../context.ts";
import { parsePath, showPath } from "../../paths.ts";
import { withProgress } from "../../progress/progress.ts";
import { jobOf, type JobOptions, settingOf } from "./job-options.ts";
import { localJob, withoutCodeAt } from "./local-job.ts";
import { type LiveOptions, withLocalOutput } from "./logs.ts";

type MountedJob = Job & { readonly mount: NonNullable<Job["mount"]> };

/**
 * Builds the job to trace.
 * @throws WeirError `InvalidArgument` if nothing is mounted, or the job is invalid
 */
export async function jobToTrace(
  argv: readonly string[],
  options: JobOptions,
  context: CliContext,
): Promise<MountedJob> {
  const point = options.mountPoint ?? configOf(context, options).fuse.mountPoint;
  const setting = await settingOf(options, context);
  if (setting.mount === undefined) {
    throw recordError(`expected a mount of the whole namespace at "${point}" (weir fuse mount)`);
  }
  const here = pathBelow(setting.mount.realPoint, context.cwd);
  const directory = options.directory ?? (here === "" ? "." : here);
  const job = { ...jobOf(argv, options), directory, mount: { point, directories: undefined } };
  const validationError = validateJob(job);
  if (validationError !== undefined) throw recordError(validationError);
  const inputs = (options.in ?? []).map(parsePath);
  return { ...(await localJob({ job, inputs, outputs: [] }, setting)), mount: job.mount };
}

/**
 * If this command was traced before, returns the job with the inputs and outputs found then, so
 * that it can rerun on a worker. Tracing it again would overwrite its outputs in place. If those
 * outputs have been removed, deletes the earlier job instead, unless other jobs need it.
 */
export async function tracedBefore(
  client: WeirClient,
  job: MountedJob,
  options: JobOptions,
): Promise<LineageDefinition | undefined> {
  const commandOf = ({ argv, environment, directory, code }: Job) => [
    argv,
    environment,
    directory,
    code?.directory,
  ];
  const limits = { deadlineMs: 30_000, idempotent: true };
  const { caller } = await client.masters.call(
    masterApi.findLineage,
    { name: undefined, outputs: [] },
    limits,
  );
  const isOwn = ({ owner }: LineageInfo) => ownsJob(caller, owner);
  let found: LineageInfo | undefined;
  for await (const each of client.lineages.all()) {
    if (each.job.mount?.trace === undefined || !isOwn(each)) continue;
    const isSame = isDeepStrictEqual(commandOf(each.job), commandOf(job));
    if (options.name !== undefined && each.name !== undefined ? each.name === options.name : isSame)
      found = each;
  }
  if (found === undefined) return undefined;
  const { inputs, outputs } = definitionOf(found);
  if (!(await Promise.all(outputs.map((path) => client.exists(path)))).includes(true)) {
    await client.lineages.delete(found.id).catch(undefinedOn("NotEmpty"));
    return undefined;
  }
  return {
    name: options.name,
    force: options.force,
    inputs: [...new Set([...inputs, ...(options.in ?? []).map(parsePath)])],
    outputs,
    job: withoutCodeAt({ ...job, mount: found.job.mount }, outputs),
  };
}

/**
 * Runs a program on the local mount, detects the files it reads and writes, and records the job.
 * @throws WeirError `InvalidArgument` if the program writes no file or changes an input; also the
 *   errors of `traceJob` and `adopt`
 */
export async function runTraced(
  job: MountedJob,
  options: JobOptions & LiveOptions,
  { client, context }: { readonly client: WeirClient; readonly context: CliContext },
): Promise<LineageInfo> {
  const named = (options.in ?? []).map(parsePath);
  const before = await Promise.all(named.map((path) => treeAt(client, path)));
  const signal = context.interruption();
  const label = options.name ?? basename(programOf(job));
  const touched = await withLocalOutput(context, { ...options, label }, (sink) =>
    traceJob(job, signal, sink),
  );
  const areSame = await Promise.all(named.map((path, i) => isUnchanged(client, path, before[i]!)));
  const changed = touched.changed[0] ?? named.find((_, i) => !areSame[i]);
  if (changed !== undefined) {
    throw recordError(`it changed its input "${changed}", so it cannot be run again`);
  }
  return withProgress(context, options, { label: "Recording" }, async () => {
    const definition = await inferDefinition(client, job, touched, named);
    return adopt(client, { ...definition, name: options.name }, signal);
  });
}

async function inferDefinition(
  client: WeirClient,
  job: MountedJob,
  touched: TouchedFiles,
  named: readonly string[],
): Promise<LineageDefinition> {
  const { point } = job.mount;
  // Programs such as databases open their inputs for writing, which makes them look like outputs.
  // Files named with --in are therefore never counted as outputs.
  const written = await pathsOf(client, "file", outside(named, touched.outputs));
  if (written.length === 0) throw recordError(`it wrote no file under "${point}"`);
  const code = job.code!.files.flatMap(({ path }) => pathBelow(point, path) ?? []);
  const read = outside([...named, ...code.map((path) => fromText(`/${path}`))], touched.inputs);
  const files = await pathsOf(client, "file", read);
  const startsIn = fromText(join("/", job.directory ?? ""));
  const inferred = await inferDirectories(
    { ...touched, inputs: files, outputs: written, startsIn },
    namespaceOf(client),
  );
  const [inputs, outputs] = [[...named, ...inferred.inputs], inferred.outputs];
  const declared = [...inputs, ...outputs];
  const opened = await pathsOf(client, "directory", outside(declared, read));
  const listed = await pathsOf(client, "directory", outside(declared, touched.listed));
  const made = outside(declared, touched.made).map(showPath);
  const trace = { listed: listed.map(showPath), made, placeholders: undefined };
  const directories = [...outside(inputs, touched.directories), ...opened].map(showPath);
  const mount = { point, directories, trace };
  return { inputs, outputs, job: withoutCodeAt({ ...job, mount }, outputs) };
}

/** Returns the paths that are neither one of `roots` nor below one. */
function outside(roots: readonly string[], paths: readonly string[]): string[] {
  const all = new Set(roots.map((root) => join(root, ".")));
  return paths.filter((path) => ![path, ...ancestorsOf(path)].some((each) => all.has(each)));
}

function namespaceOf(client: WeirClient): Namespace {
  return {
    async *list(directory) {
      for await (const { name, status } of client.list(directory)) {
        yield { path: join(directory, name), isDirectory: status.kind === "directory" };
      }
    },
    async isReplaceable(directory) {
      const [own, parent] = await Promise.all([
        client.stat(directory),
        client.stat(join(directory, "..")),
      ]);
      if (own.mountId !== parent.mountId || own.hasAcl === true || own.hasXattrs === true)
        return false;
      return Object.values((await client.policies.get(directory)).own).every(
        (each) => each === undefined,
      );
    },
  };
}

/** Returns the paths that exist and are of the given kind. */
async function pathsOf(
  client: WeirClient,
  kind: "file" | "directory",
  paths: readonly string[],
): Promise<string[]> {
  const found: string[] = [];
  for (const path of paths) {
    const status = await client.stat(path).catch(undefinedOn("NotFound", "NotDirectory"));
    if (status?.kind === kind) found.push(path);
  }
  return found;
}

function recordError(reason: string): WeirError {
  return new WeirError("InvalidArgument", `Cannot record the program: ${reason}`);
}
