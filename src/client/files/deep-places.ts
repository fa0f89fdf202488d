/** Addresses a path whose directories may be missing, or may be removed at any moment. */
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { type DeepPlace, splitPath } from "../path-names.ts";
import type { Paths } from "../paths.ts";

const maxAttempts = 20;

/**
 * Runs `work` from the deepest existing directory of `path`, without following symbolic links. If
 * that directory disappears, runs it again from a higher one, but from none above `beneath`.
 * @throws WeirError `NotFound` if `beneath` is not a directory; `NotDirectory` if something else is
 *   in the place of a directory below it; any error of `work`
 */
export async function atDeepPlace<T>(
  paths: Pick<Paths, "resolve">,
  { path, beneath }: { readonly path: string; readonly beneath: string },
  work: (place: Required<DeepPlace>) => Promise<T>,
): Promise<T> {
  const names = splitPath(path);
  const minDepth = splitPath(beneath).length;
  let deniedIn: InodeId | undefined;
  for (let depth = names.length - 1, attempt = 1; ; ) {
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
      // A removed directory that awaits garbage collection is hidden from other users, so a denial
      // is final only if the path has led to the same directory again.
      if (hasCode(error, "PermissionDenied")) {
        if (parent === deniedIn) throw error;
        deniedIn = parent;
      }
      if (attempt++ === maxAttempts) {
        const message = `Cannot write "${path}": its directories keep changing`;
        throw new WeirError("Busy", message, { cause: error });
      }
      depth = hasCode(error, "NotFound") ? Math.max(minDepth, depth - 1) : names.length - 1;
    }
  }
}
