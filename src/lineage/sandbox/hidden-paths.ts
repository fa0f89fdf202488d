/** Finds the worker's private files among the directories that sandboxed jobs can read. */
import { lstat, realpath } from "node:fs/promises";
import { join } from "node:path";
import { type Mounted, mountTable } from "../../lib/os/mount-table.ts";
import type { JobView } from "./confinement.ts";
import { pathBelow } from "./mount-tree.ts";

/**
 * File systems that stay out of the sandbox if they are mounted below a visible directory. A Weir
 * mount may act for another user, and its reads would be missing from the job's lineage.
 */
const privateTypes = new Set(["fuse.weir", "fuse.weir-tree", "proc"]);

/**
 * Translates `view.hidden`, the files that jobs must not see, to the paths at which they would
 * appear in the sandbox. Call it for every job, because rotating a credential can change a symbolic
 * link.
 */
export async function locateHidden(view: JobView): Promise<JobView> {
  const resolved = (view.hidden ?? []).map((path) => realpath(path).catch(() => path));
  const mounts = mountTable();
  const aliases = (await Promise.all(resolved)).map((path) => aliasesOf(path, mounts));
  const targets = aliases.flatMap(({ whole }) => whole);
  const privateMounts = [
    ...aliases.flatMap(({ parts }) => parts),
    ...mounts.filter(({ type }) => privateTypes.has(type)).map(({ mountPoint }) => mountPoint),
  ];
  const hidden = new Set<string>();
  for (const path of view.paths) {
    // Only real directories can expose private files. For a symbolic link, the sandbox copies the
    // link and does not mount its target.
    if ((await lstat(path).catch(() => undefined))?.isDirectory() !== true) continue;
    // Entering the directory triggers an automount, which the sandbox's private namespace cannot.
    await lstat(`${path}/.`).catch(() => undefined);
    const source = await realpath(path);
    for (const target of [...targets, ...privateMounts.filter((each) => each !== source)]) {
      const below = pathBelow(source, target);
      if (below !== undefined) hidden.add(await firstClosed(path, below));
    }
  }
  return { ...view, hidden: [...hidden] };
}

/** Returns the paths at which bind mounts show all of `path`, including itself, or parts of it. */
function aliasesOf(path: string, mounts: readonly Mounted[]): { whole: string[]; parts: string[] } {
  const own = mounts
    .filter(({ mountPoint }) => pathBelow(mountPoint, path) !== undefined)
    .toSorted((a, b) => a.mountPoint.length - b.mountPoint.length)
    .at(-1);
  const aliases = { whole: [path], parts: [] as string[] };
  if (own === undefined) return aliases;
  const inFileSystem = join(own.root ?? "/", pathBelow(own.mountPoint, path)!);
  for (const { device, root = "/", mountPoint } of mounts) {
    if (device !== own.device) continue;
    const below = pathBelow(root, inFileSystem);
    if (below !== undefined) aliases.whole.push(join(mountPoint, below));
    else if (pathBelow(inFileSystem, root) !== undefined) aliases.parts.push(mountPoint);
  }
  return aliases;
}

/**
 * Returns the path that the sandbox must cover to hide `directory/below` from a job. If an ancestor
 * is accessible only to its owner, returns the topmost such ancestor instead. Covering it with an
 * empty directory lets the job reach any of its own files that are mounted below it.
 */
async function firstClosed(directory: string, below: string): Promise<string> {
  let path = directory;
  // The last name is not examined, because it may be a mount that hangs.
  for (const name of below.split("/").slice(0, -1)) {
    path = join(path, name);
    const stat = await lstat(path).catch(() => undefined);
    if (stat !== undefined && (stat.mode & 0o011) === 0) return path;
  }
  return join(directory, below);
}
