/**
 * Finds the directories that a sandboxed job needs to use its virtual or conda environment.
 *
 * The job chooses these paths and may change them at any time. This module therefore only proposes
 * them: the sandbox checks each directory after it has entered it (confinement.ts).
 */
import { realpath } from "node:fs/promises";
import { dirname, join } from "node:path";
import type { JobView } from "./confinement.ts";
import { lookUp } from "./look-up.ts";
import { pathBelow } from "./mount-tree.ts";
import type { JobUser } from "../runner.ts";

/**
 * Returns the job's environment and the Python installation on which it is based, if they belong to
 * `user` and are not visible yet. `view.hidden` has host paths, which they must not overlap.
 * Nor may they overlap `mounts`, the other paths that the sandbox mounts for the job.
 */
export async function environmentsOf(
  { prefix, mounts = [] }: { prefix: string | undefined; mounts?: readonly string[] },
  user: JobUser,
  view: JobView,
): Promise<string[]> {
  if (prefix === undefined) return [];
  const hidden = await Promise.all(
    (view.hidden ?? []).map((path) => realpath(path).catch(() => path)),
  );
  const host = { ...view, paths: ["/"], hidden: [...hidden, "/proc"] };
  const python = await lookUp(join(prefix, "bin/python"), user, host);
  // Mount the environment even if bin/python is a dangling link. Otherwise a job could use that
  // link to test whether a host path exists.
  const base = python === undefined ? [] : [dirname(dirname(python.realPath))];
  // Creating a mount point below another mount could follow a link that the user controls.
  const mounted = [...view.paths, "/proc", ...mounts];
  const found: string[] = [];
  for (const path of new Set([join(prefix, "."), ...base])) {
    const overlaps = (other: string) =>
      pathBelow(path, other) !== undefined || pathBelow(other, path) !== undefined;
    if ([...mounted, ...hidden, ...found].some(overlaps)) continue;
    if ((await lookUp(path, user, host))?.stats.uid === user.uid) found.push(path);
  }
  return found;
}
