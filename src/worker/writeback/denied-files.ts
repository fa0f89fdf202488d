/**
 * Renames a directory although the UFS refuses to copy some of its files, such as archived objects.
 * The rename then stays queued for these files alone, and the rest of the directory can be changed.
 *
 * Invariant: a file that stays keeps the directories above it, and so their protection.
 */
import { commitMarkerDepthOf, treeOfCommitMarker } from "../../lib/commit-markers.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { markPrefix, temporaryPrefix } from "../../lib/reserved-names.ts";
import { failureClassOf } from "../../lib/ufs-failures.ts";
import type { UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import { conflictError } from "../../ufs/conditions.ts";
import { cannotRename, prefixesOf, quoteUfsPath } from "../../ufs/paths.ts";
import type { OperationControl, UnderFileSystem } from "../../ufs/types.ts";
import { BaseChecks } from "./base-checks.ts";

/** Their paths are part of the queued operation. With more, the rename fails as a whole. */
const maxDeniedFiles = 256;

interface Rename {
  readonly from: string;
  readonly to: string;
  readonly commitMarkers?: readonly string[] | undefined;
}

/** Moves a directory. Returns an obstacle if some files had to stay. */
export async function moveDirectory(
  ufs: UnderFileSystem,
  { from, to, commitMarkers }: Rename,
  control: OperationControl,
): Promise<UfsObstacle | undefined> {
  const denied = new Map<string, WeirError>();
  const onDenied = (path: string, error: WeirError) => {
    denied.set(path.slice(from.length + 1), error);
    // Leaving a file behind serves to unblock later changes in the directory, and needs the masters to
    // track its path. Below a hidden name there are no such changes, and a hidden file has no inode.
    const isHidden = [temporaryPrefix, markPrefix].some((each) => `${to}/${path}`.includes(each));
    if (isHidden || denied.size > maxDeniedFiles) throw deniedError(path, error);
  };
  const conditions = { expected: null, keepsEqualTargets: true, commitMarkers };
  await ufs.rename(from, to, { of: "directory", ...conditions, onDenied, ...control });
  return obstacleOf(from, denied);
}

/**
 * Moves the files that had to stay. Anything else in the source was written there by another program
 * after the rename, and is left alone.
 */
export async function moveRemaining(
  ufs: UnderFileSystem,
  { from, to, remaining, commitMarkers }: Rename & { readonly remaining: readonly string[] },
  control: OperationControl,
): Promise<UfsObstacle | undefined> {
  const denied = new Map<string, WeirError>();
  const treeOf = (path: string) => {
    const depth = commitMarkerDepthOf(`${to}/${path}`, commitMarkers);
    return depth && treeOfCommitMarker(path, depth);
  };
  // Commit markers come last, inner trees first, and stay as long as a file of their tree does.
  const orderOf = (path: string) => -(treeOf(path)?.length ?? Number.MAX_SAFE_INTEGER);
  for (const path of remaining.toSorted((a, b) => orderOf(a) - orderOf(b))) {
    try {
      const tree = treeOf(path);
      for (const [other, error] of tree === undefined ? [] : denied)
        if (tree === "" || other.startsWith(`${tree}/`)) throw error;
      await moveFile(ufs, { from: `${from}/${path}`, to: `${to}/${path}` }, control);
    } catch (thrown) {
      // This attempt may have moved other files already. If it ended with an error, the masters would
      // not learn that, and readers would look for those files at their old paths.
      const isRefused = failureClassOf(thrown) === "refused" || hasCode(thrown, "Conflict");
      if (!isRefused) throw thrown;
      denied.set(path, thrown as WeirError);
      continue;
    }
    const above = prefixesOf(`${from}/${path}`).filter((each) => each.length >= from.length);
    for (const directory of above.slice(0, -1).reverse())
      await ufs.delete(directory, { of: "emptyDirectory", ...control });
  }
  return obstacleOf(from, denied);
}

async function moveFile(
  ufs: UnderFileSystem,
  { from, to }: Rename,
  control: OperationControl,
): Promise<void> {
  const checks = new BaseChecks(ufs, control);
  const source = await checks.stat(from);
  if (source === undefined || source.kind === "directory") return;
  const target = await checks.stat(to);
  if (target !== undefined && !(await checks.isCopy(target, source)))
    throw conflictError(cannotRename(ufs, from, to));
  const conditions = { source: source.fingerprint, expected: target?.fingerprint ?? null };
  await ufs.rename(from, to, { of: "file", ...conditions, keepsEqualTargets: true, ...control });
}

function obstacleOf(from: string, denied: ReadonlyMap<string, WeirError>): UfsObstacle | undefined {
  const remaining = [...denied.keys()].sort();
  // A commit marker that stays for another file's sake comes later.
  const [first] = denied.keys();
  if (first === undefined) return undefined;
  const { message } = deniedError(`${from}/${first}`, denied.get(first)!);
  const others = remaining.length > 1 ? ` (and ${remaining.length - 1} more files)` : "";
  return { reason: "denied", path: from, denied: { remaining, message: message + others } };
}

function deniedError(path: string, cause: WeirError): WeirError {
  const message = `Cannot move ${quoteUfsPath(path)}: ${cause.message}`;
  return new WeirError("PermissionDenied", message, { cause });
}
