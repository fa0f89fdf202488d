/**
 * Keeps retained data as private as it was. It has left the directories that protected it, so their
 * rights are recorded. A user must pass both the recorded rights and the directories' current ones:
 * a later chmod can take access away, but never grant it.
 */
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import { mayAccess, permission } from "../../../rpc/inode-rules/access.ts";
import { accessAclName, decodeAcl } from "../../../rpc/inode-rules/acl.ts";
import { areSameRights, type Rights } from "../../../rpc/inode-rules/rights.ts";
import type { Caller } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { aclOf, ancestorsOf, inodeOf, may, xattrOf } from "../core/queries.ts";
import type { Origin } from "../core/inode-trash.ts";

/** These limits bound the size of an origin. Beyond them, only the superuser has access. */
const maxGuards = 16;
const maxAclBytes = 4096;
const superuserOnly: Rights = { mode: 0o700, uid: 0, gid: 0 };
/** Former parents may have been deleted in turn. A longer chain of them denies access. */
const maxFormerAncestors = 4096;
const maxRecordedAncestors = 32;

/** Describes the protection that `parent` and its ancestors give to an entry. */
export function originIn(reader: PointReader, parent: InodeId): Origin {
  const rights = accessRightsOf(reader, inodeOf(reader, parent)!);
  const guards: Rights[] = [];
  const chain = [...ancestorsOf(reader, parent)];
  for (const id of chain) {
    const guard = accessRightsOf(reader, inodeOf(reader, id)!);
    if (!isGuard(guard) || guards.some((each) => areSameRights(each, guard))) continue;
    if (guards.push(guard) > maxGuards) return { parent, rights, guards: [superuserOnly] };
  }
  return { parent, rights, guards, ancestors: chain.slice(1).slice(-maxRecordedAncestors) };
}

/** Returns a directory's rights without its default ACL, which grants no access. */
export function accessRightsOf(reader: PointReader, directory: Inode): Rights {
  const { id, mode, uid, gid } = directory;
  if (aclOf(reader, directory) === undefined) return { mode, uid, gid };
  const access = xattrOf(reader, id, accessAclName)!;
  if (access.length > maxAclBytes) return superuserOnly;
  return { mode, uid, gid, acls: { access, defaults: undefined } };
}

/** Returns whether a directory with these rights may keep somebody out. */
export function isGuard({ mode, acls }: Rights): boolean {
  return (mode & 0o111) !== 0o111 || acls !== undefined;
}

/** Returns whether the user may search the former ancestors, and has `required` on the parent. */
export function mayReachOrigin(
  reader: PointReader,
  user: Caller,
  { parent, rights, guards, ancestors = [] }: Origin,
  required: number = permission.execute,
): boolean {
  if (!grants(rights, user, required)) return false;
  if (!guards.every((guard) => grants(guard, user, permission.execute))) return false;
  let level = 0;
  // Where a deleted directory breaks the chain, continue with the next recorded ancestor.
  for (const start of [parent, ...ancestors]) {
    for (let directory = inodeOf(reader, start); directory !== undefined; level++) {
      const needed = directory.id === parent ? required : permission.execute;
      if (level === maxFormerAncestors || !may(reader, user, directory, needed)) return false;
      if (directory.id === rootInodeId) return true;
      const above: InodeId | undefined =
        directory.trash?.retained?.origin.parent ?? directory.link?.parent;
      directory = above && inodeOf(reader, above);
    }
  }
  return true;
}

function grants(rights: Rights, user: Caller, required: number): boolean {
  const decoded = rights.acls?.access && decodeAcl(rights.acls.access);
  if (decoded !== undefined && !("acl" in decoded)) return false;
  return mayAccess(user, { ...rights, kind: "directory" }, required, decoded?.acl);
}
