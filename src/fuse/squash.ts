/**
 * The rules of `all_squash`, where every local user stands in for the token's user. Pure.
 *
 * A fixed `uid=` would not do for a Kubernetes volume, because kubelet does not tell the driver a
 * pod's uid. Storing the pods' uids would give files to other Weir users.
 *
 * Invariants
 * 1. A caller can do only what the token's user could do, at most after a chmod of its own file.
 * 2. No file becomes setuid or setgid. It would run as the token's user, whom the caller never chose.
 * 3. The kernel never sees a file's setuid or setgid bit, its capabilities (kernel/calls/) or a
 *    device's number. A container runtime drops `nosuid` and `nodev` from a read-only bind mount.
 */
import type { AttributeChanges } from "../client/file-system.ts";
import { isMember, setGroupId, setUserId } from "../rpc/inode-rules/access.ts";
import type { Caller, FileStatus } from "../rpc/protocol/namespace.ts";

export type Owner = Pick<Caller, "uid" | "gid">;

export const setIdBits = setUserId | setGroupId;

/** Returns the identity for a local user's calls. Root's `tar` and `cp` write despite the mode. */
export function squashedCaller(user: Caller, local: Owner): Caller {
  return local.uid === 0 ? { ...user, writesOwnFiles: true } : user;
}

/**
 * Replaces the ids of the token's user with the local user's, and hides the file's privileges. An
 * undefined id matches no file.
 */
export function squashedStatus(
  status: FileStatus,
  { user, local }: { user: Pick<AttributeChanges, "uid" | "gid">; local: Owner },
): FileStatus {
  const mode = status.kind === "directory" ? status.mode : status.mode & ~setIdBits;
  const uid = status.uid === user.uid ? local.uid : status.uid;
  const gid = status.gid === user.gid ? local.gid : status.gid;
  // The kernel opens a device without asking the mount, but no driver can have the number 0.
  return { ...status, mode, uid, gid, rdev: 0 };
}

/**
 * Translates a local user's chown or chmod of a file, whose real attributes are `status`. On the
 * user's own files, it drops the ids that the masters would refuse, so that the call succeeds.
 */
export function squashedChanges(
  changes: AttributeChanges,
  status: FileStatus,
  { user, local }: { user: Caller; local: Owner },
): AttributeChanges {
  let { mode, uid, gid } = changes;
  if (mode !== undefined && status.kind !== "directory") mode &= ~setIdBits;
  if (uid === local.uid && uid !== status.uid) uid = user.uid;
  if (gid === local.gid && gid !== status.gid) gid = user.gid;
  if (status.uid === user.uid && user.uid !== 0) {
    uid = undefined;
    if (gid !== undefined && (gid === status.gid || !isMember(user, gid))) gid = undefined;
  }
  return { ...changes, mode, uid, gid };
}
