/** Commands that take items out of the trash: back into the namespace, or for good. */
import { isOwner } from "../../../rpc/inode-rules/access.ts";
import { areSameRights, type Rights } from "../../../rpc/inode-rules/rights.ts";
import type { CommandOf, ResultOf, StatusResult } from "../../../rpc/protocol/commands.ts";
import { uidOf } from "../../../rpc/protocol/namespace.ts";
import { maxEmptiedItems } from "../../../rpc/protocol/trash.ts";
import {
  requireLinkable,
  requireRemovable,
  requireWriteIn,
  requireWriteOrOwn,
} from "../access/permissions.ts";
import { isVisible } from "../access/visibility.ts";
import { type Context, refuse, requireAtMost, requireInTree } from "../context/context.ts";
import type { Inode, Link } from "../core/model.ts";
import { edgeOf, inodeOf, linksOf } from "../core/queries.ts";
import {
  link as addHardLink,
  requireWritableDirectory,
  statusResult,
} from "./namespace/entries.ts";
import { accessRightsOf, isGuard, originIn } from "../retention/origin.ts";
import { dropIfEmpty, releaseRetained, restoreRetained } from "./removal/release.ts";
import { isWritable } from "../writeback/queue-rows.ts";
import { requireStorableName } from "../writeback/ufs-limits.ts";
import { moveToTrash, pathOfLink } from "../trash/deletion.ts";
import {
  deleteItem,
  refersTo,
  inodeOfItem,
  mayUse,
  postponeItem,
  type TrashRecord,
  trashRecordOf,
} from "../retention/trash-items.ts";
import { ensureSpareLink } from "../trash/spare-links.ts";
import { dropFileLink } from "../namespace/links.ts";
import { revertOf } from "../core/file-states.ts";

/** While a mount is read-only, its expired items are tried again at this interval. */
const readOnlyRetryMs = 600_000;

export function restoreTrash(context: Context, command: CommandOf<"restoreTrash">): StatusResult {
  const { state, caller } = context;
  const { force, isElsewhere } = command;
  const item = trashRecordOf(state, command.item);
  const node = item && inodeOfItem(state, item);
  if (item === undefined || node === undefined || !mayUse(state, caller, item, node))
    refuse("NotFound", "it is not in the trash");
  if (node.trash?.retained !== undefined && revertOf(node) !== undefined)
    refuse("Busy", "its last complete version is still being written to the trash; try again");
  const parent = requireWritableDirectory(context, command.parent);
  requireInTree(context, parent.id);
  requireWriteIn(context, parent);
  const to: Link = { parent: parent.id, name: command.name };
  const isSamePath = pathOfLink(context, to) === item.path;
  if (parent.id !== item.origin.parent) {
    if (!isSamePath && !isElsewhere) refuse("InvalidArgument", "its path now leads elsewhere");
    if (!force && !isElsewhere) requireProtection(context, item.origin.guards, parent);
    if (!isSamePath && node.kind === "directory") requireWriteOrOwn(context, node);
  }
  // A name that the UFS had is storable, even if it is one that Weir reserves for such names.
  if (!isSamePath) requireStorableName(state, node, to);
  const edge = edgeOf(state, to.parent, to.name);
  const occupant = edge && inodeOf(state, edge.child)!;
  if (occupant?.kind === "directory" && node.kind === "directory") {
    if (!force) requireProtection(context, [accessRightsOf(state, node)].filter(isGuard), occupant);
    discard(context, item);
    return statusResult(context, occupant.id);
  }
  if (occupant?.id !== node.id) {
    if (occupant !== undefined) displace(context, occupant, to, { force, seconds: item.seconds });
    putBack(context, item, inodeOf(state, node.id)!, to);
  }
  discard(context, item);
  ensureSpareLink(context, node.id);
  return statusResult(context, node.id);
}

/**
 * Refuses to restore into a directory that lets in more users than `guards` did. Somebody else may
 * have created it, in the hope of receiving the files.
 */
function requireProtection(context: Context, guards: readonly Rights[], directory: Inode): void {
  const present = originIn(context.state, directory.id).guards;
  const owner = uidOf(context.caller) ?? 0;
  if (present.some(({ mode, uid }) => uid === owner && (mode & 0o077) === 0)) return;
  if (guards.every((guard) => present.some((each) => areSameRights(each, guard)))) return;
  refuse(
    "AlreadyExists",
    "a directory with other permissions has taken the place of its own; use --to, or --force",
  );
}

function displace(
  context: Context,
  occupant: Inode,
  link: Link,
  { force, seconds }: { readonly force: boolean; readonly seconds: number },
): void {
  if (occupant.kind === "directory")
    refuse("IsDirectory", `"${link.name}" is a directory now; move it, or use --to`);
  if (!force) refuse("AlreadyExists", `"${link.name}" exists already; use --to, or --force`);
  requireRemovable(context, inodeOf(context.state, link.parent)!, occupant);
  moveToTrash(context, occupant, link, { seconds });
}

function putBack(context: Context, item: TrashRecord, node: Inode, to: Link): void {
  const { state, caller } = context;
  if (!refersTo(item, node)) {
    // The item was a hard link. The file may have become private since, under its other names.
    if (caller !== "superuser" && !isVisible(state, caller, node))
      refuse("PermissionDenied", "it was a hard link to a file that the caller cannot reach");
    requireLinkable(context, node);
  }
  if (node.trash?.retained?.isTrash === true) restoreRetained(context, node, to);
  else addHardLink(context, { kind: "link", inode: node.id, ...to }, true);
}

export function emptyTrash(
  context: Context,
  { items }: CommandOf<"emptyTrash">,
): ResultOf<"emptyTrash"> {
  const { state, caller } = context;
  requireAtMost(items.length, maxEmptiedItems, "items");
  let count = 0;
  for (const each of items) {
    const item = trashRecordOf(state, each);
    const node = item && inodeOfItem(state, item);
    if (item === undefined || node === undefined || !mayUse(state, caller, item, node)) continue;
    if (!isOwner(caller, item) && !isOwner(caller, node)) continue;
    if (!isWritable(context, node.mountId)) refuse("ReadOnly", "its mount is read-only");
    discard(context, item);
    count++;
  }
  return { count };
}

/** Deletes those of the items whose retention time has ended. */
export function expireTrash(context: Context, { items }: CommandOf<"expireTrash">): void {
  const { state, clusterTimeMs } = context;
  requireAtMost(items.length, maxEmptiedItems, "items");
  for (const each of items) {
    const item = trashRecordOf(state, each);
    if (item === undefined || item.expiresAtMs > clusterTimeMs) continue;
    const node = inodeOfItem(state, item);
    if (node === undefined || isWritable(context, node.mountId)) discard(context, item);
    else postponeItem(context, item, clusterTimeMs + readOnlyRetryMs);
  }
}

function discard(context: Context, item: TrashRecord): void {
  const node = inodeOfItem(context.state, item);
  deleteItem(context, item);
  if (node !== undefined) releaseIfUnlisted(context, node.id);
}

/** Deletes the trash's link to a file, if the file has no item left. */
function releaseIfUnlisted(context: Context, id: Inode["id"]): void {
  const node = inodeOf(context.state, id)!;
  if (node.trash?.trashedFile !== undefined) return;
  if (node.trash?.retained?.isTrash === true) releaseRetained(context, node);
  else if (node.trash?.spare?.parent !== undefined) {
    dropFileLink(context, node, linksOf(context.state, id).at(-1)!);
    dropIfEmpty(context, node.mountId);
  }
}
