/** Access rules for extended attributes, following Linux's xattr(7) and acl(5). */
import { isOwner, permission } from "../../../rpc/inode-rules/access.ts";
import { defaultAclName } from "../../../rpc/inode-rules/acl.ts";
import type { ErrorCode } from "../../../lib/errors.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import { namespaceOf } from "../../../rpc/inode-rules/xattr.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { may } from "../core/queries.ts";

/**
 * The reason for denying access. `detail` becomes the part of the error message after the colon.
 */
interface XattrRefusal {
  readonly code: ErrorCode;
  readonly detail: string;
}

interface XattrAccess {
  readonly name: string;
  readonly isWrite: boolean;
}

/** Returns why access is denied, or undefined. Hidden attributes are reported as missing. */
export function xattrRefusal(
  reader: PointReader,
  caller: Actor,
  inode: Inode,
  access: XattrAccess,
): XattrRefusal | undefined {
  const { name, isWrite } = access;
  switch (namespaceOf(name)) {
    case "user":
      return userRefusal(reader, caller, inode, access);
    case "trusted":
      if (caller === "superuser") return undefined;
      return isWrite ? { code: "NotPermitted", detail: superuserOnly } : absent(name);
    case "security":
      if (caller === "superuser" || !isWrite) return undefined;
      return { code: "NotPermitted", detail: superuserOnly };
    case "acl":
      return aclRefusal(caller, inode, access);
    case undefined:
      return name === "user." || name === "trusted." || name === "security."
        ? { code: "InvalidArgument", detail: `"${name}" has nothing after its namespace` }
        : { code: "NotSupported", detail: `"${name}" is in an unknown namespace` };
  }
}

const superuserOnly = "only the superuser may change it";

function absent(name: string): XattrRefusal {
  return { code: "NoData", detail: `it has no attribute "${name}"` };
}

function userRefusal(
  reader: PointReader,
  caller: Actor,
  inode: Inode,
  { name, isWrite }: XattrAccess,
): XattrRefusal | undefined {
  if (inode.kind !== "file" && inode.kind !== "directory") {
    // As on Linux, symbolic links and special files cannot have user attributes. Their mode often
    // lets everyone write, which would let everyone store data on them.
    if (!isWrite) return absent(name);
    return { code: "NotPermitted", detail: `a ${inode.kind} cannot have user attributes` };
  }
  const isSticky = inode.kind === "directory" && (inode.mode & 0o1000) !== 0;
  if (isWrite && isSticky && !isOwner(caller, inode)) {
    return { code: "NotPermitted", detail: "the directory is sticky, and belongs to another user" };
  }
  const right = isWrite ? permission.write : permission.read;
  if (may(reader, caller, inode, right)) return undefined;
  return {
    code: "PermissionDenied",
    detail: `the caller may not ${isWrite ? "write" : "read"} it`,
  };
}

function aclRefusal(
  caller: Actor,
  inode: Inode,
  { name, isWrite }: XattrAccess,
): XattrRefusal | undefined {
  if (inode.kind === "symlink") {
    return { code: "NotSupported", detail: "a symbolic link has no access control list" };
  }
  if (!isWrite) return undefined;
  if (!isOwner(caller, inode)) {
    return { code: "NotPermitted", detail: "only its owner may change its access control list" };
  }
  if (name === defaultAclName && inode.kind !== "directory") {
    return { code: "PermissionDenied", detail: `a ${inode.kind} cannot have a default ACL` };
  }
  return undefined;
}

/** Returns whether the caller sees this attribute in listings. */
export function isListed(caller: Actor, name: string): boolean {
  return caller === "superuser" || namespaceOf(name) !== "trusted";
}
