/**
 * Recursive removal. Normally a tree operation unlinks entries one by one, so that only objects
 * known to Weir are deleted from the UFS. A tree that exists only in the cache is
 * detached in one command, unless `obstacleOf` finds a reason against it, such as hard links or
 * entries that need their own permission checks.
 *
 * Invariants
 * 1. An entry is removed only if the caller could remove it directly, given the directory's
 *    permissions and sticky bit. Other entries stay, along with their ancestors.
 * 2. A step removes nothing from a directory that has been moved out of the tree.
 */
import type { InodeId, TreeOpId } from "../../../../lib/ids.ts";
import { isDeniedBySticky, permission } from "../../../../rpc/inode-rules/access.ts";
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import type { TreeWork } from "../../../../rpc/protocol/types/tree-ops.ts";
import {
  type Context,
  patchInternal,
  requireWritable,
  Refusal,
  refuse,
} from "../../context/context.ts";
import { hasImmutablePaths } from "../../context/immutable.ts";
import { treeDirectoryKey } from "../../core/keys.ts";
import { dropFileLink, moveLink, requireEdge } from "../../namespace/links.ts";
import { type Inode, type Link, removedInodeId } from "../../core/model.ts";
import type { TreeOp } from "../../core/records/tree-ops.ts";
import { dropDirectory, requireWritableDirectory } from "../namespace/entries.ts";
import { requireRemovable, requireSearch } from "../../access/permissions.ts";
import { edgeOf, inodeOf, isInSubtree, may, mountOf, mountsOf } from "../../core/queries.ts";
import { beginTreeOp, hasSpaceForTreeOp, TreeProgress } from "../../tree-ops/progress.ts";
import { lastQuotasOf } from "../../policies/quotas.ts";
import { ufsMayHave } from "../../writeback/queue-rows.ts";
import { hasTrashPolicies, moveToTrash, requireRoomInTrash } from "../../trash/deletion.ts";

type Removal = Extract<TreeWork, { kind: "remove" }>;

/**
 * Removes a tree. If that cannot be done in one command, starts a background operation and returns
 * its `id`.
 */
export function deleteTree(
  context: Context,
  command: CommandOf<"deleteTree">,
): ResultOf<"deleteTree"> {
  const parent = requireWritableDirectory(context, command.parent);
  const name: Link = { parent: parent.id, name: command.name };
  const child = inodeOf(context.state, requireEdge(context, parent, command.name).child)!;
  requireRemovable(context, parent, child);
  if (child.kind !== "directory") {
    removeAlone(context, child, name);
    return {};
  }
  requireNoMountBelow(context, child);
  const obstacle = obstacleOf(context, child);
  if (obstacle === undefined) {
    if (child.childCount === 0) removeAlone(context, child, name);
    else moveToRemoved(context, child, name);
    return {};
  }
  const isInSteps = command.inSteps === true;
  if (!isInSteps || !hasSpaceForTreeOp(context)) refuse("NotEmpty", obstacle);
  const work = { kind: "remove", ...name } as const;
  return { treeOp: beginTreeOp(context, { root: child.id, isTree: true, work }) };
}

/** Removes a file or an empty directory. */
export function removeAlone(context: Context, child: Inode, link: Link, treeOp?: TreeOpId): void {
  if (moveToTrash(context, child, link, { treeOp })) return;
  if (child.kind === "directory") dropDirectory(context, child, link);
  else dropFileLink(context, child, link);
}

function requireNoMountBelow({ state, caller }: Context, directory: Inode): void {
  const mount = mountsOf(state).find(({ root }) => isInSubtree(state, root, directory.id));
  if (mount === undefined) return;
  // Show the mount's URI only to the superuser. It may be mounted in a subdirectory that the caller
  // has no permission to see.
  refuse("Busy", `${caller === "superuser" ? `"${mount.uri}"` : "a UFS"} is mounted there`);
}

/** Returns why the directory cannot be removed in one command, or undefined if it can. */
function obstacleOf(context: Context, directory: Inode): string | undefined {
  if (directory.childCount === 0 && directory.loaded) return undefined;
  if (hasImmutablePaths(context.state)) return "it may contain an immutable path";
  if (hasTrashPolicies(context)) return "its entries may have to go to the trash";
  if (context.caller !== "superuser" && !mayRemoveAll(context, directory)) {
    return "its entries need individual permission checks";
  }
  // Files in a removed tree would still count as unpersisted outputs of their job, so the job could not
  // be deleted until the tree was reclaimed.
  if (directory.lineage?.part !== undefined) return "the outputs of a job are removed one by one";
  if (ufsMayHave(directory)) return "names in the UFS are removed one by one";
  if ((mountOf(context.state, directory.mountId)?.hardLinks ?? 0) > 0) {
    return "the mount has hard links, so names are removed one by one";
  }
  return undefined;
}

/**
 * Returns whether the caller may remove every entry without individual checks: the directory has no
 * subdirectories, the caller has full access to it, and no sticky bit restricts the caller.
 */
function mayRemoveAll(context: Context, directory: Inode): boolean {
  if (!directory.loaded || directory.nlink > 2) return false;
  const anyOwner = { uid: Number.NaN };
  return !isDeniedBySticky(context.caller, directory, anyOwner) && mayEmpty(context, directory);
}

/** Moves a directory to the hidden `removedInodeId`, whose content is deleted in the background. */
export function moveToRemoved(context: Context, child: Inode, name: Link): void {
  const to: Link = { parent: removedInodeId, name: String(child.id) };
  const lastQuotas = lastQuotasOf(context, child, name);
  if (lastQuotas !== undefined) patchInternal(context, child.id, { lastQuotas });
  moveLink(context, child, { from: name, to, isShown: false });
  context.notes.events.push({ kind: "treeRemoved" });
}

/** Applies one step of a removal. See `stepTreeOp`. */
export function stepRemoval(
  context: Context,
  command: CommandOf<"stepTreeOp">,
  treeOp: TreeOp,
  work: Removal,
): ResultOf<"stepTreeOp"> {
  const { treeOp: id, directory, names, error, last } = command;
  const key = treeDirectoryKey(id, treeOp.root);
  if (context.state.get(key) === undefined) refuse("Stale", `operation ${id} has ended`);
  const isRunning = treeOp.state === "running";
  const progress = new TreeProgress(context, id, treeOp);
  if (names.length === 0 && error === undefined) progress.forgetFailures();
  if (error !== undefined) progress.fail(directory, "Unavailable", error);
  const isRootStep = directory === work.parent;
  const found = inodeOf(context.state, directory);
  const asCaller = { ...context, caller: treeOp.caller };
  const isInTree = isRootStep || isInSubtree(context.state, directory, treeOp.root);
  if (isRunning && found !== undefined && isInTree) {
    for (const name of names) {
      const child = edgeOf(context.state, directory, name)?.child;
      if (child === undefined || (isRootStep && child !== treeOp.root)) continue;
      const reportsFailure = last && (isRootStep || mayEmpty(asCaller, found));
      const entry = { treeOp: id, directory: found, name, child, last, reportsFailure };
      removeEntry(asCaller, entry, progress);
    }
  }
  const isGone = edgeOf(context.state, work.parent, work.name)?.child !== treeOp.root;
  const isOver = !isRunning || isGone || (isRootStep && last);
  if (isOver && isRunning && !isGone && !progress.hasFailures) {
    progress.fail(treeOp.root, "NotEmpty", "new entries were created during the removal");
  }
  if (isOver) {
    context.state.delete(key);
    progress.openDirectories--;
  }
  progress.put();
  return { count: progress.openDirectories };
}

interface Entry {
  readonly treeOp: TreeOpId;
  readonly directory: Inode;
  readonly name: string;
  readonly child: InodeId;
  /** True on the last attempt to remove this entry; it will not be retried. */
  readonly last: boolean;
  /**
   * Whether a failure to remove this entry is reported to the user. False if it will be retried, or
   * if the failure is reported once for the whole parent directory.
   */
  readonly reportsFailure: boolean;
}

/** Removes an entry if possible. Skips directories that must be emptied first. */
function removeEntry(context: Context, entry: Entry, progress: TreeProgress): void {
  const { directory, name, last, reportsFailure } = entry;
  const child = inodeOf(context.state, entry.child)!;
  const mayHaveEntries = child.kind === "directory" && (child.childCount > 0 || !child.loaded);
  const link: Link = { parent: directory.id, name };
  try {
    if (child.mountPoint) refuse("Busy", "it is a mount point");
    if (mayHaveEntries && obstacleOf(context, child) !== undefined) {
      if (last) requireMayEmpty(context, child);
      return;
    }
    requireWritable(context, directory);
    requireSearch(context, directory);
    requireRemovable(context, directory, child);
    if (mayHaveEntries && child.nlink > 2) requireNoMountBelow(context, child);
    requireRoomInTrash(context, child, link);
  } catch (thrown) {
    if (!(thrown instanceof Refusal)) throw thrown;
    if (reportsFailure) progress.fail(child.id, thrown.code, thrown.detail);
    return;
  }
  if (mayHaveEntries) moveToRemoved(context, child, link);
  else removeAlone(context, child, link, entry.treeOp);
  progress.done += 1 + (mayHaveEntries ? child.childCount : 0);
}

/** Fails with `PermissionDenied` if the caller may not remove the directory's entries. */
function requireMayEmpty(context: Context, directory: Inode): void {
  if (mayEmpty(context, directory)) return;
  refuse("PermissionDenied", "it is not empty, and the caller may not remove its entries");
}

/** Returns whether the caller may remove entries from the directory, ignoring the sticky bit. */
function mayEmpty({ state, caller }: Context, directory: Inode): boolean {
  const all = permission.read | permission.write | permission.execute;
  return may(state, caller, directory, all);
}
