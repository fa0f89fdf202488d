/** Resolves a job's program as execvp(3) would. */
import { realpath, stat } from "node:fs/promises";
import { isAbsolute, join, resolve } from "node:path";
import { WeirError } from "../lib/errors.ts";
import { type FoundProgram, type JobView } from "./sandbox/confinement.ts";
import { type FoundFile, lookUp } from "./sandbox/look-up.ts";
import { hostPath, type MountTree, pathBelow } from "./sandbox/mount-tree.ts";
import type { JobFile, JobUser } from "./runner.ts";

export interface ProgramSearch {
  /** The job's working directory. */
  readonly directory: string;
  readonly searchPath: string;
  readonly mount?: MountTree | undefined;
  /**
   * The host paths that the job may see. Only these are searched, so that errors do not reveal
   * which other files exist.
   */
  readonly view?: JobView | undefined;
  /** The user whose permissions apply within `view`. Required with it. */
  readonly user?: JobUser | undefined;
  /** The job's input files. The job may execute them even if they are outside `view`. */
  readonly inputs?: readonly JobFile[];
}

/** Returns the normalized absolute candidate paths, in search order. */
export function candidatesOf(program: string, { directory, searchPath }: ProgramSearch): string[] {
  if (program.includes("/")) return [resolve(directory, program)];
  return searchPath
    .split(":")
    .filter(isAbsolute)
    .map((each) => join(each, program));
}

async function lookUpOnHost(path: string): Promise<FoundFile | undefined> {
  const stats = await stat(path).catch(() => undefined);
  return stats && { stats, realPath: await realpath(path) };
}

/** @throws WeirError `JobFailed` if the program is missing or not executable */
export async function findProgram(program: string, search: ProgramSearch): Promise<FoundProgram> {
  const { view, user, inputs = [] } = search;
  let isPresent = false;
  for (const path of candidatesOf(program, search)) {
    const onHost = hostPath(path, search.mount);
    const isInput =
      onHost !== path || inputs.some((input) => pathBelow(input.path, path) !== undefined);
    const found = await (view === undefined || isInput
      ? lookUpOnHost(onHost)
      : lookUp(path, user!, view));
    if (found?.stats.isFile() !== true) continue;
    isPresent = true;
    if ((found.stats.mode & 0o111) === 0) continue;
    if (isInput) return { path, realPath: path, isInput };
    return { path, realPath: found.realPath };
  }
  const where = program.includes("/") ? "" : ` in PATH "${search.searchPath}"`;
  const reason = isPresent
    ? "it is not executable"
    : `there is no such program on this worker${where}${view === undefined ? "" : " within worker.jobPaths"}`;
  throw new WeirError("JobFailed", `Cannot run "${program}": ${reason}`);
}
