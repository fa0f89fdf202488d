/** Lays out a job's scratch directory: one directory per file, or a tree that mirrors the mount. */
import { chmod, mkdir, realpath, writeFile } from "node:fs/promises";
import { basename, dirname, join, relative, resolve } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { mountTreeOf } from "../../lineage/sandbox/mount-tree.ts";
import type { JobAttempt, JobFile } from "../../lineage/runner.ts";
import { splitGlob } from "../../rpc/protocol/lineage/inputs.ts";
import type { Job } from "../../rpc/protocol/namespace.ts";
import { validTextOf } from "../../ufs/paths.ts";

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
  await createTraversable(root);
  const directory = join(root, "work");
  await mkdir(directory, { mode: 0o700 });
  const mount = mountTreeOf({ job: recorded.job, root });
  if (mount !== undefined) return { root, directory, ...(await inTree(mount.tree, recorded)) };
  const inputs = await inSeparateDirectories(join(root, "in"), recorded.inputs);
  const outputs = await inSeparateDirectories(join(root, "out"), recorded.outputs);
  return { root, directory, inputs, outputs };
}

/** Creates a directory that the job can traverse but not modify, regardless of umask. */
async function createTraversable(path: string): Promise<void> {
  await mkdir(path, { recursive: true });
  await chmod(path, 0o711);
}

/**
 * Gives each file its own numbered subdirectory of `side`, the input or output directory. Files
 * keep their base names, because programs may depend on them.
 */
async function inSeparateDirectories(
  side: string,
  files: RecordedFiles["inputs"],
): Promise<JobFile[]> {
  await createTraversable(side);
  const places: JobFile[] = [];
  for (const [index, declared] of files.entries()) {
    // Normalize the name, because the client chooses it. A name such as ".." would give the job
    // ownership of the parent directories.
    const name = validTextOf(basename(baseOf(declared))) || "file";
    const place = placeAt(join(side, String(index), name), declared);
    await mkdir(directoryOf(place), { recursive: true, mode: 0o700 });
    places.push(place);
  }
  return places;
}

async function inTree(tree: string, recorded: RecordedFiles): Promise<JobFiles> {
  // Resolving against "/" first keeps ".." from escaping the tree.
  const within = (path: string) => resolve(tree + join("/", path));
  const placeOf = (declared: Declared) => {
    const path = baseOf(declared);
    const text = validTextOf(path);
    if (text) return placeAt(within(text), declared);
    throw new WeirError("InvalidArgument", `Cannot stage "${path}": it is not valid UTF-8`);
  };
  const [inputs, outputs] = [recorded.inputs.map(placeOf), recorded.outputs.map(placeOf)];
  const above = (files: readonly JobFile[]) => files.map(directoryOf);
  const others = recorded.job.mount?.directories?.map(within) ?? above(outputs);
  for (const path of new Set([within(recorded.job.directory ?? ""), ...above(inputs), ...others])) {
    await mkdir(path, { recursive: true, mode: 0o700 });
  }
  for (const path of recorded.job.mount?.trace?.placeholders ?? []) {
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
