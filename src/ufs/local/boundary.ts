/** Decides which host directories a `file://` UFS may expose. All comparisons use real paths. */
import { lstat, readlink, realpath } from "node:fs/promises";
import { join, relative, resolve } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { latin1Of, quoteUfsPath } from "../paths.ts";

/**
 * The absolute host paths that may be mounted (`roots`) and that may not (`hidden`). If a directory
 * is below both kinds, the longer path decides, and `hidden` wins a tie.
 */
export interface HostBoundary {
  readonly roots: readonly string[];
  readonly hidden: readonly string[];
}

/** Maximum number of symbolic links to follow in one path, as in Linux (path_resolution(7)). */
const maxSymlinks = 40;

/** Returns whether the normalized `path` is `directory` or lies below it. */
export function isWithin(path: string, directory: string): boolean {
  return directory === "/" || path === directory || path.startsWith(`${directory}/`);
}

/**
 * Returns the real path of a UFS root, and the hidden paths relative to it, all in latin1.
 * @throws the system's error, or WeirError `PermissionDenied` if it is outside the boundary
 */
export async function resolveRoot(
  directory: Buffer,
  boundary: HostBoundary | undefined,
  operation: string,
): Promise<{ root: string; hidden: string[] }> {
  if (boundary === undefined) return { root: await realpath(directory, "latin1"), hidden: [] };
  const root = await trustedRealPath(directory.toString("latin1"), operation);
  const realPaths = (paths: readonly string[], real: (path: string) => Promise<string>) =>
    Promise.all(paths.map((path) => real(path).catch(() => latin1Of(resolve(path)))));
  const roots = await realPaths(boundary.roots, (path) => trustedRealPath(latin1Of(path), ""));
  const hidden = await realPaths(boundary.hidden, (path) => realpath(path, "latin1"));
  const longest = (paths: string[]) =>
    Math.max(0, ...paths.filter((path) => isWithin(root, path)).map(({ length }) => length));
  if (longest(roots) > longest(hidden)) {
    const below = hidden.filter((path) => isWithin(path, root));
    return { root, hidden: below.map((path) => relative(root, path)) };
  }
  const reason =
    longest(hidden) > 0
      ? "is private to Weir or to the host (see worker.hiddenPaths)"
      : "is outside the directories that may be mounted. Hint: add it to worker.localRoots on every worker";
  throw new WeirError("PermissionDenied", `${operation}: ${quoteUfsPath(root)} ${reason}`);
}

/**
 * Like realpath(3), but follows only symbolic links owned by uid 0 or by this process's user. A
 * mount's path is resolved again at every restart, so another user's link could redirect the mount.
 */
async function trustedRealPath(path: string, operation: string): Promise<string> {
  const names = path.split("/");
  let real = "/";
  for (let links = 0; names.length > 0;) {
    const next = join(real, names.shift()!);
    const host = Buffer.from(next, "latin1");
    const stat = await lstat(host);
    if (!stat.isSymbolicLink()) {
      real = next;
      continue;
    }
    const isLoop = ++links > maxSymlinks;
    if (isLoop || (stat.uid !== 0 && stat.uid !== process.geteuid?.())) {
      throw new WeirError(
        "PermissionDenied",
        `${operation}: the symbolic link ${quoteUfsPath(next)} ${isLoop ? "is part of a loop" : "belongs to another user"}. Hint: mount the real path`,
      );
    }
    const target = await readlink(host, "latin1");
    if (target.startsWith("/")) real = "/";
    names.unshift(...target.split("/"));
  }
  return real;
}
