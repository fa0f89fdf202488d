/** Takes snapshots of a job's code on this machine. */
import { createHash } from "node:crypto";
import { readFile, stat } from "node:fs/promises";
import { resolve } from "node:path";
import { deflateSync } from "node:zlib";
import { WeirError } from "../../lib/errors.ts";
import {
  type CodeFile,
  codeLimits,
  codeSizeHint,
  type JobCode,
  validateCode,
} from "../../rpc/protocol/job-code.ts";
import type { Job } from "../../rpc/protocol/namespace.ts";
import { importRoots, namedFiles } from "./discovery.ts";
import { importedFiles } from "./imports.ts";
import { withInterpreter } from "./interpreter.ts";
import { filesBelow, kindAt } from "./local-files.ts";

export interface LocalCodeOptions {
  /** The absolute directory against which relative paths are resolved. */
  readonly cwd: string;
  /** Files and directories to include besides those that the command names. */
  readonly code?: readonly string[] | undefined;
  /** The caller's variables, from which the active virtual or conda environment is taken. */
  readonly env?: Readonly<Record<string, string | undefined>>;
}

/** Builds a snapshot entry from content in memory. `path` must be absolute. */
export function codeFileOf(path: string, content: Uint8Array, isExecutable = false): CodeFile {
  const hash = createHash("sha256").update(content).digest("hex");
  return { path, hash, size: content.length, isExecutable, data: deflateSync(content) };
}

/**
 * Returns the job with its working directory, the active Python environment, and a snapshot of the
 * scripts that it names, the local modules that they import, and `code`.
 * @throws WeirError `InvalidArgument` if a file is unreadable or the code exceeds `codeLimits`
 */
export async function withLocalCode(job: Job, options: LocalCodeOptions): Promise<Job> {
  const { cwd, code = [], env = {} } = options;
  const declared = [...new Set(code.map((path) => resolve(cwd, path)))].sort();
  for (const path of declared) {
    if ((await kindAt(path)) === undefined) throw refusal(`"${path}" is not a file or directory`);
  }
  return snapshot(await withInterpreter(job, cwd, env), {
    directory: resolve(cwd),
    declared,
    files: [],
  });
}

/**
 * Returns a recorded job with the code that is on this machine now. A file that is absent here
 * keeps its recorded version, unless it was removed from a declared directory.
 *
 * The job chooses which local files are read, so never pass another user's job.
 * @throws WeirError as `withLocalCode`
 */
export async function withCurrentCode(job: Job): Promise<Job> {
  return job.code === undefined || job.code.files.length === 0 ? job : snapshot(job, job.code);
}

async function snapshot(job: Job, base: JobCode): Promise<Job> {
  const recorded = new Map(base.files.map((file) => [file.path, file]));
  const files = new Map(recorded);
  const parent = job.directory === undefined ? undefined : job.mount?.point;
  const startsIn = resolve(parent ?? base.directory, job.directory ?? "");
  const named = await namedFiles(job, startsIn);
  const roots = importRoots(job, startsIn, named);
  const paths = new Set(recorded.size === 0 ? named : []);
  for (const path of recorded.keys()) if ((await kindAt(path)) === "file") paths.add(path);
  for (const root of base.declared) {
    if ((await kindAt(root)) === undefined) continue;
    for (const path of recorded.keys()) if (path.startsWith(`${root}/`)) files.delete(path);
    for await (const path of filesBelow(root)) if (paths.add(path).size > codeLimits.files) break;
  }
  for (const path of paths) {
    const { content, isExecutable } = await readCode(path);
    const file = codeFileOf(path, content, isExecutable);
    files.set(path, file);
    const problem = validateCode({ ...base, files: [...files.values()] });
    if (problem !== undefined) throw refusal(problem);
    // Another client may have chosen the recorded files, so unchanged ones must not add to them.
    if (recorded.get(path)?.hash === file.hash) continue;
    for (const each of await importedFiles(path, content.toString(), roots)) paths.add(each);
  }
  const sorted = [...files.keys()].sort().map((path) => files.get(path)!);
  return { ...job, code: { ...base, files: sorted } };
}

async function readCode(path: string): Promise<{ content: Buffer; isExecutable: boolean }> {
  const unreadable = (cause: NodeJS.ErrnoException): never => {
    throw refusal(`"${path}" cannot be read (${cause.code})`, cause);
  };
  const { size, mode } = await stat(path).catch(unreadable);
  if (size > codeLimits.bytes) throw refusal(`"${path}" has ${size} bytes; ${codeSizeHint}`);
  return { content: await readFile(path).catch(unreadable), isExecutable: (mode & 0o111) !== 0 };
}

function refusal(reason: string, cause?: unknown): WeirError {
  return new WeirError("InvalidArgument", `Cannot snapshot the code: ${reason}`, { cause });
}
