/**
 * POSIX access control lists (ACLs): validation, conversion to and from modes, and the kernel's
 * binary format for `system.posix_acl_access` and `system.posix_acl_default`.
 *
 * Invariants
 * 1. A decoded or validated ACL is sorted by `aclTags`. It has one entry each for owner, owning
 *    group and others, at most one per named user or group, and a mask if it has named entries.
 * 2. ACLs are immutable: functions return new ones.
 */
/** Entry tags, in the order required within an ACL. */
export const aclTags = ["userObj", "user", "groupObj", "group", "mask", "other"] as const;
export type AclTag = (typeof aclTags)[number];

export interface AclEntry {
  readonly tag: AclTag;
  /** The uid of a `user` entry or the gid of a `group` entry; otherwise absent. */
  readonly id?: number | undefined;
  /** 4 read, 2 write, 1 execute. */
  readonly permissions: number;
}
export type Acl = readonly AclEntry[];

/** Both ACLs of a file, as `encodeAcl` returns them. An absent field means no such ACL. */
export interface EncodedAcls {
  readonly access?: Uint8Array | undefined;
  readonly defaults?: Uint8Array | undefined;
}

/**
 * The maximum number of entries in an ACL. It bounds the cost of an access check, which scans them
 * all.
 */
export const maxAclEntries = 1024;

/** Names of the extended attributes that hold an inode's access ACL and default ACL. */
export const accessAclName = "system.posix_acl_access";
export const defaultAclName = "system.posix_acl_default";

const binaryVersion = 2;
const headerBytes = 4;
const entryBytes = 8;
export const maxAclBytes = headerBytes + maxAclEntries * entryBytes;

/** The id field of an encoded entry that has no uid or gid. */
const noId = 0xffff_ffff;

const tagBits: Readonly<Record<AclTag, number>> = {
  userObj: 0x01,
  user: 0x02,
  groupObj: 0x04,
  group: 0x08,
  mask: 0x10,
  other: 0x20,
};
const tagOfBit = new Map(aclTags.map((tag) => [tagBits[tag], tag]));

/** Whether entries with this tag carry a uid or gid. */
export function isNamed(tag: AclTag): boolean {
  return tag === "user" || tag === "group";
}

/** Returns the reason why `acl` is invalid, or undefined if it is valid. */
export function validateAcl(acl: Acl): string | undefined {
  if (acl.length > maxAclEntries) {
    return `it has ${acl.length} entries, expected at most ${maxAclEntries}`;
  }
  const seen = new Set<string>();
  let index = 0;
  for (const { tag, id, permissions } of acl) {
    if (!Number.isInteger(permissions) || permissions < 0 || permissions > 7) {
      return `invalid permissions ${permissions}, expected 0 to 7`;
    }
    if (isNamed(tag) !== (id !== undefined)) {
      return isNamed(tag) ? `an entry "${tag}" has no id` : `an entry "${tag}" has an id`;
    }
    if (id !== undefined && (!Number.isInteger(id) || id < 0 || id >= noId)) {
      return `invalid id ${id}, expected 0 to ${noId - 1}`;
    }
    const at = aclTags.indexOf(tag);
    if (at < index) return `an entry "${tag}" follows "${aclTags[index]!}"`;
    index = at;
    const key = `${tag}:${id ?? ""}`;
    if (seen.has(key)) return `the entry "${key}" appears twice`;
    seen.add(key);
  }
  for (const tag of ["userObj", "groupObj", "other"]) {
    if (!seen.has(`${tag}:`)) return `it has no entry "${tag}"`;
  }
  if (acl.some(({ tag }) => isNamed(tag)) && !seen.has("mask:")) {
    return `it names users or groups and has no "mask"`;
  }
  return undefined;
}

/** Encodes an ACL in the kernel's format: version 2, little endian, 8 bytes per entry. */
export function encodeAcl(acl: Acl): Uint8Array {
  const encoded = new Uint8Array(headerBytes + acl.length * entryBytes);
  const view = new DataView(encoded.buffer);
  view.setUint32(0, binaryVersion, true);
  let at = headerBytes;
  for (const { tag, id, permissions } of acl) {
    view.setUint16(at, tagBits[tag], true);
    view.setUint16(at + 2, permissions, true);
    view.setUint32(at + 4, id ?? noId, true);
    at += entryBytes;
  }
  return encoded;
}

/** Decodes an ACL or returns a validation error. An empty list means that there is no ACL. */
export function decodeAcl(encoded: Uint8Array): { readonly acl: Acl } | { readonly fault: string } {
  const { length } = encoded;
  if (length < headerBytes || (length - headerBytes) % entryBytes !== 0) {
    return { fault: `its ${length} bytes are not a whole number of entries` };
  }
  if (length > maxAclBytes) {
    return { fault: `it has ${length} bytes, expected at most ${maxAclBytes}` };
  }
  const view = new DataView(encoded.buffer, encoded.byteOffset, length);
  const version = view.getUint32(0, true);
  if (version !== binaryVersion) {
    return { fault: `it has version ${version}, expected ${binaryVersion}` };
  }
  const acl: AclEntry[] = [];
  for (let at = headerBytes; at < length; at += entryBytes) {
    const bit = view.getUint16(at, true);
    const tag = tagOfBit.get(bit);
    if (tag === undefined) return { fault: `unknown entry tag ${bit}` };
    const permissions = view.getUint16(at + 2, true);
    acl.push(
      isNamed(tag) ? { tag, id: view.getUint32(at + 4, true), permissions } : { tag, permissions },
    );
  }
  const fault = acl.length === 0 ? undefined : validateAcl(acl);
  return fault === undefined ? { acl } : { fault };
}

/** Returns the permissions of the first entry with this tag. */
function permissionsOf(acl: Acl, tag: AclTag): number | undefined {
  return acl.find((each) => each.tag === tag)?.permissions;
}

/** Returns the minimal ACL equivalent to a mode. */
export function aclOfMode(mode: number): Acl {
  return [
    { tag: "userObj", permissions: (mode >> 6) & 7 },
    { tag: "groupObj", permissions: (mode >> 3) & 7 },
    { tag: "other", permissions: mode & 7 },
  ];
}

/** Whether mode bits alone can express the ACL. */
export function isEquivalentToMode(acl: Acl): boolean {
  return acl.length === 3;
}

/**
 * Returns `mode` with its rwx bits taken from the ACL. The group bits come from the mask, or from
 * the owning group if there is no mask.
 */
export function modeOfAcl(acl: Acl, mode: number): number {
  const group = permissionsOf(acl, "mask") ?? permissionsOf(acl, "groupObj")!;
  const bits = (permissionsOf(acl, "userObj")! << 6) | (group << 3) | permissionsOf(acl, "other")!;
  return (mode & 0o7000) | bits;
}

/**
 * Returns the widest mode that gives nobody more than `mode` does together with the ACL, for
 * storage without ACLs. There, a named user counts as a group member or as anyone else, and so does
 * a member of a named group. Their entries therefore limit those bits.
 */
export function modeWithoutAcl(acl: Acl | undefined, mode: number): number {
  if (acl === undefined || isEquivalentToMode(acl)) return mode;
  const mask = (mode >> 3) & 7;
  let [group, other] = [mask, mode & 7];
  for (const { tag, permissions } of acl) {
    if (tag === "user" || tag === "groupObj") group &= permissions;
    if (isNamed(tag)) other &= permissions & mask;
  }
  return (mode & 0o7700) | (group << 3) | other;
}

/** Applies chmod(2) to an ACL. The group bits set the mask, or else the owning group. */
export function chmodAcl(acl: Acl, mode: number): Acl {
  const shownAsGroup = acl.some(({ tag }) => tag === "mask") ? "mask" : "groupObj";
  return acl.map((entry) => {
    if (entry.tag === "userObj") return { ...entry, permissions: (mode >> 6) & 7 };
    if (entry.tag === shownAsGroup) return { ...entry, permissions: (mode >> 3) & 7 };
    if (entry.tag === "other") return { ...entry, permissions: mode & 7 };
    return entry;
  });
}

/**
 * Computes a new inode's mode and ACL by intersecting its directory's default ACL with the
 * requested mode (POSIX 1003.1e, 23.1.5; acl(5)). The umask is ignored. `acl` is undefined if the
 * mode is sufficient.
 */
export function inheritedAcl(
  defaults: Acl,
  mode: number,
): { readonly mode: number; readonly acl: Acl | undefined } {
  const granted = modeOfAcl(defaults, mode) & (mode | 0o7000);
  const acl = chmodAcl(defaults, granted);
  return { mode: granted, acl: isEquivalentToMode(acl) ? undefined : acl };
}
