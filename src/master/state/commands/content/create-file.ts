/**
 * Creates a file with its content and attributes in one command.
 *
 * The name is not checked against the UFS first, because failing at close would lose the data.
 * Conditional write-back catches a collision later.
 */
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import { maxNewFileChanges } from "../../../../rpc/protocol/reserved-inodes.ts";
import { setXattr } from "../namespace/xattrs.ts";
import { type Context, patchInode, refuse, requireAtMost } from "../../context/context.ts";
import type { Inode } from "../../core/model.ts";
import { addInode, leaseResult, statusResult } from "../namespace/entries.ts";
import { setAttributes } from "../namespace/attributes.ts";
import { plausibleTime, requireTime } from "../../namespace/times.ts";
import { leasedStatusOf } from "../../core/path-policies.ts";
import { persistByWriteType } from "../../writeback/queue.ts";
import { requireActiveHolders, requireHolders, setHolders } from "../../extents/block-files.ts";
import { dropPrivileges } from "./writes.ts";
import { changeContent } from "../../content/content.ts";
import { beginDraft } from "../../content/drafts.ts";
import { requireValidName } from "../../namespace/links.ts";

type CreateFile = CommandOf<"createFile">;

export function createFile(context: Context, command: CreateFile): ResultOf<"createFile"> {
  const { parent, name, reserved, mode, uid, gid, umask, writeType, byDefault } = command;
  const { changes, times, staysOpen } = command;
  requireValidName(name);
  requireAtMost(changes.length, maxNewFileChanges, "changes");
  // An open file comes with content only for an fsync, which would end the draft.
  const isDraft = staysOpen && command.content === undefined;
  const added = addInode(context, {
    kind: "create",
    parent,
    name,
    reserved,
    mode,
    uid,
    gid,
    umask,
    writeType,
    byDefault,
    fileKind: "file",
    target: undefined,
    exclusive: true,
    lease: isDraft ? command.withoutLease !== true : staysOpen,
  });
  const { id: inode } = added;
  const file = isDraft ? beginDraft(context, inode) : added;
  if (!isDraft && (file.writeType === "THROUGH" || file.writeType === "CACHE_THROUGH")) {
    refuse("Stale", "a write-through file must be written under a lease");
  }
  addContent(context, file, command);
  // These attribute changes need no separate write-back, because the file is not in the UFS yet.
  for (const change of changes) {
    if (change.kind === "setXattr") setXattr(context, { inode, ...change });
    else setAttributes(context, { inode, ...change, atime: undefined, mtime: undefined });
  }
  patchInode(context, inode, {
    atime: requireTime(times.atime)!,
    mtime: requireTime(times.mtime)!,
    ctime: plausibleTime(context, requireTime(times.ctime)) ?? context.wallTime,
  });
  if (!staysOpen) persistByWriteType(context, inode);
  return file.lease
    ? leaseResult(context, inode, file.lease.writeId)
    : statusResult(context, inode);
}

function addContent(context: Context, file: Inode, { content, reserved }: CreateFile): void {
  if (content === undefined) return;
  const { size, wanted } = content;
  if (size === 0) refuse("InvalidArgument", "an empty file has no content; omit it");
  if (size > context.blockSizeBytes)
    refuse("Stale", "a file of several blocks must be written under a lease");
  const { writeReplicas, strictWriteReplicas } = leasedStatusOf(context.state, file);
  if (writeReplicas !== undefined || strictWriteReplicas !== undefined) {
    refuse("Stale", "a file with a replica policy must be written under a lease");
  }
  const holders = [...new Set(content.holders)];
  requireHolders(context, holders);
  requireActiveHolders(context, holders);
  setHolders(context, reserved, { holders, size, wanted });
  const { writeId } = reserved;
  const extent = { fileOffset: 0, length: size, writeId, blockIndex: 0, offset: 0 };
  changeContent(context, file, { added: [extent], size });
  dropPrivileges(context, file);
}
