/**
 * Storage of extended attributes and ACLs.
 *
 * Apart from the ACLs and `user` attributes of local mounts, they exist only in the metastore,
 * because UFS backends differ too much in what they can store.
 *
 * Invariants
 * 1. An inode records `xattrCount` and `xattrBytes`, limited by `maxXattrs` and `maxXattrBytes`. An
 *    inode without attributes needs no extra read, and deleting an inode is bounded work.
 * 2. The `acl` flags show which ACLs exist. An access ACL equivalent to the mode is not stored.
 * 3. The mode's permission bits always agree with the access ACL (see `modeOfAcl`).
 */
import type { InodeId } from "../../../lib/ids.ts";
import {
  accessAclName,
  type Acl,
  chmodAcl,
  decodeAcl,
  defaultAclName,
  encodeAcl,
  inheritedAcl,
} from "../../../rpc/inode-rules/acl.ts";
import type { FileKind } from "../../../rpc/protocol/namespace.ts";
import {
  capabilitiesXattr,
  maxXattrBytes,
  maxXattrs,
  xattrBytesOf,
} from "../../../rpc/inode-rules/xattr.ts";
import { type Context, patchInode, Refusal, refuse } from "../context/context.ts";
import { nameOfXattr, xattrKey, xattrRange } from "../core/keys.ts";
import { accessAclBit, defaultAclBit, type Inode, xattrValue } from "../core/model.ts";
import { aclOf, defaultAclOf, inodeOf, xattrOf } from "../core/queries.ts";
import { patchPrevious } from "../extents/previous-content.ts";

/** The inode fields that summarize its extended attributes. */
export type XattrFields = Pick<Inode, "xattrCount" | "xattrBytes" | "acl" | "hasCapabilities">;

/**
 * Sets an attribute, or removes it if `value` is undefined. Returns updated inode fields, which the
 * caller must store. Fails with `NoSpace` beyond the per-inode limits, and with `InvalidArgument`
 * for an invalid ACL.
 */
export function putXattr(
  context: Context,
  inode: Pick<Inode, "id"> & XattrFields,
  name: string,
  value: Uint8Array | undefined,
): XattrFields {
  const bit = aclBitOf(name);
  // ACLs also come from workers. Permission checks assert that a stored one is valid.
  if (bit !== 0 && value !== undefined) {
    const decoded = decodeAcl(value);
    if ("fault" in decoded || decoded.acl.length === 0) refuse("InvalidArgument", "invalid ACL");
  }
  const key = xattrKey(inode.id, name);
  const before = xattrOf(context.state, inode.id, name);
  // A new ACL must not reveal the content from before an unfinished overwrite.
  if (name === accessAclName) patchPrevious(context, inode.id, { isReadable: false });
  let count = inode.xattrCount ?? 0;
  let bytes = inode.xattrBytes ?? 0;
  if (before !== undefined) {
    count--;
    bytes -= xattrBytesOf(name, before);
  }
  if (value !== undefined) {
    count++;
    bytes += xattrBytesOf(name, value);
    if (count > maxXattrs)
      refuse("NoSpace", `it has ${maxXattrs} extended attributes, which is the limit`);
    if (bytes > maxXattrBytes) {
      const detail = `its extended attributes would total ${bytes} bytes, over the limit of ${maxXattrBytes}`;
      refuse("NoSpace", detail);
    }
    // Copy the value. It is a view that would keep the whole log entry in memory.
    context.state.write(xattrValue, key, Uint8Array.from(value));
  } else if (before !== undefined) context.state.delete(key);
  const acl = value === undefined ? (inode.acl ?? 0) & ~bit : (inode.acl ?? 0) | bit;
  const hasCapabilities = name === capabilitiesXattr ? value && true : inode.hasCapabilities;
  return {
    xattrCount: noZero(count),
    xattrBytes: noZero(bytes),
    acl: noZero(acl),
    hasCapabilities,
  };
}

function aclBitOf(name: string): number {
  return name === accessAclName ? accessAclBit : name === defaultAclName ? defaultAclBit : 0;
}

/** Maps 0 to undefined, so that an inode without attributes always has the same encoding. */
function noZero(value: number): number | undefined {
  return value === 0 ? undefined : value;
}

/** Updates the inode's access ACL to match a new mode. */
export function updateAclForMode(context: Context, inode: Inode, mode: number): void {
  const acl = aclOf(context.state, inode);
  if (acl !== undefined) putXattr(context, inode, accessAclName, encodeAcl(chmodAcl(acl, mode)));
}

/** The mode and ACLs of a new inode. */
export interface NewRights {
  readonly mode: number;
  readonly access: Acl | undefined;
  readonly defaults: Acl | undefined;
}

/**
 * Computes the mode and ACLs of a new inode in `parent`. As on Linux, a default ACL replaces the
 * umask, and neither applies to symbolic links.
 */
export function rightsOfNew(
  context: Context,
  parent: Inode,
  created: { readonly kind: FileKind; readonly mode: number; readonly umask: number },
): NewRights {
  const defaults = created.kind === "symlink" ? undefined : defaultAclOf(context.state, parent);
  if (defaults === undefined) {
    const mode = created.kind === "symlink" ? created.mode : created.mode & ~created.umask;
    return { mode, access: undefined, defaults: undefined };
  }
  const { mode, acl } = inheritedAcl(defaults, created.mode);
  return { mode, access: acl, defaults: created.kind === "directory" ? defaults : undefined };
}

/** Stores a new inode's ACLs and returns its attribute fields, which were `before` until now. */
export function putNewRights(
  context: Context,
  id: InodeId,
  rights: NewRights,
  before?: XattrFields,
): XattrFields {
  const { xattrCount, xattrBytes, acl, hasCapabilities } = before ?? {};
  let fields: XattrFields = { xattrCount, xattrBytes, acl, hasCapabilities };
  const { access, defaults } = rights;
  if (access !== undefined) {
    fields = putXattr(context, { id, ...fields }, accessAclName, encodeAcl(access));
  }
  if (defaults !== undefined) {
    fields = putXattr(context, { id, ...fields }, defaultAclName, encodeAcl(defaults));
  }
  return fields;
}

/** Lists the attributes other than ACLs. The caller must have preloaded them (`xattrRange`). */
export function plainXattrNames({ state }: Context, inode: Inode): string[] | undefined {
  if (inode.xattrCount === undefined) return undefined;
  const names = state.scan(xattrRange(inode.id)).map(([key]) => nameOfXattr(key));
  return names.filter((name) => aclBitOf(name) === 0);
}

/** Copies those of the named attributes that exist, and that fit beside the target's ACL. */
export function copyXattrs(
  context: Context,
  names: readonly string[],
  { from, to }: { readonly from: InodeId; readonly to: InodeId },
): void {
  const { state } = context;
  for (const name of names) {
    const value = xattrOf(state, from, name);
    try {
      patchInode(context, to, putXattr(context, inodeOf(state, to)!, name, value));
    } catch (thrown) {
      if (!(thrown instanceof Refusal)) throw thrown;
    }
  }
}

/** Deletes an inode's extended attributes. The caller must have preloaded them (`xattrRange`). */
export function dropXattrs(context: Context, inode: Inode): void {
  if (inode.xattrCount === undefined) return;
  for (const [key] of context.state.scan(xattrRange(inode.id))) context.state.delete(key);
}
