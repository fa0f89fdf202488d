/** The command that changes the rights and times of an inode. See also access/permissions.ts. */
import type { CommandOf, StatusResult } from "../../../../rpc/protocol/commands.ts";
import { isSameTime } from "../../../../rpc/protocol/namespace.ts";
import {
  type Context,
  patchInode,
  refuse,
  requireInode,
  requireWritable,
} from "../../context/context.ts";
import { writebackOpKey } from "../../core/keys.ts";
import type { Inode } from "../../core/model.ts";
import { writebackOp } from "../../core/records/writeback.ts";
import {
  modeAfter,
  requireMayChown,
  requireOwner,
  requireWriteOrOwn,
} from "../../access/permissions.ts";
import { requirePrivate } from "../../mounts/private-mounts.ts";
import { rightsOf } from "../../core/queries.ts";
import { modeDependsOnGroup, queueAttributes, isUnmarkedRoot } from "../../writeback/queue.ts";
import { timesOf } from "../../namespace/times.ts";
import { updateAclForMode } from "../../access/xattrs.ts";
import { patchPrevious } from "../../extents/previous-content.ts";
import { protectBelow } from "../../writeback/exposed-drafts.ts";
import {
  changesRights,
  patchRights,
  type RightsPatch,
} from "../../../../rpc/inode-rules/rights.ts";
import { statusResult, requireIds } from "./entries.ts";

/** Detects a no-op such as chown(-1, -1), which needs no permission and updates no timestamps. */
function changesNothing(command: CommandOf<"setAttributes">): boolean {
  const { mode, uid, gid, atime, mtime, touch } = command;
  return [mode, uid, gid, atime, mtime, touch].every((each) => each === undefined);
}

/** Sets the mode, owner or timestamps and returns the status. */
export function setAttributes(context: Context, command: CommandOf<"setAttributes">): StatusResult {
  const inode = requireInode(context, command.inode);
  requireWritable(context, inode);
  const { uid, gid } = command;
  requireIds(command);
  if (changesNothing(command)) return statusResult(context, inode.id);
  const { atime, mtime } = timesOf(context, command);
  if (command.touch === true) requireWriteOrOwn(context, inode);
  else if (atime !== undefined || mtime !== undefined) requireOwner(context, inode);
  if (command.mode !== undefined) requireOwner(context, inode);
  if (command.mode !== undefined && inode.kind === "symlink") {
    refuse("NotSupported", "a symbolic link has no mode of its own");
  }
  requireMayChown(context, inode, command);
  const modeNow = modeAfter(context, inode, command);
  const mode = command.mode === undefined && modeNow === inode.mode ? undefined : modeNow;
  if (mode !== undefined) requirePrivate(context, inode, mode);
  const before = inode.kind === "directory" ? rightsOf(context.state, inode) : undefined;
  if (mode !== undefined) updateAclForMode(context, inode, mode);
  const changed = patchInode(context, inode.id, {
    mode: modeNow,
    uid: uid ?? inode.uid,
    gid: gid ?? inode.gid,
    atime: atime ?? inode.atime,
    mtime: mtime ?? inode.mtime,
    ...(inode.kind === "directory" && (mode ?? uid ?? gid) !== undefined && { isImplicit: false }),
    ctime: context.seenAt ?? context.wallTime,
  });
  // New permissions are meant for the new content, and must not reveal the old.
  const added =
    changed.uid === inode.uid && changed.gid === inode.gid ? changed.mode & ~inode.mode : 0o777;
  if ((added & 0o444) !== 0) patchPrevious(context, inode.id, { isReadable: false });
  if ((added & 0o011) !== 0) protectBelow(context, inode.id);
  const mustResend =
    isUnmarkedRoot(context, inode) || mayDifferInUfs(context, inode, { mode, uid, gid });
  const rights = {
    mode: changed.mode === inode.mode && !mustResend ? undefined : mode,
    uid: changed.uid === inode.uid && !mustResend ? undefined : uid,
    gid: changed.gid === inode.gid && !mustResend ? undefined : gid,
  };
  const newMtime = isSameTime(changed.mtime, inode.mtime) ? undefined : changed.mtime;
  if (changed.gid !== inode.gid && modeDependsOnGroup(context, inode)) rights.mode = changed.mode;
  if (changesRights(rights) || newMtime !== undefined)
    queueAttributes(context, changed, { rights, mtime: newMtime }, before);
  return statusResult(context, inode.id);
}

/**
 * Returns whether a chmod or chown that changes nothing in Weir must still be sent to the UFS. The
 * UFS may differ, because Weir may not have seen an outside change to them yet. Returns false if
 * an upload or an identical update is already queued.
 */
function mayDifferInUfs(
  { state }: Context,
  { mountId, writeback, attributesOp }: Inode,
  given: RightsPatch,
): boolean {
  if (writeback.kind !== "persisted") return false;
  const queued = attributesOp && state.read(writebackOp, writebackOpKey(mountId, attributesOp));
  if (queued?.action.kind !== "setAttributes") return true;
  const { rights } = queued.action;
  const { mode, uid, gid } = patchRights(rights, given);
  return mode !== rights.mode || uid !== rights.uid || gid !== rights.gid;
}
