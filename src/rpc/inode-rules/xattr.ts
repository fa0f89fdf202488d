/**
 * Namespaces and limits of extended attributes; see xattr(7). Names are latin1 strings, one
 * character per byte, and include the namespace, as in `user.comment`.
 */
import { accessAclName, defaultAclName } from "./acl.ts";

export interface Xattr {
  readonly name: string;
  readonly value: Uint8Array;
}

/** Where the S3 API keeps an object's ETag and checksum, and those of its parts. */
export const digestXattr = "user.s3.digest";
export const partsXattr = "user.s3.parts";

/** The privileges with which a program runs; see capabilities(7). */
export const capabilitiesXattr = "security.capability";

/** The Linux limits for one name, including its namespace, and one value. */
export const maxXattrNameBytes = 255;
export const maxXattrValueBytes = 65_536;
/** Per-inode limits: the number of attributes, and the total size of names and values. */
export const maxXattrs = 1024;
export const maxXattrBytes = 262_144;

/**
 * An attribute's namespace determines who may access it.
 * - `user`: follows the file's permissions.
 * - `trusted`: only the superuser may read or write.
 * - `security`: anyone may read; only the superuser may write.
 * - `acl`: anyone may read; the owner may write.
 */
export type XattrNamespace = "user" | "trusted" | "security" | "acl";

/** Returns a name's namespace, or undefined if it is unknown or nothing follows the prefix. */
export function namespaceOf(name: string): XattrNamespace | undefined {
  if (name === accessAclName || name === defaultAclName) return "acl";
  for (const namespace of ["user", "trusted", "security"] as const) {
    if (name.startsWith(`${namespace}.`) && name.length > namespace.length + 1) return namespace;
  }
  return undefined;
}

/** Returns the size that an attribute counts towards `maxXattrBytes`. */
export function xattrBytesOf(name: string, value: Uint8Array): number {
  return name.length + value.length;
}
