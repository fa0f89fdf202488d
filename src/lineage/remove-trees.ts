/** Safely removes files that jobs have created. */
import { execFile } from "node:child_process";
import { promisify } from "node:util";

const run = promisify(execFile);

/**
 * Removes paths recursively, ignoring missing ones. Uses rm(1) because Node's `fs.rm` traverses by
 * path, so a running job could swap in a symlink and make it delete host files.
 */
export async function removeTrees(...paths: readonly string[]): Promise<void> {
  if (paths.length === 0) return;
  const remove = () => run("rm", ["-rf", "--", ...paths]);
  try {
    await remove();
  } catch (error) {
    if (process.getuid?.() === 0) throw error;
    // Only root can empty a directory that the job left read-only. A job of a worker that is not
    // root has the worker's uid, so it gains nothing by redirecting chmod.
    await run("chmod", ["-R", "u+rwX", "--", ...paths]).catch(() => undefined);
    await remove();
  }
}
