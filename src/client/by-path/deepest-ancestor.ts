/** Runs an operation on a path whose parent directories may be missing or removed concurrently. */
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { type RelativePath, splitPath } from "../path-names.ts";
import type { Paths } from "../paths.ts";

/**
 * Calls `work` with the deepest existing ancestor of `path` and the remaining names. Symbolic links
 * are not followed. If that ancestor is removed meanwhile, retries with a higher one, up to the
 * directory `beneath`.
 * @throws WeirError `NotFound` if `beneath` is not a directory; `NotDirectory` if something else is
 *   in the place of a directory below it; any error of `work`
 */
export async function withDeepestAncestor<T>(
  paths: Pick<Paths, "resolve">,
  { path, beneath }: { readonly path: string; readonly beneath: string },
  work: (location: Required<RelativePath>) => Promise<T>,
): Promise<T> {
  const names = splitPath(path);
  const minDepth = splitPath(beneath).length;
  let deniedIn: InodeId | undefined;
  const retry = new Retry(policies.race);
  for (let depth = names.length - 1; ;) {
    const above = `/${names.slice(0, depth).join("/")}`;
    const found = await paths.resolve(above, { noSymlinks: true }).catch((error: unknown) => {
      if (depth > minDepth && hasCode(error, "NotFound", "NotDirectory")) return undefined;
      throw error;
    });
    if (found === undefined) {
      depth--;
      continue;
    }
    const { inode: parent, kind } = found.status;
    if (kind !== "directory") {
      const message = `Cannot write "${path}": "${above}" is a ${kind}, expected a directory`;
      throw new WeirError(depth > minDepth ? "NotDirectory" : "NotFound", message);
    }
    try {
      return await work({ parent, name: names[depth]!, below: names.slice(depth + 1) });
    } catch (error) {
      if (!hasCode(error, "NotFound", "Stale", "PermissionDenied")) throw error;
      // `PermissionDenied` may only mean that the directory was just removed, since removed
      // directories are hidden from other users. Resolve the path again, and fail only if the same
      // directory denies access twice.
      if (hasCode(error, "PermissionDenied")) {
        if (parent === deniedIn) throw error;
        deniedIn = parent;
      }
      if (!(await retry.again())) {
        const message = `Cannot write "${path}": its parent directories keep being removed or replaced`;
        throw new WeirError("Busy", message, { cause: error });
      }
      depth = hasCode(error, "NotFound") ? Math.max(minDepth, depth - 1) : names.length - 1;
    }
  }
}
