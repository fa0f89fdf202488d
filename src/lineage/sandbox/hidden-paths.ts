/** Finds the worker's private files among the directories that sandboxed jobs can read. */
import { lstat, realpath } from "node:fs/promises";
import { join } from "node:path";
import type { JobView } from "./confinement.ts";
import { pathBelow } from "./mount-tree.ts";

/**
 * Translates `view.hidden`, the files that jobs must not see, to the paths at which they would
 * appear in the sandbox. Call it for every job, because rotating a credential can change a symbolic
 * link.
 */
export async function locateHidden(view: JobView): Promise<JobView> {
  const resolved = (view.hidden ?? []).map((path) => realpath(path).catch(() => path));
  const targets = await Promise.all(resolved);
  const hidden: string[] = [];
  for (const path of view.paths) {
    // Only real directories can expose private files. For a symbolic link, the sandbox copies the
    // link and does not mount its target.
    if ((await lstat(path).catch(() => undefined))?.isDirectory() !== true) continue;
    const source = await realpath(path);
    for (const target of targets) {
      const below = pathBelow(source, target);
      if (below !== undefined) hidden.push(await firstClosed(path, below));
    }
  }
  return { ...view, hidden };
}

/**
 * Returns the path that the sandbox must cover to hide `directory/below` from a job. If an ancestor
 * is accessible only to its owner, returns the topmost such ancestor instead. Covering it with an
 * empty directory lets the job reach any of its own files that are mounted below it.
 */
async function firstClosed(directory: string, below: string): Promise<string> {
  let path = directory;
  for (const name of below.split("/")) {
    path = join(path, name);
    const stat = await lstat(path).catch(() => undefined);
    if (stat !== undefined && (stat.mode & 0o011) === 0) break;
  }
  return path;
}
