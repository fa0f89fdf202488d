/**
 * Private (unshared) mounts. Their root directory admits only the mount's owner and the superuser.
 */
import { mayAccess } from "../../../rpc/inode-rules/access.ts";
import { encodeAcl } from "../../../rpc/inode-rules/acl.ts";
import { accessAclOf, type Rights } from "../../../rpc/inode-rules/rights.ts";
import { type Context, refuse } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { mountOf } from "../core/queries.ts";

const groupAndOtherBits = 0o077;

/** Returns the mode that a mount root gets while the mount is private. */
export function privateMode(mode: number): number {
  return (mode & ~groupAndOtherBits) | 0o700;
}

/**
 * Returns the rights of a private mount's root whose UFS directory has the rights `stored`. The
 * mount's owner gets what those grant. In another user's directory that takes an ACL entry, because
 * the owner of an inode could change its mode and ignore its sticky bit.
 */
export function privateRights(stored: Rights, owner: Pick<Rights, "uid" | "gid">): Rights {
  const { uid } = owner;
  const { gid } = stored;
  const [mode, defaults] = [privateMode(stored.mode), stored.acls?.defaults];
  if (uid === stored.uid || uid === 0) return { mode, uid, gid, acls: { defaults } };
  const isGranted = (bits: number) =>
    mayAccess(
      { ...owner, groups: [] },
      { ...stored, kind: "directory" },
      bits,
      accessAclOf(stored),
    );
  const permissions = [7, 5, 3, 1, 4].find(isGranted) ?? 0;
  const access = encodeAcl([
    { tag: "userObj", permissions: 7 },
    { tag: "user", id: uid, permissions },
    { tag: "groupObj", permissions: 0 },
    { tag: "mask", permissions },
    { tag: "other", permissions: 0 },
  ]);
  return { mode: mode | (permissions << 3), uid: 0, gid, acls: { access, defaults } };
}

/** Rejects a mode that would open a private mount to other users. */
export function requirePrivate(context: Context, inode: Inode, mode: number): void {
  if (!inode.mountPoint || (mode & groupAndOtherBits) === 0) return;
  if (mountOf(context.state, inode.mountId)?.sharedMode === undefined) return;
  refuse(
    "NotPermitted",
    "it is the root of a private mount, which cannot grant access to group or others; share the mount first",
  );
}
