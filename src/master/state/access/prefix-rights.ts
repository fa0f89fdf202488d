/**
 * The rights of directories that stand for key prefixes. An object store keeps a directory's rights
 * in its marker, so a prefix without one takes them from its parent.
 */
import { chmodAcl } from "../../../rpc/inode-rules/acl.ts";
import type { Rights } from "../../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Context } from "../context/context.ts";
import type { Inode, InodePatch } from "../core/model.ts";
import { aclOf, defaultAclOf, mountOf } from "../core/queries.ts";
import { defaultsIn } from "../mounts/default-rights.ts";
import { type NewRights, putNewRights, rightsOfNew } from "./xattrs.ts";

const setGroupId = 0o2000;
/** Setgid and sticky. */
export const specialBits = 0o3000;

/**
 * A prefix that is found in a bucket is writable only by its owner, unless the mount's `directoryMode`
 * grants more. Otherwise sharing a directory would also share those of its subdirectories that Weir
 * had not loaded yet.
 */
function foundUmask(reader: PointReader, { mountId, defaultRights }: Inode): number {
  const mount = mountOf(reader, mountId);
  const defaults = defaultsIn(mount, defaultRights?.layer ?? mount?.writeLayer);
  return 0o022 & ~(defaults?.directoryMode ?? 0);
}

/** Returns the rights, apart from ACLs, of a prefix that is found with the default owner `uid`. */
export function inheritedRights(reader: PointReader, parent: Inode, uid: number): Rights {
  const mode = parent.mode & ~foundUmask(reader, parent);
  return { mode, uid: ownerOfPrefix(parent, uid), gid: parent.gid };
}

/** Returns the mode and ACLs of a prefix: its parent's, unless the parent has a default ACL. */
export function rightsOfPrefix(context: Context, parent: Inode, umask: number): NewRights {
  if (defaultAclOf(context.state, parent) !== undefined) {
    const mode = (parent.mode | 0o777) & ~umask;
    return rightsOfNew(context, parent, { kind: "directory", mode, umask });
  }
  const mode = parent.mode & ~umask;
  const acl = aclOf(context.state, parent);
  return { mode, access: acl && chmodAcl(acl, mode), defaults: undefined };
}

/**
 * Returns the owner of a prefix that would otherwise belong to `uid`. An ordinary user who owns the
 * parent must own the prefix too: a mode such as 0700 would lock them out of their own bucket.
 */
export function ownerOfPrefix(parent: Inode, uid: number): number {
  return parent.uid === 0 ? uid : parent.uid;
}

/**
 * Stores the ACLs of a prefix that was found without a marker, and returns the inode fields for its
 * rights. `found` has the mount's default owner.
 */
export function inheritRights(context: Context, parent: Inode, found: Inode): InodePatch {
  const rights = rightsOfPrefix(context, parent, foundUmask(context.state, parent));
  return {
    ...putNewRights(context, found.id, rights),
    mode: rights.mode,
    uid: ownerOfPrefix(parent, found.uid),
    gid: parent.gid,
  };
}

/**
 * Returns whether anybody could gain rights if the directory inherited those of `parent`, or it would
 * lose its setgid or sticky bit.
 */
export function isStricterThan(
  reader: PointReader,
  { mode, uid, gid, acl }: Inode,
  parent: Inode,
): boolean {
  if (acl !== undefined && parent.acl === undefined) return true;
  if ((mode & ~parent.mode & specialBits) !== 0) return true;
  if ((mode & setGroupId) !== 0 && gid !== parent.gid) return true;
  const inherited = parent.mode & 0o777 & ~foundUmask(reader, parent);
  if (ownerOfPrefix(parent, uid) !== uid || (inherited & ~mode) !== 0) return true;
  // With another group, a user can move from either class to the other.
  return gid !== parent.gid && (((inherited >> 3) | inherited) & ~((mode >> 3) & mode) & 0o7) !== 0;
}
