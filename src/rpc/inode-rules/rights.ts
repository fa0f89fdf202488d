/** Compares and combines rights: the owner, group, mode and ACLs of an inode or a UFS entry. */
import {
  type AclEntry,
  chmodAcl,
  decodeAcl,
  encodeAcl,
  type EncodedAcls,
  modeWithoutAcl,
} from "./acl.ts";

export interface Rights {
  /** Permission bits, from 0 to 0o7777. */
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  /** Absent or empty if there are none. */
  readonly acls?: EncodedAcls | undefined;
  /** The UFS directory on which the rights were seen (see `UfsStat`). Comparisons ignore it. */
  readonly directoryId?: string | undefined;
  /** The UFS refused to show the real rights. Comparisons ignore it. */
  readonly hasGuessedRights?: boolean | undefined;
}

/** A change of some rights. Absent fields stay as they are. */
export interface RightsPatch {
  readonly mode?: number | undefined;
  readonly uid?: number | undefined;
  readonly gid?: number | undefined;
  /** The ACLs that go with `mode`. A mode without them removes the existing ones. */
  readonly acls?: EncodedAcls | undefined;
}

const sticky = 0o1000;

export function changesRights({ mode, uid, gid }: RightsPatch): boolean {
  return (mode ?? uid ?? gid) !== undefined;
}

/** Applies a patch to rights, or combines it with an earlier patch. */
export function patchRights(rights: Rights, patch: RightsPatch): Rights;
export function patchRights(rights: RightsPatch, patch: RightsPatch): RightsPatch;
export function patchRights(rights: RightsPatch, patch: RightsPatch): RightsPatch {
  const { mode = rights.mode, uid = rights.uid, gid = rights.gid } = patch;
  return { mode, uid, gid, acls: patch.mode === undefined ? rights.acls : patch.acls };
}

/** Returns only the rights of a status or listing entry. The result shares no memory with it. */
export function pickRights(entry: Rights): Rights {
  const { mode, uid, gid, acls = {}, directoryId, hasGuessedRights } = entry;
  const rights = {
    mode: mode & 0o7777,
    uid,
    gid,
    ...(directoryId !== undefined && { directoryId }),
    ...(hasGuessedRights === true && { hasGuessedRights }),
  };
  if ((acls.access ?? acls.defaults) === undefined) return rights;
  const [access, defaults] = [acls.access, acls.defaults].map((acl) => acl && Uint8Array.from(acl));
  return { ...rights, acls: { access, defaults } };
}

export function areSameRights(a: Rights, b: Rights): boolean {
  return a.uid === b.uid && a.gid === b.gid && a.mode === b.mode && haveSameAcls(a, b);
}

/** Returns whether `seen` is known to be another directory than `base`, with other rights. */
export function isReplacement(base: Rights, seen: Rights): boolean {
  if (base.directoryId === undefined || seen.directoryId === undefined) return false;
  // Weir itself copies a directory to other layers of a union, which does not replace it.
  if (isInOtherLayer(base, seen)) return false;
  return base.directoryId !== seen.directoryId && !areSameRights(base, seen);
}

/** Returns whether two directories are known to be in different layers of a union. */
export function isInOtherLayer({ directoryId: a }: Rights, { directoryId: b }: Rights): boolean {
  const layerOf = (id: string) => id.slice(0, id.indexOf(":") + 1);
  return a !== undefined && b !== undefined && layerOf(a) !== layerOf(b);
}

/** Explains why a mount is unavailable after `isReplacement` held for its root. */
export const replacedRootReason =
  "the mounted directory was replaced by one with another owner or mode while changes were " +
  "unpersisted; put it back, or accept it with: weir fs update-mount PATH --accept-disks";

/** Compares the ACLs and the modes, apart from setuid and setgid. */
export function haveSamePermissions(a: Rights, b: Rights): boolean {
  return ((a.mode ^ b.mode) & 0o1777) === 0 && haveSameAcls(a, b);
}

function haveSameAcls({ acls: a }: Rights, { acls: b }: Rights): boolean {
  return isSameAcl(a?.access, b?.access) && isSameAcl(a?.defaults, b?.defaults);
}

function isSameAcl(a: Uint8Array | undefined, b: Uint8Array | undefined): boolean {
  return a === undefined || b === undefined ? a === b : Buffer.compare(a, b) === 0;
}

export function accessAclOf({ acls }: Rights): readonly AclEntry[] | undefined {
  const decoded = acls?.access && decodeAcl(acls.access);
  return decoded !== undefined && "acl" in decoded ? decoded.acl : undefined;
}

/** Applies chmod(2), which also changes an access ACL. */
export function withMode(rights: Rights, mode: number): Rights {
  const acl = accessAclOf(rights);
  const access = acl && encodeAcl(chmodAcl(acl, mode));
  return pickRights({ ...rights, mode, acls: { ...rights.acls, access } });
}

export function forOwner(rights: Rights): Rights {
  return withMode(rights, rights.mode & 0o700);
}

/** Returns the widest rights without ACLs that give nobody more. */
export function withoutAcls(rights: Rights): Rights {
  const { mode, uid, gid } = rights;
  return { mode: modeWithoutAcl(accessAclOf(rights), mode), uid, gid };
}

/**
 * Narrows the mode of `rights` until nobody but the two owners gets more than `limit` grants.
 * Setuid and setgid are left as they are.
 */
export function limitedTo(rights: Rights, limit: Rights): Rights {
  const hasSameClasses =
    rights.gid === limit.gid &&
    isSameAcl(withMode(limit, rights.mode).acls?.access, rights.acls?.access);
  let allowed = hasSameClasses ? limit.mode : withoutAcls(limit).mode;
  if (!hasSameClasses && (rights.gid !== limit.gid || rights.acls?.access !== undefined)) {
    // A user may be in the group class of one and in the other class of the other.
    allowed = (allowed & 0o700) | ((allowed & (allowed >> 3) & 7) * 0o11);
  }
  if (rights.uid !== limit.uid) allowed |= 0o700;
  const mode = (rights.mode & (allowed | 0o7000)) | (limit.mode & sticky);
  // Linux ignores an ACL whose mask is empty, which would admit the users that the ACL denies.
  const losesAcl = (mode & 0o70) === 0 && (rights.mode & 0o70) !== 0;
  return withMode(rights, losesAcl ? mode & (withoutAcls(rights).mode | 0o7770) : mode);
}

/** Returns whether everyone may list and search a directory. */
export function isPublic(rights: Rights): boolean {
  return (withoutAcls(rights).mode & 0o055) === 0o055;
}
