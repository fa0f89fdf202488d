/** Safely removes files that jobs have created. */
import { execFile } from "node:child_process";
import { promisify } from "node:util";

const run = promisify(execFile);

/**
 * Removes paths recursively, ignoring missing ones. rm(1) traverses by descriptor. Node traverses
 * by path, so a running job could redirect it to host files with a symlink.
 */
export async function removeTrees(...paths: readonly string[]): Promise<void> {
  if (paths.length > 0) await run("rm", ["-rf", "--", ...paths]);
}
