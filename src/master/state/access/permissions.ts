/**
 * Permission checks for commands, in the order Linux uses: directory search, existence, write
 * access (EACCES, `PermissionDenied`), then ownership (EPERM, `NotPermitted`).
 *
 * Invariants
 * 1. Checks run while the command is applied, so they see every earlier commit.
 * 2. The superuser, as whom the leader acts too, skips the checks.
 * 3. Commands address inodes by id, like NFS file handles. For a trusted FUSE mount, the client's
 *    kernel has already checked search permission on the ancestors. For ordinary users, see
 *    visibility.ts.
 */
import {
  type AccessAttributes,
  chmodMode,
  isDeniedBySticky,
  isMember,
  isOwner,
  permission,
  setGroupId,
  setUserId,
  withoutSetId,
} from "../../../rpc/inode-rules/access.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import { type Context, requireMutable, refuse } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { may } from "../core/queries.ts";
import { isVisible } from "./visibility.ts";
import { unremovableReason } from "../context/frozen.ts";
import type { RightsPatch } from "../../../rpc/inode-rules/rights.ts";

const groupExecute = 0o010;

/** Describes the caller for error messages. */
export function describeCaller(caller: Actor): string {
  return caller === "superuser" ? "the superuser" : `user ${caller.uid}`;
}

/** Requires search permission on the directory. */
export function requireSearch({ state, caller }: Context, directory: Inode): void {
  if (may(state, caller, directory, permission.execute)) return;
  refuse("PermissionDenied", `${describeCaller(caller)} may not search directory ${directory.id}`);
}

/** Requires permission to create or remove entries in the directory. */
export function requireWriteIn(context: Context, directory: Inode): void {
  // Check write and search together, because a single ACL entry must grant both (acl(5)).
  requireChangeable(context, directory, permission.write | permission.execute);
}

function requireChangeable({ state, caller }: Context, directory: Inode, requested: number): void {
  if (may(state, caller, directory, requested)) return;
  refuse(
    "PermissionDenied",
    `${describeCaller(caller)} may not write in directory ${directory.id}`,
  );
}

/** Requires write permission on the inode. */
export function requireWrite(context: Context, inode: Inode): void {
  if (may(context.state, context.caller, inode, permission.write)) return;
  refuse("PermissionDenied", `${describeCaller(context.caller)} may not write it`);
}

/**
 * Requires write permission or ownership, for setting times to now and for writing an open file. A
 * file may become read-only after it is opened. The master does not track opens, so it assumes that
 * the owner opened the file for writing.
 */
export function requireWriteOrOwn(context: Context, inode: Inode): void {
  if (!isOwner(context.caller, inode)) requireWrite(context, inode);
}

/** Requires permission to unlink `child` from `directory`, honouring the sticky bit. */
export function requireRemovable(context: Context, directory: Inode, child: Inode): void {
  requireMutable(context, child);
  requireWriteIn(context, directory);
  const reason = unremovableReason(context.state, child);
  if (reason !== undefined) refuse("NotPermitted", reason);
  if (!isDeniedBySticky(context.caller, directory, child)) return;
  refuse(
    "NotPermitted",
    `the directory is sticky, and ${describeCaller(context.caller)} owns neither it nor the entry`,
  );
}

/** Requires permission to rename `source`, replacing `target` if there is one. */
export function requireMovable(
  context: Context,
  move: {
    readonly sourceParent: Inode;
    readonly source: Inode;
    readonly targetParent: Inode;
    readonly target: Inode | undefined;
  },
): void {
  const { sourceParent, source, targetParent, target } = move;
  requireRemovable(context, sourceParent, source);
  if (target === undefined) requireWriteIn(context, targetParent);
  else requireRemovable(context, targetParent, target);
  // Moving a directory to another parent changes its ".." entry, so the caller also needs write
  // permission on the directory itself.
  if (source.kind === "directory" && sourceParent.id !== targetParent.id) {
    requireChangeable(context, source, permission.write);
  }
}

/** Requires the caller to be the inode's owner or the superuser. */
export function requireOwner(context: Context, inode: Inode): void {
  if (isOwner(context.caller, inode)) return;
  refuse("NotPermitted", `${describeCaller(context.caller)} does not own it`);
}

export function requireSuperuser(context: Context): void {
  if (context.caller === "superuser") return;
  refuse("NotPermitted", `${describeCaller(context.caller)} is not the superuser`);
}

/**
 * Checks that the caller may create an inode with this owner and group, and returns its mode.
 * `inherits` means that the new inode takes its group from the parent directory. An executable
 * loses its setgid bit if the caller is not in the group.
 */
export function checkedCreateMode(
  context: Context,
  created: AccessAttributes,
  inherits: boolean,
): number {
  const { caller } = context;
  if (caller === "superuser") return created.mode;
  if (created.kind === "charDevice" || created.kind === "blockDevice") requireSuperuser(context);
  if (created.uid !== caller.uid) {
    refuse(
      "NotPermitted",
      `${describeCaller(context.caller)} cannot create it for user ${created.uid}`,
    );
  }
  if (isMember(caller, created.gid)) return created.mode;
  if (!inherits) {
    refuse(
      "NotPermitted",
      `${describeCaller(context.caller)} does not belong to group ${created.gid}`,
    );
  }
  const isExecutable = created.kind !== "directory" && (created.mode & groupExecute) !== 0;
  return isExecutable ? created.mode & ~setGroupId : created.mode;
}

/** Requires permission to hard-link the inode, following Linux's `fs.protected_hardlinks`. */
export function requireLinkable(context: Context, inode: Inode): void {
  requireMutable(context, inode);
  const { caller } = context;
  if (caller === "superuser" || caller.linksAnyFile === true || isOwner(caller, inode)) return;
  const isPlain = inode.kind === "file" && inode.mode === withoutSetId(inode);
  if (isPlain && may(context.state, context.caller, inode, permission.read | permission.write))
    return;
  refuse(
    "NotPermitted",
    `${describeCaller(context.caller)} must own it or have read and write permission`,
  );
}

/** Requires permission to set this owner or group. */
export function requireMayChown(context: Context, inode: Inode, { uid, gid }: RightsPatch): void {
  const { caller } = context;
  if (caller === "superuser") return;
  if (uid !== undefined && (uid !== inode.uid || caller.uid !== inode.uid)) {
    refuse(
      "NotPermitted",
      `${describeCaller(context.caller)} cannot change the owner to user ${uid}`,
    );
  }
  if (gid === undefined) return;
  requireOwner(context, inode);
  if (gid !== inode.gid && !isMember(caller, gid)) {
    refuse("NotPermitted", `${describeCaller(context.caller)} does not belong to group ${gid}`);
  }
}

/** Returns the mode that results from a permitted attribute change. */
export function modeAfter(context: Context, inode: Inode, requested: RightsPatch): number {
  const { mode, uid, gid } = requested;
  if (mode !== undefined) return chmodMode(context.caller, mode & 0o7777, gid ?? inode.gid);
  const isChown = uid !== undefined || gid !== undefined;
  // As on Linux, chown clears setuid and setgid even for the superuser.
  return isChown ? withoutSetId(inode) : inode.mode;
}

/** Returns the mode after a write. An unprivileged write clears setuid and setgid. */
export function modeAfterWrite(context: Context, inode: Inode): number {
  const hasSetId = (inode.mode & (setUserId | setGroupId)) !== 0;
  return hasSetId && context.caller !== "superuser" ? withoutSetId(inode) : inode.mode;
}

/**
 * Returns whether the caller could have opened the inode. Used to check untrusted clients that
 * report a read or an open file.
 */
export function mayHaveOpened({ state, caller, isUntrusted }: Context, inode: Inode): boolean {
  if (caller === "superuser" || isUntrusted !== true) return true;
  const hasAccess = [permission.read, permission.write].some((bit) =>
    may(state, caller, inode, bit),
  );
  return (hasAccess || isOwner(caller, inode)) && isVisible(state, caller, inode);
}
