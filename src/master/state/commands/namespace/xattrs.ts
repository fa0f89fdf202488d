/** Commands for extended attributes (xattr(7)), including ACLs (acl(5)). */
import { chmodMode } from "../../../../rpc/inode-rules/access.ts";
import {
  accessAclName,
  type Acl,
  decodeAcl,
  encodeAcl,
  isEquivalentToMode,
  modeOfAcl,
} from "../../../../rpc/inode-rules/acl.ts";
import type { CommandOf, StatusResult } from "../../../../rpc/protocol/commands.ts";
import {
  maxXattrNameBytes,
  maxXattrs,
  maxXattrValueBytes,
  namespaceOf,
  type Xattr,
} from "../../../../rpc/inode-rules/xattr.ts";
import {
  type Context,
  requireAtMost,
  requireInode,
  requireWritable,
  patchInode,
  Refusal,
  refuse,
} from "../../context/context.ts";
import type { Inode } from "../../core/model.ts";
import { statusResult } from "./entries.ts";
import { requirePrivate } from "../../mounts/private-mounts.ts";
import { inodeOf, rightsOf, xattrOf } from "../../core/queries.ts";
import { trackChange } from "../../core/output-rows.ts";
import { isMirroredXattr } from "../../../../lib/mirrored-xattrs.ts";
import { mirrorsHost } from "../../writeback/host-mirror.ts";
import { queueAttributes } from "../../writeback/queue.ts";
import { xattrRefusal } from "../../access/xattr-permissions.ts";
import { putXattr } from "../../access/xattrs.ts";
import { protectBelow } from "../../writeback/exposed-drafts.ts";

/** Returns the inode after checking that the caller may change the attribute. */
function requireChangeable(
  context: Context,
  command: CommandOf<"setXattr"> | CommandOf<"removeXattr">,
): Inode {
  const inode = requireInode(context, command.inode);
  requireWritable(context, inode);
  const { name } = command;
  requireXattrName(name);
  const refusal = xattrRefusal(context.state, context.caller, inode, { name, isWrite: true });
  if (refusal !== undefined) throw new Refusal(refusal.code, refusal.detail);
  return inode;
}

function requireXattrName(name: string): void {
  if (name.length > maxXattrNameBytes) {
    refuse(
      "NameTooLong",
      `the name has ${name.length} bytes, expected at most ${maxXattrNameBytes}`,
    );
  }
  if (name.includes("\0")) refuse("InvalidArgument", "the name contains a NUL byte");
}

function requireXattrSize({ name, value }: Xattr): void {
  if (value.length <= maxXattrValueBytes) return;
  const expected = `expected at most ${maxXattrValueBytes}`;
  refuse("TooLarge", `the value of "${name}" has ${value.length} bytes, ${expected}`);
}

/**
 * Sets `user` attributes of a file that the caller is creating, and returns the changed inode. The
 * mode is not checked, because an owner policy may have given the file to another user.
 */
export function setInitialXattrs(context: Context, file: Inode, xattrs: readonly Xattr[]): Inode {
  requireAtMost(xattrs.length, maxXattrs, "extended attributes");
  return xattrs.reduce((inode, { name, value }) => {
    requireXattrName(name);
    requireXattrSize({ name, value });
    if (namespaceOf(name) !== "user") refuse("NotSupported", `"${name}" is not a user attribute`);
    return patchInode(context, inode.id, putXattr(context, inode, name, value));
  }, file);
}

/** Sets an extended attribute and returns the inode's status. */
export function setXattr(context: Context, command: CommandOf<"setXattr">): StatusResult {
  const inode = requireChangeable(context, command);
  const { name, value, how } = command;
  requireXattrSize(command);
  const exists = xattrOf(context.state, inode.id, name) !== undefined;
  if (exists && how === "create") refuse("AlreadyExists", `it has an attribute "${name}" already`);
  if (!exists && how === "replace") refuse("NoData", `it has no attribute "${name}"`);
  if (inode.kind === "directory") patchInode(context, inode.id, { isImplicit: false });
  if (name.startsWith("system.")) return setAcl(context, inode, name, requireAcl(value));
  patchInode(context, inode.id, {
    ...putXattr(context, inode, name, value),
    ctime: context.wallTime,
  });
  queueXattr(context, inode.id, name);
  return statusResult(context, inode.id);
}

/** Queues an attribute update, whose task takes the changes from the inode. */
function queueXattr(context: Context, id: Inode["id"], name: string): void {
  const inode = inodeOf(context.state, id)!;
  if (isMirroredXattr(name) && mirrorsHost(context.state, inode.mountId))
    queueAttributes(context, inode, {});
}

/** Removes an extended attribute and returns the inode's status. */
export function removeXattr(context: Context, command: CommandOf<"removeXattr">): StatusResult {
  const inode = requireChangeable(context, command);
  const { name } = command;
  if (xattrOf(context.state, inode.id, name) === undefined) {
    // Removing an ACL that is not stored succeeds, because an inode without one still has the
    // minimal ACL that its mode bits define.
    if (name.startsWith("system.")) return statusResult(context, inode.id);
    refuse("NoData", `it has no attribute "${name}"`);
  }
  if (name.startsWith("system.")) return setAcl(context, inode, name, undefined);
  const fields = putXattr(context, inode, name, undefined);
  patchInode(context, inode.id, { ...fields, ctime: context.wallTime });
  queueXattr(context, inode.id, name);
  return statusResult(context, inode.id);
}

/** Decodes and validates an ACL. Returns undefined if it is empty. */
function requireAcl(value: Uint8Array): Acl | undefined {
  const decoded = decodeAcl(value);
  if ("fault" in decoded) refuse("InvalidArgument", `the ACL is not valid: ${decoded.fault}`);
  return decoded.acl.length === 0 ? undefined : decoded.acl;
}

function setAcl(context: Context, inode: Inode, name: string, acl: Acl | undefined): StatusResult {
  const { caller, wallTime: ctime } = context;
  trackChange(context, inode);
  const isAccess = name === accessAclName;
  const setsMode = isAccess && acl !== undefined;
  const mode = setsMode ? chmodMode(caller, modeOfAcl(acl, inode.mode), inode.gid) : inode.mode;
  if (setsMode) requirePrivate(context, inode, mode);
  if (isAccess) protectBelow(context, inode.id);
  const before = inode.kind === "directory" ? rightsOf(context.state, inode) : undefined;
  const isStored = acl !== undefined && !(isAccess && isEquivalentToMode(acl));
  const fields = putXattr(context, inode, name, isStored ? encodeAcl(acl) : undefined);
  const changed = patchInode(context, inode.id, { ...fields, mode, ctime });
  // `cp -p` sets a minimal ACL on every file, which need not cost a request to the UFS.
  if (mode !== inode.mode || (inode.acl ?? changed.acl) !== undefined)
    queueAttributes(context, changed, { rights: { mode } }, before);
  return statusResult(context, inode.id);
}
