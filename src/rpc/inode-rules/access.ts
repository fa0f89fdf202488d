/**
 * The POSIX 1003.1e access check (acl(5)), with the rules for owners, sticky directories and the
 * superuser. Masters use it, and so do clients when they serve requests from their caches.
 *
 * Invariants
 * 1. Pure: a decision depends only on the caller and the inode's attributes.
 * 2. The superuser is denied only executing a file with no execute bit.
 */
import type { AclEntry } from "./acl.ts";
import type { Actor, Caller, FileKind } from "../protocol/namespace.ts";

/** Access bits, combined with OR. On a directory, `execute` means search permission. */
export const permission = { execute: 1, write: 2, read: 4 } as const;

/** The inode attributes that an access check uses. */
export interface AccessAttributes {
  readonly kind: FileKind;
  /** Permission bits with setuid, setgid and sticky: 0 … 0o7777. */
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
}

export const setUserId = 0o4000;
export const setGroupId = 0o2000;
const sticky = 0o1000;
const groupExecute = 0o010;
const anyExecute = 0o111;

/** Whether the caller belongs to the group. */
export function isMember(caller: Caller, gid: number): boolean {
  return caller.gid === gid || caller.groups.includes(gid);
}

/** Returns the identity of a token's user. Of the `claimed` one, only `writesOwnFiles` counts. */
export function callerOfUser({ uid, gid, groups }: Caller, claimed?: Actor): Caller {
  const writesOwnFiles = typeof claimed === "object" && claimed.writesOwnFiles === true;
  return writesOwnFiles ? { uid, gid, groups, writesOwnFiles } : { uid, gid, groups };
}

/** Whether the caller is the owner or the superuser, and so may change mode, times and ACLs. */
export function isOwner(caller: Actor, inode: Pick<AccessAttributes, "uid">): boolean {
  return caller === "superuser" || caller.uid === inode.uid;
}

/**
 * Returns whether the caller has all the `requested` permissions. Uses `acl` if given, and
 * otherwise the mode bits.
 */
export function mayAccess(
  caller: Actor,
  inode: AccessAttributes,
  requested: number,
  acl?: readonly AclEntry[],
): boolean {
  if (caller === "superuser") {
    const executes = (requested & permission.execute) !== 0 && inode.kind !== "directory";
    return !executes || (inode.mode & anyExecute) !== 0;
  }
  const mayWrite = caller.writesOwnFiles === true && caller.uid === inode.uid;
  const needed = mayWrite ? requested & ~permission.write : requested;
  if (acl !== undefined) return grants(caller, inode, needed, acl);
  const shift = caller.uid === inode.uid ? 6 : isMember(caller, inode.gid) ? 3 : 0;
  return ((inode.mode >> shift) & needed) === needed;
}

/**
 * Evaluates an ACL as in acl(5). The entries for the owner, named users, groups and others are
 * tried in that order, and the first kind that matches the caller decides.
 */
function grants(
  caller: Caller,
  inode: AccessAttributes,
  requested: number,
  acl: readonly AclEntry[],
): boolean {
  const entryOf = (tag: AclEntry["tag"]) => acl.find((entry) => entry.tag === tag);
  const allows = (permissions: number) => (permissions & requested) === requested;
  const mask = entryOf("mask")?.permissions ?? 7;
  if (caller.uid === inode.uid) return allows(entryOf("userObj")!.permissions);
  const user = acl.find(({ tag, id }) => tag === "user" && id === caller.uid);
  if (user !== undefined) return allows(user.permissions & mask);
  const groups = acl.filter(
    ({ tag, id }) =>
      (tag === "groupObj" && isMember(caller, inode.gid)) ||
      (tag === "group" && isMember(caller, id!)),
  );
  // A single entry must grant all the bits; permissions of different groups do not add up.
  if (groups.length > 0) return groups.some(({ permissions }) => allows(permissions & mask));
  return allows(entryOf("other")!.permissions);
}

/** Whether the directory's sticky bit forbids the caller to remove or rename `child`. */
export function isDeniedBySticky(
  caller: Actor,
  directory: Pick<AccessAttributes, "mode" | "uid">,
  child: Pick<AccessAttributes, "uid">,
): boolean {
  if ((directory.mode & sticky) === 0) return false;
  return !isOwner(caller, child) && !isOwner(caller, directory);
}

/** Returns the mode that chmod(2) sets: setgid is cleared unless the caller is in the group. */
export function chmodMode(caller: Actor, mode: number, gid: number): number {
  return caller === "superuser" || isMember(caller, gid) ? mode : mode & ~setGroupId;
}

/**
 * Clears setuid and setgid, as required after a chown or an unprivileged write. Setgid stays on
 * directories and on files without group execute permission, where it grants no privilege.
 */
export function withoutSetId(inode: AccessAttributes): number {
  if (inode.kind === "directory") return inode.mode;
  const isSetGroup = (inode.mode & groupExecute) !== 0;
  return inode.mode & ~(isSetGroup ? setUserId | setGroupId : setUserId);
}
