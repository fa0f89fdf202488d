/** Removes a directory tree regardless of its depth and permissions. */
import { spawnSync } from "node:child_process";
import { WeirError } from "../../lib/errors.ts";

/**
 * Uses rm(1), which walks by descriptor: Node walks by path and fails beyond PATH_MAX. A missing
 * path is fine.
 * @throws WeirError `Internal`
 */
export function removeTree(path: string): void {
  const remove = () => spawnSync("rm", ["-rf", "--", path], { encoding: "utf8" });
  if (remove().status === 0) return;
  // The tree may contain read-only directories.
  spawnSync("chmod", ["-R", "u+rwX", "--", path], { stdio: "ignore" });
  const { status, stderr, error } = remove();
  if (status === 0) return;
  throw new WeirError(
    "Internal",
    `Cannot remove "${path}": ${error?.message ?? stderr.split("\n")[0]!}`,
  );
}
