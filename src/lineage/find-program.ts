/** The program that a job names, as execvp(3) would find it. */
import { realpath, stat } from "node:fs/promises";
import { isAbsolute, join, resolve } from "node:path";
import { WeirError } from "../lib/errors.ts";
import type { FoundProgram } from "./confinement.ts";
import { hostPath, type MountTree } from "./mount-tree.ts";

export interface ProgramSearch {
  /** Where the job starts. */
  readonly directory: string;
  readonly searchPath: string;
  readonly mount?: MountTree | undefined;
}

/** Where it may be, in the order in which it is looked for, as absolute paths without `..`. */
export function placesOf(program: string, { directory, searchPath }: ProgramSearch): string[] {
  if (program.includes("/")) return [resolve(directory, program)];
  return searchPath
    .split(":")
    .filter(isAbsolute)
    .map((each) => join(each, program));
}

/** @throws WeirError `JobFailed` when there is none, or it may not be executed */
export async function findProgram(program: string, search: ProgramSearch): Promise<FoundProgram> {
  let isThere = false;
  for (const path of placesOf(program, search)) {
    const lying = hostPath(path, search.mount);
    const found = await stat(lying).catch(() => undefined);
    if (found?.isFile() !== true) continue;
    isThere = true;
    if ((found.mode & 0o111) === 0) continue;
    if (lying !== path) return { path, realPath: path, isInput: true };
    return { path, realPath: await realpath(path) };
  }
  const where = program.includes("/") ? "" : ` in PATH "${search.searchPath}"`;
  const why = isThere
    ? "it may not be executed"
    : `there is no such program on this worker${where}`;
  throw new WeirError("JobFailed", `Cannot run "${program}": ${why}`);
}
