/** Rules for modes and ACLs that all backends share. */
import { WeirError } from "../lib/errors.ts";
import { type Acl, decodeAcl, modeWithoutAcl } from "../rpc/inode-rules/acl.ts";
import type { PortableProperties, UfsAttributes } from "./types.ts";
import type { UfsStat } from "./entries.ts";
import { limitedTo } from "../rpc/inode-rules/rights.ts";

export type Permissions = Pick<UfsStat, "mode" | "acls">;

/** Decodes an ACL. Returns undefined for none. @throws WeirError `InvalidArgument` */
export function parseAcl(encoded: Uint8Array | undefined): Acl | undefined {
  if (encoded === undefined) return undefined;
  const decoded = decodeAcl(encoded);
  if ("acl" in decoded) return decoded.acl.length === 0 ? undefined : decoded.acl;
  throw new WeirError("InvalidArgument", `Cannot use an ACL: ${decoded.fault}`);
}

/** Returns the permissions to assume for a file whose ACL is unknown, and so may deny anyone. */
export function ownerOnly(mode: number): Permissions {
  return { mode: mode & ~0o077, acls: {} };
}

/** Returns the mode to store in a UFS that has no ACLs. */
export function plainModeOf({ mode, acls }: UfsAttributes): number | undefined {
  return mode === undefined ? undefined : modeWithoutAcl(parseAcl(acls?.access), mode);
}

/** Returns the attributes that give a copy the owner and permissions of the original. */
export function rightsOf({ mode, uid, gid, acls = {} }: UfsStat): UfsAttributes {
  return { mode, uid, gid, acls };
}

/** Returns the widest mode that gives nobody more if the entry has another group than intended. */
export function modeForOtherGroup({ mode, acls }: Permissions): number {
  const intended = { mode, acls, uid: 0, gid: 0 };
  return limitedTo({ ...intended, gid: 1 }, intended).mode;
}

/**
 * Returns the properties of a private object. An ACL of Google Cloud Storage is emptied, because
 * without one the object would get the bucket's default, which may be public.
 */
export function withoutObjectAcl(properties: PortableProperties): PortableProperties {
  return { ...properties, grants: undefined, nativeAcl: properties.nativeAcl && "" };
}
