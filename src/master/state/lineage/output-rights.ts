/** Copies owners, modes and ACLs from a job's old outputs to the new outputs that replace them. */
import type { InodeId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { accessAclName, defaultAclName } from "../../../rpc/inode-rules/acl.ts";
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

/**
 * Returns the mode that a new output inherits. A file loses its setuid and setgid bits, as it would
 * after a write.
 */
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
 * Returns whether a job may replace `old`, which must still be linked. The new output inherits the
 * owner of `old`, so replacing it amounts to writing it: the job's owner must own it or have write
 * permission. Neither is needed if a path policy would give any new file there that same owner.
 */
export function mayReplace(reader: PointReader, record: Lineage, old: Inode): boolean {
  return (
    old.uid === record.owner.uid ||
    may(reader, callerOf(record), old, permission.write) ||
    old.uid === defaultsBelow(reader, primaryLinkOf(reader, old.id)!.parent).owner?.uid
  );
}

/**
 * Gives entries of an unpublished output directory the owner, mode and ACLs of the entries that
 * they will replace. Skips entries that have been removed or published meanwhile.
 */
export function inheritOutputRights(
  context: Context,
  { lineage, entries }: CommandOf<"inheritOutputRights">,
): void {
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
}
