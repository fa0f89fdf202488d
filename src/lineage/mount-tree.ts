/**
 * For jobs that find their files where a mount has them: these lie in a tree below the directory of the attempt, by their paths in the
 * namespace, and the job alone sees that tree at the mount point. A real mount would not do: it has the inputs of now, and shows half
 * an output to all.
 */
import { join, relative } from "node:path";
import type { JobAttempt } from "./runner.ts";

/** Absolute host paths. */
export interface MountTree {
  readonly tree: string;
  readonly point: string;
}

/** Undefined: the job finds its files where they lie. */
export function mountTreeOf({
  job,
  root,
}: Pick<JobAttempt, "job" | "root">): MountTree | undefined {
  return job.mount && { tree: join(root, "tree"), point: job.mount.point };
}

/** The way from a directory down to a path, "" to itself; undefined where it lies elsewhere. */
export function pathBelow(directory: string, path: string): string | undefined {
  const way = relative(directory, path);
  return way === ".." || way.startsWith("../") ? undefined : way;
}

/** Where the job sees what lies at a host path. */
export function seenPath(path: string, mount: MountTree | undefined): string {
  return mount === undefined ? path : moved(path, { from: mount.tree, to: mount.point });
}

/** Where that lies which the job sees at a path. */
export function hostPath(path: string, mount: MountTree | undefined): string {
  return mount === undefined ? path : moved(path, { from: mount.point, to: mount.tree });
}

function moved(path: string, { from, to }: { from: string; to: string }): string {
  const way = pathBelow(from, path);
  return way === undefined ? path : join(to, way);
}
