/**
 * Prepares a command typed on this machine to run on a worker: records its code and working
 * directory, and translates paths under the FUSE mount.
 */
import { join, resolve } from "node:path";
import { inflateSync } from "node:zlib";
import { withLocalCode } from "../../../client/lineage/code-snapshots/snapshot.ts";
import type { Config } from "../../../lib/config/config.ts";
import { isWeirMount, mountAt, pathInTable } from "../../../lib/os/mount-table.ts";
import { pathBelow } from "../../../lineage/sandbox/mount-tree.ts";
import { pathWord } from "../../../rpc/protocol/lineage/job-code.ts";
import type { Job } from "../../../rpc/protocol/lineage/jobs.ts";
import type { CliContext } from "../../context.ts";
import { isWithin, showPath } from "../../paths.ts";

/** A FUSE mount of the whole namespace. `realPoint` is `point` with symbolic links resolved. */
export interface LocalMount {
  readonly point: string;
  readonly realPoint: string;
}

export interface LocalSetting extends Pick<CliContext, "cwd" | "environment"> {
  readonly mount: LocalMount | undefined;
  /** The paths given with `--code`. */
  readonly code: readonly string[] | undefined;
}

/** A job and the namespace paths of its files. */
interface Declared {
  readonly job: Job;
  readonly inputs: readonly string[];
  readonly outputs: readonly string[];
}

/** Describes the FUSE mount at `point`. Returns undefined unless it mounts the whole namespace. */
export async function localMount(
  cwd: string,
  fuse: Config["fuse"],
  point = fuse.mountPoint,
): Promise<LocalMount | undefined> {
  if (process.platform !== "linux" || fuse.subdirectory !== "/") return undefined;
  const realPoint = await pathInTable(cwd, point);
  return isWeirMount(mountAt(realPoint)) ? { point, realPoint } : undefined;
}

/**
 * Returns the job with its code snapshot. An argument that names an input or output by its path
 * under the FUSE mount is replaced by a placeholder such as `{in:0}`, which works on every worker.
 * If the job depends on the mount in another way, the worker makes its files appear under the same
 * mount point.
 * @throws WeirError as `withLocalCode`
 */
export async function localJob(declared: Declared, setting: LocalSetting): Promise<Job> {
  const { mount, cwd, code, environment: env } = setting;
  if (mount === undefined) return withLocalCode(declared.job, { cwd, code, env });
  const paths = [...declared.inputs, ...declared.outputs];
  const here = namespacePathOf(".", setting);
  if (declared.job.mount === undefined) {
    // Insert no placeholders if the working directory is inside the mount. Any word could then be
    // mistaken for a relative path, and replacing it could change the command's meaning.
    const argv = here === undefined ? withPlaceholders(declared, setting) : declared.job.argv;
    const words = argv.flatMap((each) => [each, ...(each.match(pathWord) ?? [])]);
    if (!words.some((word) => isDeclared(namespacePathOf(word, setting), paths))) {
      const job = await withLocalCode({ ...declared.job, argv }, { cwd, code, env });
      if (usesPlaceholders({ ...declared, job })) return job;
    }
  }
  const job = { ...declared.job, mount: { point: mount.point, directories: undefined } };
  const local = { cwd: here === undefined ? cwd : join(mount.point, here), code, env };
  return withoutCodeAt(await withLocalCode(job, local), paths);
}

/**
 * Returns the job without the code files that lie in the FUSE mount at or below these namespace
 * paths.
 */
export function withoutCodeAt(job: Job, paths: readonly string[]): Job {
  const files = job.code!.files.filter(({ path }) => {
    const below = pathBelow(job.mount!.point, path);
    return below === undefined || !paths.some((each) => isWithin(`/${below}`, textOf(each)));
  });
  return { ...job, code: { ...job.code!, files } };
}

function textOf(path: string): string {
  return join(showPath(path), ".");
}

/**
 * Returns whether `path` is at or below one of the `declared` paths. A glob stands for its base
 * directory.
 */
function isDeclared(path: string | undefined, declared: readonly string[]): boolean {
  const baseOf = (each: string) => textOf(each).replace(/\/[^/]*[*?[].*/, "") || "/";
  return path !== undefined && declared.some((each) => isWithin(path, baseOf(each)));
}

function namespacePathOf(word: string, { cwd, mount }: LocalSetting): string | undefined {
  const path = resolve(cwd, word);
  const below = pathBelow(mount!.point, path) ?? pathBelow(mount!.realPoint, path);
  return below === undefined ? undefined : `/${below}`;
}

function withPlaceholders({ job, inputs, outputs }: Declared, setting: LocalSetting): string[] {
  const placeholders = new Map([
    ...inputs.map((path, i) => [textOf(path), `{in:${i}}`] as const),
    ...outputs.map((path, i) => [textOf(path), `{out:${i}}`] as const),
  ]);
  return job.argv.map((argument, index) => {
    if ((index === 0 && job.shell === true) || /[*?[]/.test(argument)) return argument;
    const option = /^[\w-]+=/.exec(argument)?.[0] ?? "";
    const found = placeholders.get(namespacePathOf(argument.slice(option.length), setting) ?? "");
    return found === undefined ? argument : option + found + (argument.endsWith("/") ? "/" : "");
  });
}

/**
 * Returns whether the job gets its file paths from Weir, as with `{in}`, instead of hard-coding
 * them.
 */
function usesPlaceholders({ job, inputs }: Declared): boolean {
  const sources = [...job.argv, ...job.code!.files.map(({ data }) => inflateSync(data!))];
  const uses = (side: string) =>
    job.argv.some((each) => each.includes(`{${side}`)) ||
    sources.some(
      (each) => each.includes(`WEIR_${side.toUpperCase()}_`) || each.includes("weir://"),
    );
  return (inputs.length === 0 || uses("in")) && (job.captureStdout || uses("out"));
}
