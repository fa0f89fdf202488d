/**
 * Diverts deletions to the trash where a path policy asks for it. Each name is an item of its own,
 * also in a recursive removal, so the trash looks the same whichever interface has deleted a tree.
 *
 * Clients group the items (client/trash/entries.ts). The state machine could not: a mount does not
 * know that an unlink belongs to `rm -r`, and moving files together afterwards would copy them
 * again.
 */
import type { TreeOpId } from "../../../lib/ids.ts";
import { type Actor, uidOf } from "../../../rpc/protocol/namespace.ts";
import { type Context, refuse } from "../context/context.ts";
import type { Inode, Link } from "../core/model.ts";
import { inodeOf, pathOf } from "../core/queries.ts";
import { isUncomputed } from "../core/lineage-queries.ts";
import { beforeOverwrite } from "../extents/previous-content.ts";
import { dropFileLink } from "../namespace/links.ts";
import { nearestValue, ownPolicy } from "../core/path-policies.ts";
import { fullQuotaAbove } from "../retention/charges.ts";
import { originIn } from "../retention/origin.ts";
import { otherDiskOf, retain } from "../namespace/retain.ts";
import { isWritable, ufsMayHave } from "../writeback/queue-rows.ts";
import { addItem } from "../retention/trash-items.ts";
import { isBeingOverwritten } from "../namespace/retention-marks.ts";
import { ensureSpareLink } from "./spare-links.ts";
import { draftOf } from "../core/file-states.ts";

export function hasTrashPolicies({ usage }: Context): boolean {
  return (usage.tree.trashes ?? 0) > 0;
}

/** Returns for how many seconds the trash would keep the entry, or 0 if it would not. */
export function trashSecondsOf(context: Context, node: Inode, { parent }: Link): number {
  if (!hasTrashPolicies(context) || !isWritable(context, node.mountId)) return 0;
  const { state } = context;
  // Placeholders of jobs, and temporary files that are unlinked right after their creation, have
  // no content to keep.
  const isNew = (draftOf(node)?.kind === "new" && node.size === 0) || isUncomputed(state, node);
  if (node.kind === "file" && isNew && !ufsMayHave(node) && !isBeingOverwritten(node)) return 0;
  if (context.depths.of(parent) === undefined) return 0;
  return ownPolicy(state, node)?.trashSeconds ?? nearestValue(state, parent, "trashSeconds") ?? 0;
}

/** Fails with `QuotaExceeded` or `NotSupported` if the entry belongs in a trash that cannot take it. */
export function requireRoomInTrash(context: Context, node: Inode, link: Link): void {
  if (trashSecondsOf(context, node, link) > 0) requireRoom(context, node, link);
}

function requireRoom(context: Context, node: Inode, link: Link): void {
  const disk = otherDiskOf(context, node, link);
  if (disk !== undefined) {
    const reason = `"${disk}" is on another disk than its mount's trash`;
    const hint = "mount it on its own, or turn the trash off there (weir policy set --trash off)";
    refuse("NotSupported", `${reason}; ${hint}`);
  }
  const full = fullQuotaAbove(context, node, link);
  if (full === undefined) return;
  const path = pathOf(context.state, full) ?? "/";
  refuse("QuotaExceeded", `the trash has used up the quota of "${path}"; see weir trash empty`);
}

interface Deletion {
  /** The user on whose behalf the entry is deleted. Default: the caller. */
  readonly deleter?: Actor | undefined;
  readonly treeOp?: TreeOpId | undefined;
  /** Overrides the policy. */
  readonly seconds?: number;
}

/**
 * Moves a file or an empty directory to the trash. Returns false, and changes nothing, if no policy
 * asks for that. A refusal precedes all changes.
 */
export function moveToTrash(context: Context, node: Inode, link: Link, how: Deletion = {}) {
  const { deleter = context.caller, treeOp, seconds = trashSecondsOf(context, node, link) } = how;
  if (seconds === 0) return false;
  requireRoom(context, node, link);
  addItemFor(context, node, link, { uid: uidOf(deleter) ?? 0, treeOp, seconds });
  if (retain(context, node, link, true)) return true;
  ensureSpareLink(context, node.id);
  dropFileLink(context, inodeOf(context.state, node.id)!, link);
  return true;
}

/** Lists the entry in the trash, just before it loses its name. */
export function addItemFor(
  context: Context,
  node: Inode,
  link: Link,
  { uid, treeOp, seconds }: Pick<Deletion, "treeOp"> & { uid: number; seconds: number },
): void {
  const { state, position, wallTime, clusterTimeMs } = context;
  addItem(context, {
    path: pathOfLink(context, link),
    id: position,
    inode: node.id,
    kind: node.kind,
    size: beforeOverwrite(node).size,
    uid,
    deletedAt: wallTime,
    treeOp,
    origin: originIn(state, link.parent),
    expiresAtMs: clusterTimeMs + seconds * 1000,
    seconds,
  });
}

/** Returns the absolute path of an entry in a reachable directory. */
export function pathOfLink({ state }: Context, { parent, name }: Link): string {
  const directory = pathOf(state, parent)!;
  return `${directory === "/" ? "" : directory}/${name}`;
}
