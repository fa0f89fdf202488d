/** Where the files of a job lie in the directory of its attempt: each in a directory of its own, or all as on a mount. */
import { isUtf8 } from "node:buffer";
import { chmod, mkdir, realpath, writeFile } from "node:fs/promises";
import { basename, dirname, join, relative } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { mountTreeOf } from "../../lineage/mount-tree.ts";
import type { JobAttempt, JobFile } from "../../lineage/runner.ts";
import type { Job } from "../../rpc/protocol/namespace.ts";

/** Paths are those of the namespace. */
interface RecordedFiles {
  readonly job: Job;
  readonly inputs: readonly { readonly path: string }[];
  readonly outputs: readonly { readonly path: string }[];
}

type JobFiles = Pick<JobAttempt, "inputs" | "outputs">;

/**
 * Makes `root` and the directories in it, and no files but a traced job's placeholders.
 * @throws WeirError `InvalidArgument` for a path that is no UTF-8, where the job is to find it on a mount
 */
export async function makePlaces(
  root: string,
  of: RecordedFiles,
): Promise<Omit<JobAttempt, "job" | "signal">> {
  await makePassage(root);
  const directory = join(root, "work");
  await mkdir(directory, { mode: 0o700 });
  const mount = mountTreeOf({ job: of.job, root });
  if (mount !== undefined) return { root, directory, ...(await inTree(mount.tree, of)) };
  const inputs = await apart(join(root, "in"), of.inputs);
  return { root, directory, inputs, outputs: await apart(join(root, "out"), of.outputs) };
}

/** The job has to pass it whatever the umask says, and cannot change what is directly below. */
async function makePassage(path: string): Promise<void> {
  await mkdir(path, { recursive: true });
  await chmod(path, 0o711);
}

/** `<side>/0/name`: names are kept, since programs look at them. */
async function apart(side: string, files: RecordedFiles["inputs"]): Promise<JobFile[]> {
  await makePassage(side);
  const places: JobFile[] = [];
  for (const [place, { path }] of files.entries()) {
    const below = join(side, String(place));
    await mkdir(below, { mode: 0o700 });
    places.push({ path: join(below, textOf(basename(path)) ?? "file") });
  }
  return places;
}

async function inTree(tree: string, of: RecordedFiles): Promise<JobFiles> {
  // From the root no ".." leads out.
  const within = (path: string) => join(tree, join("/", path));
  const placeOf = ({ path }: { readonly path: string }) => {
    const text = textOf(path);
    if (text !== undefined) return { path: within(text) };
    throw new WeirError("InvalidArgument", `Cannot show "${path}" to the job: it is no UTF-8`);
  };
  const [inputs, outputs] = [of.inputs.map(placeOf), of.outputs.map(placeOf)];
  const above = (files: readonly JobFile[]) => files.map(({ path }) => dirname(path));
  const others = of.job.mount?.directories?.map(within) ?? above(outputs);
  for (const path of new Set([within(of.job.directory ?? ""), ...above(inputs), ...others])) {
    await mkdir(path, { recursive: true, mode: 0o700 });
  }
  for (const path of of.job.mount?.trace?.placeholders ?? []) {
    const staging = path.endsWith("/")
      ? mkdir(within(path), { recursive: true, mode: 0o700 })
      : writeFile(within(path), "", { mode: 0o600 });
    await staging.catch((cause: unknown) => {
      throw new WeirError("JobFailed", `Cannot show "${path}" to the job: record it again`, {
        cause,
      });
    });
  }
  return { inputs, outputs };
}

/** Arguments of programs are text here; undefined for bytes that are none. */
function textOf(name: string): string | undefined {
  const bytes = Buffer.from(name, "latin1");
  return name !== "" && isUtf8(bytes) ? bytes.toString("utf8") : undefined;
}

/**
 * The directories of a tree are the job's: with a link in the place of one, the worker would read what the job cannot see.
 * @throws WeirError `JobFailed`
 */
export async function needNoLinks({
  root,
  outputs,
}: Pick<JobAttempt, "root" | "outputs">): Promise<void> {
  const realRoot = await realpath(root);
  for (const { path } of outputs) {
    if ((await realpath(path)) === join(realRoot, relative(root, path))) continue;
    throw new WeirError(
      "JobFailed",
      `Cannot use the output "${path}": a symbolic link leads to it`,
    );
  }
}
