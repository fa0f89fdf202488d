/** Resolves a job's program as execvp(3) would. */
import { realpath, stat } from "node:fs/promises";
import { isAbsolute, join, resolve } from "node:path";
import { WeirError } from "../lib/errors.ts";
import type { FoundProgram } from "./confinement.ts";
import { hostPath, type MountTree } from "./mount-tree.ts";

export interface ProgramSearch {
  /** The job's working directory. */
  readonly directory: string;
  readonly searchPath: string;
  readonly mount?: MountTree | undefined;
}

/** Returns the normalized absolute candidate paths, in search order. */
export function placesOf(program: string, { directory, searchPath }: ProgramSearch): string[] {
  if (program.includes("/")) return [resolve(directory, program)];
  return searchPath
    .split(":")
    .filter(isAbsolute)
    .map((each) => join(each, program));
}

/** @throws WeirError `JobFailed` if the program is missing or not executable */
export async function findProgram(program: string, search: ProgramSearch): Promise<FoundProgram> {
  let isPresent = false;
  for (const path of placesOf(program, search)) {
    const onHost = hostPath(path, search.mount);
    const found = await stat(onHost).catch(() => undefined);
    if (found?.isFile() !== true) continue;
    isPresent = true;
    if ((found.mode & 0o111) === 0) continue;
    if (onHost !== path) return { path, realPath: path, isInput: true };
    return { path, realPath: await realpath(path) };
  }
  const where = program.includes("/") ? "" : ` in PATH "${search.searchPath}"`;
  const reason = isPresent
    ? "it is not executable"
    : `there is no such program on this worker${where}`;
  throw new WeirError("JobFailed", `Cannot run "${program}": ${reason}`);
}
