/** Safely removes files that jobs have created. */
import { execFile } from "node:child_process";
import { promisify } from "node:util";

const run = promisify(execFile);

/**
 * Removes paths recursively, ignoring missing ones. Uses rm(1) because Node's `fs.rm` traverses by
 * path, so a running job could swap in a symlink and make it delete host files.
 */
export async function removeTrees(...paths: readonly string[]): Promise<void> {
  if (paths.length > 0) await run("rm", ["-rf", "--", ...paths]);
}
