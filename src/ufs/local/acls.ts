/**
 * Reads and writes the POSIX ACLs of local files (acl(5)).
 *
 * Invariants
 * 1. A file whose ACL cannot be read or translated is reported as accessible to its owner only.
 * 2. A file that cannot be given its ACL gets a mode that grants no more than the ACL.
 */
import { ignoring } from "../../lib/os/file-io.ts";
import {
  accessAclName,
  aclOfMode,
  chmodAcl,
  defaultAclName,
  encodeAcl,
  type EncodedAcls,
  isEquivalentToMode,
  modeOfAcl,
  modeWithoutAcl,
} from "../../rpc/inode-rules/acl.ts";
import { ownerOnly, parseAcl, type Permissions } from "../permissions.ts";
import { getXattr, listXattrs, setXattr } from "./xattr-calls.ts";

const nfs4AclName = "system.nfs4_acl";
/** Other kinds of ACL. A file lists them only if they say more than its mode. */
const foreignAclNames = ["system.nfs4_acl_xdr", "system.richacl"];
/** The ACL is too large for the file system, or has an id that this user namespace lacks. */
const unstorableCodes = ["ENOSPC", "E2BIG", "ERANGE", "EINVAL"];

interface OpenFile {
  /** The host path of an open descriptor. */
  readonly path: Buffer;
  readonly isDirectory: boolean;
}

/** Returns the permissions of a file for which stat(2) has reported `mode`. Never rejects. */
export async function readPermissions(file: OpenFile, mode: number): Promise<Permissions> {
  try {
    const posix = await ignoring(readPosix(file, mode), "ENOTSUP");
    if (posix !== undefined) return posix;
    return (await hasForeignAcl(file.path)) ? ownerOnly(mode) : { mode };
  } catch {
    return ownerOnly(mode);
  }
}

async function readPosix({ path, isDirectory }: OpenFile, mode: number): Promise<Permissions> {
  const access = parseAcl(await getXattr(path, accessAclName));
  const defaults = isDirectory ? parseAcl(await getXattr(path, defaultAclName)) : undefined;
  return {
    // The ACL may have changed since the mode was read, and the two must agree.
    mode: access === undefined ? mode : modeOfAcl(access, mode),
    acls: {
      ...(access && !isEquivalentToMode(access) && { access: encodeAcl(access) }),
      ...(defaults && { defaults: encodeAcl(defaults) }),
    },
  };
}

async function hasForeignAcl(path: Buffer): Promise<boolean> {
  const names = (await ignoring(listXattrs(path), "ENOTSUP")) ?? [];
  if (names.some((name) => foreignAclNames.includes(name))) return true;
  if (!names.includes(nfs4AclName)) return false;
  const acl = await ignoring(getXattr(path, nfs4AclName), "ENOTSUP");
  return acl !== undefined && hasNamedNfs4Entry(acl);
}

/**
 * Returns whether an NFSv4 ACL (RFC 7530, 6.2.1, in XDR) names a user or group. Servers report an
 * ACL for every file, which usually just restates the mode.
 * @throws RangeError if it is truncated
 */
export function hasNamedNfs4Entry(acl: Buffer): boolean {
  for (let left = acl.readUInt32BE(0), at = 4; left > 0; left--) {
    // An entry is a type, flags, an access mask, and a name with its length and padding.
    const length = acl.readUInt32BE(at + 12);
    const who = acl.toString("latin1", at + 16, at + 16 + length);
    if (!["OWNER@", "GROUP@", "EVERYONE@"].includes(who)) return true;
    at += 16 + Math.ceil(length / 4) * 4;
  }
  return false;
}

/** Returns false only if new files in the open directory certainly inherit no POSIX ACL. */
export function mayHaveDefaultAcl(path: Buffer): Promise<boolean> {
  return ignoring(getXattr(path, defaultAclName), "ENOTSUP").then(
    (acl) => acl !== undefined,
    () => true,
  );
}

/**
 * Replaces a file's ACLs, including inherited ones. Returns the mode that the caller must then set.
 * @throws the system's error
 */
export async function writeAcls(file: OpenFile, mode: number, acls: EncodedAcls): Promise<number> {
  const access = parseAcl(acls.access);
  const defaults = parseAcl(acls.defaults);
  const plainMode = modeWithoutAcl(access, mode);
  const trySet = (name: string, value: Uint8Array) =>
    ignoring(
      setXattr(file.path, name, value).then(() => true),
      ...unstorableCodes,
    );
  try {
    if (file.isDirectory && !(defaults && (await trySet(defaultAclName, encodeAcl(defaults))))) {
      const plain = defaults && aclOfMode(modeWithoutAcl(defaults, modeOfAcl(defaults, 0)));
      await ignoring(setXattr(file.path, defaultAclName, encodeAcl(plain ?? [])), "ENODATA");
    }
    if (access && (await trySet(accessAclName, encodeAcl(chmodAcl(access, mode))))) return mode;
    // A minimal ACL removes the old one and sets the mode in one step. With two steps, either the
    // old mask would apply to the owning group, or the new mask to the old entries.
    await ignoring(setXattr(file.path, accessAclName, encodeAcl(aclOfMode(plainMode))), "ENODATA");
    return plainMode;
  } catch (thrown) {
    const { code } = thrown as NodeJS.ErrnoException;
    if (code === "ENOTSUP") return plainMode;
    // The file may have an ACL that cannot be removed. An empty mask disables its entries.
    if (code === "ENOSYS") return ownerOnly(mode).mode;
    throw thrown;
  }
}
