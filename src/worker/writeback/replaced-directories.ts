/**
 * Keeps new entries out of a directory that has replaced theirs outside Weir and has other rights.
 * Their creators may not be allowed to write there, and its users may not be allowed to read them.
 */
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import {
  isInOtherLayer,
  isReplacement,
  replacedRootReason,
  type Rights,
  isPublic,
} from "../../rpc/inode-rules/rights.ts";
import type { KnownDirectory, UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import { quoteUfsPath, splitPath } from "../../ufs/paths.ts";
import type { OperationControl, UnderFileSystem } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { layeringOf } from "../../ufs/layering.ts";
import { BaseChecks } from "./base-checks.ts";
import { createdPathOf } from "./parents.ts";
import { isStoredForm, mayBeUnfinished } from "./rights-checks.ts";

/** Errors that are left for the action itself to run into. */
const pathErrorCodes = [
  "NotDirectory",
  "PermissionDenied",
  "NameTooLong",
  "InvalidArgument",
] as const;

/**
 * Returns, for each action, the obstacle if a directory above its target has been replaced.
 * @throws WeirError `Unavailable` if it is the UFS's root; `PermissionDenied` if a private directory
 * belongs to another user in a union's write layer; any from the UFS
 */
export async function replacedParents(
  ufs: UnderFileSystem,
  actions: readonly UfsAction[],
  {
    directories = [],
    attempt,
  }: { directories: readonly KnownDirectory[] | undefined; attempt: OperationControl },
): Promise<(UfsObstacle | undefined)[]> {
  const known = new Map(directories.map((each) => [each.path, each]));
  const results = new Map<string, string | undefined>();
  /** Returns the topmost replaced directory above `below`. */
  const replacedAbove = async (below: string): Promise<string | undefined> => {
    const directory = below === "" ? undefined : known.get(splitPath(below).parent);
    if (directory === undefined) return undefined;
    if (!results.has(directory.path)) results.set(directory.path, await check(directory));
    return results.get(directory.path);
  };
  const check = async (directory: KnownDirectory) => {
    const { path, base } = directory;
    const seen = await statKnownDirectory(ufs, path, base).catch(undefinedOn(...pathErrorCodes));
    if (seen?.directoryId === base.directoryId) return undefined;
    const above = await replacedAbove(path);
    if (above !== undefined || seen === undefined) return above;
    if (isInOtherLayer(base, seen)) await requireOwnCopy(ufs, directory, seen, attempt);
    if (!isReplaced(directory, seen)) return undefined;
    if (path !== "") return path;
    throw new WeirError("Unavailable", `Cannot write to ${ufs.uri}: ${replacedRootReason}`);
  };
  const obstacles: (UfsObstacle | undefined)[] = [];
  for (const action of actions) {
    const path = await replacedAbove(createdPathOf(action) ?? "");
    obstacles.push(path === undefined ? undefined : { reason: "occupied", path });
  }
  return obstacles;
}

/** Returns whether `seen` is another program's directory in the place of a known one. */
export function isReplaced(known: KnownDirectory | undefined, seen: UfsStat | undefined): boolean {
  if (known === undefined || seen === undefined || !isReplacement(known.base, seen)) return false;
  // If the directory was only removed, another operation recreates it (parents.ts), perhaps right now.
  // That gives it a new id too, but with Weir's rights, or with those of a mkdir that is halfway done.
  return !isStoredForm(seen, known.rights) && !mayBeUnfinished(seen, known.rights);
}

/** Stats a directory. An unreachable lower layer of a union must not hold up write-back. */
async function statKnownDirectory(
  ufs: UnderFileSystem,
  path: string,
  base: Rights,
): Promise<UfsStat | undefined> {
  const layering = layeringOf(ufs);
  const written = await layering.statShortcut(path);
  return written === undefined || isReplacement(base, written)
    ? layering.statToReplace(path)
    : written;
}

/** Throws unless `seen`, the directory in another layer of a union, may hold its private entries. */
async function requireOwnCopy(
  ufs: UnderFileSystem,
  { path, base, rights }: KnownDirectory,
  seen: UfsStat,
  attempt: OperationControl,
): Promise<void> {
  // An administrator chose the roots of the layers.
  if (path === "" || isPublic(rights) || seen.uid === 0 || seen.uid === base.uid) return;
  if (await new BaseChecks(ufs, attempt).mayBelongTo(seen, rights.uid)) return;
  // The union shows this owner only if all layers that restrict the directory agree on it.
  if ((await ufs.stat(path))?.uid === seen.uid) return;
  throw new WeirError(
    "PermissionDenied",
    `Cannot write to ${quoteUfsPath(path)}: it is private, but belongs to uid ${seen.uid} in ` +
      "another layer of the union; remove it there, or give it the same owner",
  );
}
