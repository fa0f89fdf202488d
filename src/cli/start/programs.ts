/** How the processes of Weir are called: compiled or, in development, through tsx. */
import { nodeArguments, programFile } from "../../lib/package.ts";

export type Program = "master" | "worker" | "fuse" | "cli";

/** The file to run, as this one is run. */
export function mainOf(program: Program): string {
  return programFile(`${program}/main`);
}

/** Arguments of node that run it, wherever that is. */
export function argumentsOf(program: Program): string[] {
  return nodeArguments(`${program}/main`);
}
