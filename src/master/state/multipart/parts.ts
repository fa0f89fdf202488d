/**
 * The content of parts. A part is an unnamed file with its own lease and extents, but its block
 * files belong to the upload's file, whose extents can therefore refer to them (join.ts).
 *
 * Invariants
 * 1. Only the session that created a part writes it, by appending, while the upload is open. Its
 *    extents are thus contiguous, and are never compacted or garbage-collected one by one.
 * 2. A part's extents count as references to the block files of the upload's file.
 * 3. `uploadLease/<file>/<writeId>` exists if and only if a part has a lease with that write id.
 */
import type { InodeId, WriteId } from "../../../lib/ids.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { bytesOf } from "../extents/extents.ts";
import { type Context, patchInode, refuse } from "../context/context.ts";
import { uploadLeaseKey } from "../core/keys.ts";
import { type Inode, storedId } from "../core/model.ts";
import { openUploadOf, requireOpen, requireUploadFile } from "./rows.ts";

/** Checks a `create` that belongs to a multipart upload. */
export function requirePlainUnnamed(command: CommandOf<"create">): void {
  const { unnamed, fileKind, reserved, draft } = command;
  if (unnamed === true && fileKind === "file" && reserved === undefined && draft !== true) return;
  refuse("InvalidArgument", "an upload's files are unnamed, and neither drafts nor reserved");
}

/**
 * Turns a new unnamed file, which has its first lease, into a future part of an upload. Returns the
 * upload's file.
 */
export function beginPart(context: Context, created: Inode, upload: number): InodeId {
  const file = requireUploadFile(context, upload, created.mountId);
  // The write type of the block files' inode decides whether they may spill.
  if (file.unpublished === undefined && file.conditional?.state !== "pending") {
    patchInode(context, file.id, { writeType: created.writeType });
  }
  const part = patchInode(context, created.id, {
    multipart: { kind: "part", upload, file: file.id },
    compaction: {
      above: Number.MAX_SAFE_INTEGER,
      isWanted: false,
      running: undefined,
      done: undefined,
    },
  });
  indexPartLease(context, part, part.lease!.writeId);
  return file.id;
}

/** Records a new lease, if it is on a part. */
export function indexPartLease(
  { state }: Context,
  { id, multipart }: Inode,
  writeId: WriteId,
): void {
  if (multipart?.kind === "part")
    state.write(storedId, uploadLeaseKey(multipart.file, writeId), id);
}

/** Rejects a change to the content of a part, or to the file of an open upload. */
export function requireOutsideUpload({ state }: Context, file: Inode): void {
  if (file.multipart?.kind !== "part" && openUploadOf(state, file) === undefined) return;
  refuse("NotPermitted", "it belongs to a multipart upload");
}

/** Like `requireOutsideUpload`, but admits the writer of an unfinished part. */
export function requireLeasable(context: Context, file: Inode): void {
  if (file.multipart?.kind !== "part") requireOutsideUpload(context, file);
  else if (file.unpublished?.session === context.session)
    requireOpen(context, file.multipart.upload);
  else refuse("LeaseLost", "it is not an unfinished part that this session created");
}

/** Rejects a commit to a part unless it appends, without gaps in the part or in its block file. */
export function requirePartAppend(
  part: Inode,
  { extents, size }: CommandOf<"commit">,
  unreferencedBytes: number,
): void {
  const from = extents[0]?.fileOffset ?? size;
  if (from === part.size && bytesOf(extents) === size - from && unreferencedBytes === 0) return;
  refuse("InvalidArgument", "a part can only be appended to");
}
