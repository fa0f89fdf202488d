/** Takes snapshots of a job's code on this machine. */
import { createHash } from "node:crypto";
import { readFile, stat } from "node:fs/promises";
import { resolve } from "node:path";
import { deflateSync } from "node:zlib";
import { WeirError } from "../../../lib/errors.ts";
import {
  type CodeFile,
  codeLimits,
  codeSizeHint,
  type JobCode,
  validateCode,
} from "../../../rpc/protocol/lineage/job-code.ts";
import type { Job } from "../../../rpc/protocol/lineage/jobs.ts";
import { type Approval, approvalsIn, approve } from "./approvals.ts";
import { importRoots, namedFiles } from "./discovery.ts";
import { importedFiles } from "./imports.ts";
import { withInterpreter } from "./interpreter.ts";
import { filesBelow, kindAt } from "./local-files.ts";

/** The kernel takes the CR for a part of the interpreter's name, and reports the script as missing. */
const windowsShebang = /^#! *(\S*\/env +)?\S+\r\n/;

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
  const base = { directory: resolve(cwd), declared, files: [] };
  return snapshot(await withInterpreter(job, cwd, env), base, () => true);
}

/**
 * Returns a recorded job with the code that is on this machine now. A file that is absent here
 * keeps its recorded version, unless it was removed from a declared directory.
 * @throws WeirError as `withLocalCode`; `NotPermitted` if a changed file is not on this account's
 *   allowlist for the job's working directory (see approvals.ts)
 */
export async function withCurrentCode(job: Job): Promise<Job> {
  if (job.code === undefined || job.code.files.length === 0) return job;
  const approvals = await approvalsIn(job.code.directory);
  return snapshot(job, job.code, (each) => approvals.has(each));
}

async function snapshot(job: Job, base: JobCode, allows: (use: Approval) => boolean): Promise<Job> {
  const recorded = new Map(base.files.map((file) => [file.path, file]));
  const files = new Map(recorded);
  const parent = job.directory === undefined ? undefined : job.mount?.point;
  const startsIn = resolve(parent ?? base.directory, job.directory ?? "");
  const named = await namedFiles(job, startsIn);
  const roots = importRoots(job, startsIn, named).filter((root) => allows(`imports ${root}`));
  const paths = new Set(recorded.size === 0 ? named : []);
  for (const path of recorded.keys()) if ((await kindAt(path)) === "file") paths.add(path);
  const approved = new Set([...paths, ...base.declared].filter((path) => allows(`code ${path}`)));
  for (const root of base.declared) {
    if ((await kindAt(root)) === undefined) continue;
    for (const path of recorded.keys()) if (path.startsWith(`${root}/`)) files.delete(path);
    for await (const path of filesBelow(root)) {
      if (approved.has(root)) approved.add(path);
      if (paths.add(path).size > codeLimits.files) break;
    }
  }
  for (const path of approved) {
    if (!paths.has(path)) continue;
    const { content, isExecutable } = await readCode(path);
    if (path === resolve(startsIn, job.argv[0] ?? "") && windowsShebang.test(content.toString()))
      throw refusal(`"${path}" has Windows line ends (CRLF); save it with Unix line ends`);
    const file = codeFileOf(path, content, isExecutable);
    files.set(path, file);
    const problem = validateCode({ ...base, files: [...files.values()] });
    if (problem !== undefined) throw refusal(problem);
    // Do not follow the imports of an unchanged file. Another client may have recorded it, and
    // could use its imports to make this client upload more local files.
    if (recorded.get(path)?.hash === file.hash) continue;
    for (const each of await importedFiles(path, content.toString(), roots)) {
      paths.add(each);
      approved.add(each);
    }
  }
  for (const path of paths) {
    if (!approved.has(path)) files.set(path, await requireUnchanged(path, recorded.get(path)));
  }
  if (approved.size > 0) {
    await approve(base.directory, [
      ...[...approved].map((path) => `code ${path}` as const),
      ...roots.map((root) => `imports ${root}` as const),
    ]);
  }
  const sorted = [...files.keys()].sort().map((path) => files.get(path)!);
  return { ...job, code: { ...base, files: sorted } };
}

/**
 * Throws if a local file differs from its recorded version. Silently ignoring the edit would report
 * a stale job as up to date.
 */
async function requireUnchanged(path: string, recorded: CodeFile | undefined): Promise<CodeFile> {
  if (recorded && recorded.hash === codeFileOf(path, (await readCode(path)).content).hash)
    return recorded;
  throw new WeirError(
    "NotPermitted",
    `Cannot use "${path}" as code: the job that names it was not recorded on this machine. Hint: record it again here, or pass --recorded-code. If you do not know the job, revoke your tokens`,
  );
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
