/** Set-up and clean-up steps shared by all job runners. */
import {
  chmod,
  chown,
  type FileHandle,
  lchown,
  lstat,
  mkdir,
  open,
  readdir,
} from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { WeirError } from "../lib/errors.ts";
import { quoteJobOutput } from "../lib/job-output.ts";
import { defaultJobPath } from "../rpc/protocol/lineage/job-validation.ts";
import type { Job } from "../rpc/protocol/lineage/jobs.ts";
import { codePathsOf, withCopiedPaths, workingDirectoryOf } from "./code-tree.ts";
import { candidatesOf } from "./find-program.ts";
import type { JobStart } from "./sandbox/confinement.ts";
import { hostPath, mountTreeOf, pathBelow, seenPath, treeOf } from "./sandbox/mount-tree.ts";
import { commandOf, fileVariables } from "./placeholders.ts";
import { removeTrees } from "./remove-trees.ts";
import type { JobUser, JobAttempt, JobFile, JobOutcome } from "./runner.ts";

/**
 * Builds a job's command, directory and environment, without resolving the program's path. `tmp` is
 * the default for TMPDIR.
 * @throws WeirError `InvalidArgument` for a missing program name or an unmatched placeholder
 */
export function startOf(
  attempt: JobAttempt,
  tmp = attempt.directory,
): JobStart & { readonly searchPath: string } {
  const job = withCopiedPaths(attempt);
  const mount = mountTreeOf(attempt);
  const files = {
    in: attempt.inputs.map(({ path, glob }) => join(seenPath(path, mount), glob?.pattern ?? "")),
    matches: attempt.inputs.map(({ path, glob }) => {
      const base = seenPath(path, mount);
      return glob?.matches.map((match) => join(base, match));
    }),
    out: attempt.outputs.map(({ path }) => seenPath(path, mount)),
  };
  // Fixed defaults make results reproducible on any machine. The job can override them.
  const environment = {
    PATH: defaultJobPath,
    HOME: attempt.directory,
    TMPDIR: tmp,
    LANG: "C.UTF-8",
    TZ: "UTC",
    // Python holds back up to 8 KiB of what it prints to a pipe.
    ...(job.captureStdout ? {} : { PYTHONUNBUFFERED: "1" }),
    ...job.environment,
  };
  return {
    command: commandOf(job, files),
    directory: workingDirectoryOf(attempt),
    mount,
    environment,
    variables: {
      ...fileVariables(files),
      ...(attempt.checkpointDirectory && { WEIR_CHECKPOINT_DIR: attempt.checkpointDirectory }),
      ...(attempt.weirPaths && { WEIR_JOB_FILES: fileMapPath(attempt) }),
    },
    searchPath: environment.PATH,
  };
}

/** Returns the host paths at which the job's program may be. */
export function programPathsOf(attempt: JobAttempt): string[] {
  const start = startOf(attempt);
  return candidatesOf(start.command[0], start).map((path) => hostPath(path, start.mount));
}

/** Returns the host paths of a job's outputs, code and working directory, and of what it was traced to make. */
export function writtenPathsOf(attempt: JobAttempt): string[] {
  const { job, root, outputs } = attempt;
  const { made = [], placeholders = [] } = job.mount?.trace ?? {};
  const seen = [workingDirectoryOf(attempt), ...codePathsOf(attempt)];
  return [
    ...outputs.map(({ path }) => path),
    ...seen.map((path) => hostPath(path, mountTreeOf(attempt))),
    ...[...made, ...placeholders].map((path) => join(treeOf(root), path)),
  ];
}

/**
 * Makes the job's program executable if it is an input, since objects in a bucket have no such bit. Call
 * it while only the worker can enter the job's directories.
 */
export async function allowInputAsProgram(attempt: JobAttempt): Promise<void> {
  const { command, directory, mount } = startOf(attempt);
  const path = hostPath(resolve(directory, command[0]), mount);
  if (!command[0].includes("/") || pathBelow(treeOf(attempt.root), path) === undefined) return;
  const stat = await lstat(path).catch(() => undefined);
  if (stat?.isFile() === true) await chmod(path, stat.mode | 0o100);
}

function fileMapPath({ root }: JobAttempt): string {
  return join(root, "files.json");
}

/**
 * Tells client libraries where the job has the copy of each declared path, so that they can serve
 * `weir://` without credentials or a network.
 */
async function writeFileMap(attempt: JobAttempt, user: JobUser | undefined): Promise<void> {
  const { weirPaths } = attempt;
  if (weirPaths === undefined) return;
  const mount = mountTreeOf(attempt);
  const mapOf = (side: "inputs" | "outputs") =>
    attempt[side].map(({ path, isDirectory = false }, i) => ({
      path: weirPaths[side][i],
      local: seenPath(path, mount),
      isDirectory,
    }));
  const file = await createFor(user, fileMapPath(attempt));
  await file
    .writeFile(JSON.stringify({ inputs: mapOf("inputs"), outputs: mapOf("outputs") }))
    .finally(() => file.close());
}

/** Creates the job's working directory and makes `user`, if given, the owner of its files. */
export async function prepareDirectory(
  attempt: JobAttempt,
  startsIn: string,
  user: JobUser | undefined,
): Promise<void> {
  const mount = mountTreeOf(attempt);
  await mkdir(hostPath(startsIn, mount), { recursive: true });
  await writeFileMap(attempt, user);
  if (user === undefined) return;
  await chownTree(Buffer.from(treeOf(attempt.root)), user);
  // Children come first. Another job of that user could otherwise replace one with a symlink.
  const { directory } = attempt;
  for (let at = mount ? directory : startsIn; at.startsWith(directory); at = dirname(at))
    await chown(at, user.uid, user.gid);
}

/**
 * Changes the owner of a directory tree. The root comes last, so that the new owner cannot enter
 * the tree until all of it has been processed. Paths are bytes, because names need not be UTF-8.
 */
export async function chownTree(tree: Buffer, user: JobUser): Promise<void> {
  for (const entry of await readdir(tree, { encoding: "latin1", withFileTypes: true })) {
    const path = Buffer.concat([tree, Buffer.from(`/${entry.name}`, "latin1")]);
    await (entry.isDirectory() ? chownTree(path, user) : lchown(path, user.uid, user.gid));
  }
  await chown(tree, user.uid, user.gid);
}

/**
 * Makes root the owner of a finished job's directories, parents first. Otherwise other processes of
 * the job's user could swap in symlinks while the worker reads the outputs. A directory output keeps
 * its modes; the worker follows no link in it.
 * @throws WeirError `JobFailed` if a parent directory of an output is a symlink
 */
export async function reclaimTree({ root, outputs }: JobAttempt): Promise<void> {
  // Keep paths as raw bytes. Decoding would alter a name that is not valid UTF-8, and the job could
  // have planted a symlink under the altered name.
  const directories = [Buffer.from(treeOf(root))];
  const skipped = new Set(outputs.map(({ path }) => Buffer.from(path).toString("latin1")));
  for (const directory of directories) {
    await chown(directory, 0, 0);
    await chmod(directory, 0o700);
    for (const entry of await readdir(directory, { encoding: "latin1", withFileTypes: true })) {
      const path = Buffer.concat([directory, Buffer.from(`/${entry.name}`, "latin1")]);
      if (entry.isDirectory() && !skipped.has(path.toString("latin1"))) directories.push(path);
      if (!entry.isSymbolicLink()) continue;
      const output = outputs.find((each) => each.path.startsWith(`${path.toString()}/`));
      if (output === undefined) continue;
      const message = `Cannot use the output "${output.path}": its path contains a symbolic link`;
      throw new WeirError("JobFailed", message);
    }
  }
}

/**
 * Returns the file that captures standard output, or undefined if it is not captured.
 * @throws WeirError `InvalidArgument` unless the job's first output is a file
 */
export function capturePath({ job, outputs: [first] }: JobAttempt): string | undefined {
  if (!job.captureStdout) return undefined;
  if (first !== undefined && first.isDirectory !== true) return first.path;
  const reason = first === undefined ? "the job has no output" : "its first output is a directory";
  throw new WeirError(
    "InvalidArgument",
    `Cannot run "${programOf(job)}": its standard output is to be captured, but ${reason}`,
  );
}

/** Creates a file that only the job and the worker can open. The caller closes it. */
export async function createFor(user: JobUser | undefined, path: string): Promise<FileHandle> {
  const file = await open(path, "wx", 0o600);
  if (user !== undefined) await file.chown(user.uid, user.gid);
  return file;
}

/**
 * Verifies the outputs of a successful job, or removes those of a failed one.
 * @throws WeirError `Cancelled` if aborted; `JobFailed` if an output is missing after status 0
 */
export async function conclude(attempt: JobAttempt, outcome: JobOutcome): Promise<JobOutcome> {
  if (outcome.exitCode !== 0 || attempt.signal.aborted) {
    await removeOutputs(attempt, outcome.exitCode);
    // Report a cancellation even if the exit status is 0, because a terminated program may exit
    // with 0 without having finished.
    throwIfCancelled(attempt);
    return outcome;
  }
  await attempt.onSuccess?.();
  const program = programOf(attempt.job);
  for (const output of attempt.outputs) await requireOutput(output, program, outcome.stderrTail);
  return outcome;
}

/** Removes the job's whole tree. Removing outputs by path could follow a symlink that it planted. */
export async function removeOutputs(
  attempt: JobAttempt,
  exitCode?: number,
  error?: unknown,
): Promise<void> {
  await attempt.onFailure?.(exitCode, error);
  await removeTrees(treeOf(attempt.root));
}

/** Returns the program name to show in messages. */
export function programOf({ argv, shell }: Job): string {
  return shell === true ? "/bin/sh" : (argv[0] ?? "");
}

async function requireOutput(
  { path, isDirectory = false }: JobFile,
  program: string,
  stderrTail: string,
): Promise<void> {
  const stat = await lstat(path).catch(() => undefined);
  if (isDirectory ? stat?.isDirectory() : stat?.isFile()) return;
  const expected = isDirectory ? "a directory" : "a regular file";
  const hint = stat?.isDirectory() ? '; declare a directory output with a final "/"' : "";
  const problem =
    stat === undefined ? "did not write" : `created something other than ${expected} at`;
  const detail = quoteJobOutput("error", stderrTail);
  throw new WeirError(
    "JobFailed",
    `Cannot use the outputs of "${program}": it exited with 0 and ${problem} "${path}"${hint}${detail}`,
  );
}

/** @throws WeirError `Cancelled` if the attempt was aborted */
export function throwIfCancelled({ job, signal }: JobAttempt): void {
  if (!signal.aborted) return;
  const cause: unknown = signal.reason;
  throw new WeirError("Cancelled", `Cannot run "${programOf(job)}": the attempt was cancelled`, {
    cause,
  });
}
