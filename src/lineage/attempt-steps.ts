/** What every runner does before a job begins and after it has ended, wherever it runs in between. */
import { chown, type FileHandle, lstat, mkdir, open, readdir } from "node:fs/promises";
import { dirname, join } from "node:path";
import { WeirError } from "../lib/errors.ts";
import type { Job } from "../rpc/protocol/namespace.ts";
import type { JobStart, JobUser } from "./confinement.ts";
import { hostPath, mountTreeOf, seenPath } from "./mount-tree.ts";
import { commandOf, fileVariables } from "./placeholders.ts";
import { removeTrees } from "./remove-trees.ts";
import type { JobAttempt, JobOutcome } from "./runner.ts";

/** PATH of jobs, unless their environment says another. */
const usualPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/**
 * How the job is to be started; its program is not looked for yet.
 * @throws WeirError `InvalidArgument` for a job without a program, or a placeholder without its file
 */
export function startOf(
  attempt: JobAttempt,
  searchPath = usualPath,
): JobStart & { readonly searchPath: string } {
  const { job } = attempt;
  const mount = mountTreeOf(attempt);
  const files = {
    in: attempt.inputs.map(({ path }) => seenPath(path, mount)),
    out: attempt.outputs.map(({ path }) => seenPath(path, mount)),
  };
  // Equal wherever the job runs, so that equal inputs make equal outputs; the job may say otherwise.
  const environment = {
    PATH: searchPath,
    ...{ HOME: attempt.directory, TMPDIR: attempt.directory, LANG: "C.UTF-8", TZ: "UTC" },
    ...job.environment,
  };
  return {
    command: commandOf(job, files),
    directory:
      job.directory === undefined
        ? attempt.directory
        : join(mount?.point ?? attempt.directory, job.directory),
    mount,
    ...{ environment, variables: fileVariables(files), searchPath: environment.PATH },
  };
}

/** Makes the directory in which the job starts, and gives its files to `user`, if it has one of its own. */
export async function handOver(
  attempt: JobAttempt,
  startsIn: string,
  user: JobUser | undefined,
): Promise<void> {
  const mount = mountTreeOf(attempt);
  await mkdir(hostPath(startsIn, mount), { recursive: true });
  if (user === undefined) return;
  const paths =
    mount === undefined
      ? ownPaths(attempt, startsIn)
      : [...(await allOf(mount.tree)), attempt.directory];
  for (const path of paths) await chown(path, user.uid, user.gid);
}

/** What is in a tree, and then the tree itself, which nobody else can enter before. */
async function allOf(tree: string): Promise<string[]> {
  return [...(await readdir(tree, { recursive: true })), ""].map((path) => join(tree, path));
}

/**
 * The file that takes standard output; undefined: nobody wants that.
 * @throws WeirError `InvalidArgument` when the job has no output for it
 */
export function capturePath({ job, outputs: [first] }: JobAttempt): string | undefined {
  if (!job.captureStdout) return undefined;
  if (first !== undefined) return first.path;
  throw new WeirError(
    "InvalidArgument",
    `Cannot run "${programOf(job)}": its standard output is to be captured, but the job has no output`,
  );
}

/** A new file that only the job and the worker can open. The caller closes it. */
export async function createFor(user: JobUser | undefined, path: string): Promise<FileHandle> {
  const file = await open(path, "wx", 0o600);
  if (user !== undefined) await file.chown(user.uid, user.gid);
  return file;
}

/**
 * The outcome of a job that has ended, once all its outputs are there or, if it has failed, none is.
 * @throws WeirError `Cancelled` after the signal; `JobFailed` for an output that is missing after status 0
 */
export async function conclude(attempt: JobAttempt, outcome: JobOutcome): Promise<JobOutcome> {
  if (outcome.exitCode !== 0 || attempt.signal.aborted) {
    await removeOutputs(attempt);
    // A program may end with 0 when it is told to end, whatever it has left undone.
    refuseIfAborted(attempt);
    return outcome;
  }
  const program = programOf(attempt.job);
  for (const { path } of attempt.outputs) await assertMade(path, program, outcome.stderrTail);
  return outcome;
}

export function removeOutputs(attempt: JobAttempt): Promise<void> {
  const mount = mountTreeOf(attempt);
  // There the job may have put a link to anything on the way to an output.
  if (mount !== undefined) return removeTrees(mount.tree);
  return removeTrees(...attempt.outputs.map(({ path }) => path));
}

/** What a job runs, for people. */
export function programOf({ argv, shell }: Job): string {
  return shell === true ? "/bin/sh" : (argv[0] ?? "");
}

/**
 * What is to belong to a job's user, in the order in which it is given away: its files, and the directories in which it writes. What
 * lies in a directory comes before that: in one that is the user's already, another job of his could put a link to anything.
 */
export function ownPaths(
  { inputs, outputs, directory }: Pick<JobAttempt, "inputs" | "outputs" | "directory">,
  startsIn: string,
): readonly string[] {
  const paths = new Set([directory]);
  for (let at = startsIn; at !== directory; at = dirname(at)) paths.add(at);
  for (const { path } of inputs) paths.add(path).add(dirname(path));
  for (const { path } of outputs) paths.add(dirname(path));
  return [...paths].sort((one, other) => other.length - one.length);
}

async function assertMade(output: string, program: string, stderrTail: string): Promise<void> {
  const stat = await lstat(output).catch(() => undefined);
  if (stat?.isFile() === true) return;
  const what = stat === undefined ? "did not write" : "made something that is no regular file of";
  const said = stderrTail === "" ? "" : `; its standard error ended with: ${stderrTail.trim()}`;
  throw new WeirError(
    "JobFailed",
    `Cannot use the outputs of "${program}": it exited with 0 and ${what} "${output}"${said}`,
  );
}

/** @throws WeirError `Cancelled` after the signal */
export function refuseIfAborted({ job, signal }: JobAttempt): void {
  if (!signal.aborted) return;
  const cause: unknown = signal.reason;
  throw new WeirError("Cancelled", `Cannot run "${programOf(job)}": the attempt was cancelled`, {
    cause,
  });
}
