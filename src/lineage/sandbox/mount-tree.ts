/**
 * Supports jobs that expect their files under a mount point. The files are placed in a scratch
 * directory, which is bind-mounted at that point for the job only. An ordinary Weir mount would show
 * current inputs instead of the recorded versions, and would expose partial outputs.
 */
import { join, relative } from "node:path";
import type { JobAttempt } from "../runner.ts";

/**
 * The scratch directory with a job's files (`tree`), and the path where the job sees it (`point`).
 * Both are absolute host paths.
 */
export interface MountTree {
  readonly tree: string;
  readonly point: string;
}

/** Returns the directory that has an attempt's inputs and outputs, with or without a mount point. */
export function treeOf(root: string): string {
  return join(root, "tree");
}

/** Returns undefined if the job does not use a mount point. */
export function mountTreeOf({
  job,
  root,
}: Pick<JobAttempt, "job" | "root">): MountTree | undefined {
  return job.mount && { tree: treeOf(root), point: job.mount.point };
}

/** Returns `path` relative to `directory`: "" if they are equal, undefined if it is outside. */
export function pathBelow(directory: string, path: string): string | undefined {
  const relativePath = relative(directory, path);
  return relativePath === ".." || relativePath.startsWith("../") ? undefined : relativePath;
}

/** Converts a host path to the path that the job sees. */
export function seenPath(path: string, mount: MountTree | undefined): string {
  return mount === undefined ? path : moved(path, { from: mount.tree, to: mount.point });
}

/** Converts a path that the job sees to a host path. */
export function hostPath(path: string, mount: MountTree | undefined): string {
  return mount === undefined ? path : moved(path, { from: mount.point, to: mount.tree });
}

function moved(path: string, { from, to }: { from: string; to: string }): string {
  const relativePath = pathBelow(from, path);
  return relativePath === undefined ? path : join(to, relativePath);
}
