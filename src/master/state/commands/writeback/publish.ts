/**
 * Atomic replacement of files, like O_TMPFILE followed by a linkat(2) that may replace its target.
 * A session creates a file without a name, writes it, and then links (publishes) it. If the session
 * closes the file or ends before that, the file is garbage-collected like any unlinked one.
 *
 * A temporary name would show up in listings and in the UFS, and would outlive a crash.
 *
 * Invariant: an `unpublished` inode has no link, and the session that created it has it open.
 */
import { encodeAcl, accessAclName } from "../../../../rpc/inode-rules/acl.ts";
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import { requireWriteIn } from "../../access/permissions.ts";
import { setInitialXattrs } from "../namespace/xattrs.ts";
import { putXattr } from "../../access/xattrs.ts";
import {
  type Context,
  patchInode,
  refuse,
  requireInode,
  requireInTree,
  transition,
} from "../../context/context.ts";
import type { Inode, Link } from "../../core/model.ts";
import { completeUpload, requireCompletable } from "../multipart/uploads.ts";
import { aclOf, inodeOf, statusOf } from "../../core/queries.ts";
import { oldObjectOf } from "../../content/old-objects.ts";
import { persistByWriteType } from "../../writeback/queue.ts";
import { ufsMayHave } from "../../writeback/queue-rows.ts";
import { requireStorableName } from "../../writeback/ufs-limits.ts";
import { fileToReplace, requireWritableDirectory } from "../namespace/entries.ts";
import { makeParents } from "../namespace/implicit-directories.ts";
import { addLink, dropFileLink, forgetFileLink, requireFree } from "../../namespace/links.ts";
import { passOnProperties, putProperties } from "../../writeback/properties.ts";
import { queueConditionalUpload } from "./conditional-writes.ts";
import { acceptObserved } from "../../writeback/observed-objects.ts";
import { draftOf } from "../../core/file-states.ts";

/**
 * Links an unnamed temporary file into its directory, replacing any file of that name. Returns the
 * new status, and in `id` the replaced inode, if any.
 */
export function publish(context: Context, command: CommandOf<"publish">): ResultOf<"publish"> {
  requireWritableDirectory(context, command.parent);
  const file = requireInode(context, command.inode);
  const isMisplaced = command.below === undefined && file.unpublished?.parent !== command.parent;
  if (
    file.unpublished?.session !== context.session ||
    isMisplaced ||
    file.conditional !== undefined
  ) {
    refuse(
      "LeaseLost",
      "it is not an unnamed temporary file that this session created in this directory",
    );
  }
  if (file.lease !== undefined || draftOf(file) !== undefined) {
    refuse("InvalidArgument", "it is being written; flush it first");
  }
  const { completes } = command;
  requireCompletable(context, file, completes);
  const link = makeParents(context, command, file);
  const parent = requireInode(context, link.parent);
  if (parent.mountId !== file.mountId) refuse("CrossMount", "the directory is on another mount");
  requireInTree(context, parent.id);
  requireWriteIn(context, parent);
  const isConditional = command.isConditional === true && file.writeType !== "MUST_CACHE";
  if (!isConditional) acceptObserved(context, link, command.observed);
  const old = fileToReplace(context, parent, link.name);
  if (old === undefined) requireFree(context, parent, link.name);
  requireStorableName(context.state, file, link);
  const { expected } = command;
  if (expected?.inode !== undefined && expected.inode === old?.id && draftOf(old) !== undefined) {
    refuse("Conflict", `"${link.name}" is being written`);
  }
  if (expected && (expected.inode !== old?.id || expected.version !== old?.version)) {
    refuse("VersionConflict", `"${link.name}" has changed`);
  }
  if (old !== undefined) inheritRights(context, { file, old });
  if (command.properties === undefined) passOnProperties(context, file, old);
  else putProperties(context, file, command.properties);
  setInitialXattrs(context, requireInode(context, file.id), command.xattrs ?? []);
  if (isConditional) {
    queueConditionalUpload(context, { link, file, old, completes });
    return { status: statusOf(inodeOf(context.state, file.id)!), replaced: old?.id };
  }
  if (completes !== undefined) completeUpload(context, completes);
  if (old !== undefined) takeOver(context, { file, old }, link);
  const now = context.wallTime;
  const named = { nlink: 1, unpublished: undefined, mtime: now, ctime: now };
  addLink(context, patchInode(context, file.id, named), link);
  persistByWriteType(context, file.id);
  return { status: statusOf(inodeOf(context.state, file.id)!), replaced: old?.id };
}

/** Gives `file` the owner, mode and ACL of the file that it replaces. */
function inheritRights(context: Context, { file, old }: { file: Inode; old: Inode }): void {
  const acl = aclOf(context.state, old);
  patchInode(context, file.id, {
    ...putXattr(context, file, accessAclName, acl && encodeAcl(acl)),
    mode: old.mode & 0o777,
    uid: old.uid,
    gid: old.gid,
  });
}

/** Unlinks `old`. Its replacement, `file`, inherits its UFS path. */
function takeOver(context: Context, { file, old }: { file: Inode; old: Inode }, link: Link): void {
  // Normally the old UFS object is left for the new file's upload to overwrite, so the path never
  // goes missing. If another hard link or a recorded job still needs the old content, unlink the
  // old file in the ordinary way, which preserves that content.
  const isOverwritten = old.nlink === 1 && old.lineage?.readers === undefined;
  const mustPersist = file.writeType === "MUST_CACHE" && ufsMayHave(old);
  const oldObject = isOverwritten ? oldObjectOf(context, old) : undefined;
  transition(
    context,
    file.id,
    { kind: "oldObjectChanged", oldObject },
    {
      writeType: mustPersist ? "ASYNC_THROUGH" : file.writeType,
      hasOtherObjects: (isOverwritten && ufsMayHave(old)) || undefined,
    },
  );
  if (isOverwritten) forgetFileLink(context, old, link);
  else dropFileLink(context, old, link);
}
