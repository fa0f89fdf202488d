/** Carries owners, modes and ACLs over from a job's outputs to those that replace them. */
import type { InodeId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/posix/access.ts";
import { accessAclName, defaultAclName } from "../../../rpc/posix/acl.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { maxOutputBatch } from "../../../rpc/protocol/lineage/job-outputs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { putXattr } from "../access/xattrs.ts";
import { type Context, patchInode, refuse, requireAtMost } from "../core/context.ts";
import type { Inode, Lineage } from "../core/model.ts";
import { inodeOf, may, pathOf, primaryLinkOf, xattrOf } from "../core/queries.ts";
import { defaultsBelow } from "../policies/path-policies.ts";
import { callerOf } from "./input-commands.ts";
import { isHiddenOutput } from "./outputs.ts";
import { requireLineage } from "./records.ts";

const aclNames = [accessAclName, defaultAclName];

/** New content loses the setuid and setgid bits, as it does after a write. */
function inheritedMode({ kind, mode }: Inode): number {
  return kind === "directory" ? mode : mode & 0o777;
}

/** Returns whether `inheritRights` would leave `node` unchanged. */
export function hasRightsOf(reader: PointReader, node: Inode, old: Inode): boolean {
  if (node.mode !== inheritedMode(old) || node.uid !== old.uid || node.gid !== old.gid)
    return false;
  if (node.acl === undefined && old.acl === undefined) return true;
  const acl = ({ id }: Inode, name: string) => xattrOf(reader, id, name) ?? new Uint8Array();
  return aclNames.every((name) => Buffer.compare(acl(node, name), acl(old, name)) === 0);
}

/** Gives an output the owner, mode and ACLs of the one that it replaces. */
export function inheritRights(context: Context, id: InodeId, old: Inode): void {
  if (hasRightsOf(context.state, inodeOf(context.state, id)!, old)) return;
  let node = patchInode(context, id, { mode: inheritedMode(old), uid: old.uid, gid: old.gid });
  for (const name of aclNames) {
    const acl = xattrOf(context.state, old.id, name);
    node = patchInode(context, id, putXattr(context, node, name, acl));
  }
}

/**
 * Returns whether a job may replace a linked inode. The new output inherits its owner, so that
 * amounts to writing it. An owner that a policy assigns is exempt, because any new file gets it.
 */
export function mayReplace(reader: PointReader, record: Lineage, old: Inode): boolean {
  return (
    old.uid === record.owner.uid ||
    may(reader, callerOf(record), old, permission.write) ||
    old.uid === defaultsBelow(reader, primaryLinkOf(reader, old.id)!.parent).owner?.uid
  );
}

/** Updates unpublished entries. Skips those that have been removed or published meanwhile. */
export function inheritOutputRights(
  context: Context,
  { lineage, entries }: CommandOf<"inheritOutputRights">,
): CommandResult {
  const { state } = context;
  const record = requireLineage(context, lineage);
  requireAtMost(entries.length, maxOutputBatch, "entries");
  for (const { inode, replaces } of entries) {
    const [node, old] = [inodeOf(state, inode), inodeOf(state, replaces)];
    const path = old && pathOf(state, replaces);
    if (node?.lineageId !== lineage || old?.kind !== node.kind || path === undefined) continue;
    if (node.part === undefined || !isHiddenOutput(inodeOf(state, node.part.root))) continue;
    if (!mayReplace(state, record, old)) {
      refuse("PermissionDenied", `"${path}" now belongs to another user; move or remove it first`);
    }
    inheritRights(context, inode, old);
  }
  return { ok: true };
}
