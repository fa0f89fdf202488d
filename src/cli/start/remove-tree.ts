/** Removes a directory tree regardless of its depth and permissions. */
import { spawnSync } from "node:child_process";
import { WeirError } from "../../lib/errors.ts";

/**
 * Removes a tree if it exists. This runs rm(1), because Node's own removal builds full paths and
 * fails when they exceed PATH_MAX.
 * @throws WeirError `Internal` if the tree cannot be removed
 */
export function removeTree(path: string): void {
  const remove = () => spawnSync("rm", ["-rf", "--", path], { encoding: "utf8" });
  if (remove().status === 0) return;
  // Read-only directories may have blocked the removal, so make them writable and try again.
  spawnSync("chmod", ["-R", "u+rwX", "--", path], { stdio: "ignore" });
  const { status, stderr, error } = remove();
  if (status === 0) return;
  throw new WeirError(
    "Internal",
    `Cannot remove "${path}": ${error?.message ?? stderr.split("\n")[0]!}`,
  );
}
