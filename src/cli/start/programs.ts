/** Locates Weir's programs, which run compiled or, in development, through tsx. */
import { nodeArguments, programFile } from "../../lib/package.ts";

export type Program = "master" | "worker" | "fuse" | "cli";

/** Returns a program's entry file, compiled or source to match the current process. */
export function mainOf(program: Program): string {
  return programFile(`${program}/main`);
}

/** Returns the Node arguments that run a program from any working directory. */
export function argumentsOf(program: Program): string[] {
  return nodeArguments(`${program}/main`);
}
