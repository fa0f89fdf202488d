/**
 * Keeps new entries out of a directory that has replaced theirs outside Weir and has other rights.
 * Their creators may not be allowed to write there, and its users may not be allowed to read them.
 */
import { undefinedOn } from "../../lib/errors.ts";
import { isReplacement, type Rights } from "../../rpc/inode-rules/rights.ts";
import type { KnownDirectory, UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import type { UfsAction } from "../../rpc/protocol/tasks.ts";
import { splitPath } from "../../ufs/paths.ts";
import type { UfsStat, UnderFileSystem } from "../../ufs/types.ts";
import { UnionFileSystem } from "../../ufs/union/union.ts";
import { createdPathOf } from "./parents.ts";
import { isStoredForm, mayBeUnfinished } from "./rights-checks.ts";

/** Errors that are left for the action itself to run into. */
const pathErrorCodes = [
  "NotDirectory",
  "PermissionDenied",
  "NameTooLong",
  "InvalidArgument",
] as const;

/** Stats a directory. An unreachable lower layer of a union must not hold up write-back. */
async function lookAt(
  ufs: UnderFileSystem,
  path: string,
  base: Rights,
): Promise<UfsStat | undefined> {
  if (!(ufs instanceof UnionFileSystem)) return ufs.stat(path);
  const written = await ufs.statInLayer(path);
  return written === undefined || isReplacement(base, written) ? ufs.statToReplace(path) : written;
}

/**
 * Returns, for each action, the obstacle if a directory above its target has been replaced.
 * @throws WeirError from the UFS
 */
export async function replacedParents(
  ufs: UnderFileSystem,
  actions: readonly UfsAction[],
  directories: readonly KnownDirectory[] = [],
): Promise<(UfsObstacle | undefined)[]> {
  const known = new Map(directories.map((each) => [each.path, each]));
  const results = new Map<string, string | undefined>();
  /** Returns the topmost replaced directory above `below`. */
  const replacedAbove = async (below: string): Promise<string | undefined> => {
    const directory = known.get(splitPath(below).parent);
    if (directory === undefined) return undefined;
    if (!results.has(directory.path)) results.set(directory.path, await check(directory));
    return results.get(directory.path);
  };
  const check = async ({ path, base, rights }: KnownDirectory) => {
    const seen = await lookAt(ufs, path, base).catch(undefinedOn(...pathErrorCodes));
    if (seen?.directoryId === base.directoryId) return undefined;
    const above = await replacedAbove(path);
    if (above !== undefined || seen === undefined || !isReplacement(base, seen)) return above;
    // Write-back recreates a missing directory itself, possibly at this moment.
    const isRestored = isStoredForm(seen, rights) || mayBeUnfinished(seen, rights);
    return isRestored ? undefined : path;
  };
  const obstacles: (UfsObstacle | undefined)[] = [];
  for (const action of actions) {
    const path = await replacedAbove(createdPathOf(action) ?? "");
    obstacles.push(path === undefined ? undefined : { reason: "occupied", path });
  }
  return obstacles;
}
