/**
 * Lays out a job's scratch directory. Its inputs and outputs are in one tree under their Weir paths,
 * because programs find related files by name, such as an index beside the data.
 */
import { createHash } from "node:crypto";
import { chmod, mkdir, realpath, writeFile } from "node:fs/promises";
import { dirname, join, relative, resolve } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { treeOf } from "../../lineage/sandbox/mount-tree.ts";
import type { JobAttempt, JobFile } from "../../lineage/runner.ts";
import { splitGlob } from "../../rpc/protocol/lineage/inputs.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import { latin1Of, validTextOf } from "../../ufs/paths.ts";

/** A declared input or output. */
interface Declared {
  readonly path: string;
  /** Absent for a file. */
  readonly kind?: "directory" | "glob" | undefined;
}

/**
 * Returns the normalized Weir path of a file or directory. For a glob, returns the directory before
 * its first wildcard.
 */
export function baseOf({ path, kind }: Declared): string {
  return resolve("/", kind === "glob" ? splitGlob(path).base : path);
}

function placeAt(path: string, { kind }: Declared): JobFile {
  return kind === undefined ? { path } : { path, isDirectory: true };
}

/** Returns the directory that must exist for an input or output before the job starts. */
function directoryOf({ path, isDirectory }: JobFile): string {
  return isDirectory === true ? path : dirname(path);
}

/** A job and the Weir paths of its inputs and outputs. */
interface RecordedFiles {
  readonly job: Job;
  readonly inputs: readonly Declared[];
  readonly outputs: readonly Declared[];
}

type JobFiles = Pick<JobAttempt, "inputs" | "outputs">;

/**
 * Creates a job's scratch directory `root` and its subdirectories. For a job recorded with
 * `--trace`, also creates empty stand-ins for files that it only saw in directory listings.
 * @throws WeirError `InvalidArgument` if a job with a mount point has a path that is not UTF-8
 */
export async function createJobDirectories(
  root: string,
  recorded: RecordedFiles,
): Promise<Omit<JobAttempt, "job" | "signal">> {
  await mkdir(root, { recursive: true });
  // The job may traverse this directory, but not modify it.
  await chmod(root, 0o711);
  const [directory, tree] = [join(root, "work"), treeOf(root)];
  for (const each of [directory, tree]) await mkdir(each, { mode: 0o700 });
  return { root, directory, ...(await inTree(tree, recorded)) };
}

/**
 * Creates `path` and its ancestors unless they are in `directories`, and adds them to it. All are byte
 * strings. The mode must not depend on the worker's umask, because cp and tar copy it.
 */
export async function createDirectory(path: string, directories: Set<string>): Promise<void> {
  if (directories.has(path)) return;
  await createDirectory(dirname(path), directories);
  const bytes = Buffer.from(path, "latin1");
  await mkdir(bytes, { recursive: true });
  await chmod(bytes, 0o755);
  directories.add(path);
}

/** Returns a Weir path as text, which an argument must be. A name that is not UTF-8 is replaced. */
function stagedPathOf(path: string, { mount }: Job): string {
  if (mount !== undefined && validTextOf(path) === undefined)
    throw new WeirError("InvalidArgument", `Cannot stage "${path}": it is not valid UTF-8`);
  const standIn = (name: string) =>
    `file-${createHash("sha256").update(name, "latin1").digest("hex").slice(0, 16)}`;
  return path.replace(/[^/]+/g, (name) => validTextOf(name) ?? standIn(name));
}

async function inTree(tree: string, recorded: RecordedFiles): Promise<JobFiles> {
  const { job } = recorded;
  // Resolving against "/" first keeps ".." from escaping the tree.
  const within = (path: string) => resolve(tree + join("/", path));
  const placeOf = (declared: Declared) =>
    placeAt(within(stagedPathOf(baseOf(declared), job)), declared);
  const [inputs, outputs] = [recorded.inputs.map(placeOf), recorded.outputs.map(placeOf)];
  const start = job.mount === undefined ? [] : [within(job.directory ?? "")];
  const others = job.mount?.directories?.map(within) ?? outputs.map(directoryOf);
  // These two keep their modes, even if a forged path names the tree itself.
  const directories = new Set([latin1Of(tree), latin1Of(dirname(tree))]);
  for (const path of [...start, ...inputs.map(directoryOf), ...others])
    await createDirectory(latin1Of(path), directories);
  for (const path of job.mount?.trace?.placeholders ?? []) {
    const staging = path.endsWith("/")
      ? mkdir(within(path), { recursive: true, mode: 0o700 })
      : writeFile(within(path), "", { mode: 0o600 });
    await staging.catch((cause: unknown) => {
      throw new WeirError(
        "JobFailed",
        `Cannot recreate "${path}", which the traced job expects to exist; record the job again`,
        {
          cause,
        },
      );
    });
  }
  return { inputs, outputs };
}

/**
 * Rejects symlinks in output paths, which could make the worker read outside the sandbox.
 * @throws WeirError `JobFailed`
 */
export async function requireNoLinks({
  root,
  outputs,
}: Pick<JobAttempt, "root" | "outputs">): Promise<void> {
  const realRoot = await realpath(root);
  for (const { path } of outputs) {
    if ((await realpath(path)) === join(realRoot, relative(root, path))) continue;
    throw new WeirError(
      "JobFailed",
      `Cannot use the output "${path}": its path contains a symbolic link`,
    );
  }
}
