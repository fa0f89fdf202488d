/**
 * Joins parts into the upload's file by copying their extents, so that no data moves. A session
 * takes the file as its unnamed file, appends parts in bounded steps, and publishes it.
 *
 * Invariants
 * 1. Joining does not change the parts, so a join that fails at any step can start again.
 * 2. Each start and each step changes the file's version, which the next step and `publish` must
 *    name. A join that was taken over can therefore neither continue nor be published.
 * 3. The file of an open upload is empty and private, except during a join or a conditional write.
 */
import type { CommandOf, ResultOf, StatusResult } from "../../../../rpc/protocol/commands.ts";
import { maxJoinedExtents, uploadPart } from "../../../../rpc/protocol/multipart.ts";
import { compactionThreshold } from "../../extents/compaction.ts";
import { ExtentRows } from "../../extents/extent-rows.ts";
import { startClearing } from "../../extents/clearing.ts";
import {
  type Context,
  patchInode,
  refuse,
  requireAtMost,
  requireInode,
} from "../../context/context.ts";
import { extentKey, uploadPartKey } from "../../core/keys.ts";
import { type Inode, storedExtent } from "../../core/model.ts";
import { inodeOf } from "../../core/queries.ts";
import { blockFileOf, isBlockFileLost } from "../../core/block-file-queries.ts";
import { addInode, create, statusResult } from "../namespace/entries.ts";
import { requireValidName } from "../../namespace/links.ts";
import { requireStorableSize } from "../../writeback/ufs-limits.ts";
import { makePrivate, markActive, requireJoining } from "./uploads.ts";
import { requirePlainUnnamed } from "../../multipart/parts.ts";
import { openUploadOf, requireOpen, requireUploadFile } from "../../multipart/rows.ts";

/**
 * After this long without progress, another request may take a join over. A session outlives a
 * `release` that it failed to send, and would otherwise block the upload for good.
 */
export const joinTimeoutMs = 20_000;

/** Executes `create`. With `joins`, the upload's file gets the rights that a new file would get. */
export function createOrJoin(context: Context, command: CommandOf<"create">): ResultOf<"create"> {
  const { joins: upload } = command;
  if (upload === undefined) return create(context, command);
  requirePlainUnnamed(command);
  requireValidName(command.name);
  const record = requireOpen(context, upload);
  const file = requireUploadFile(context, upload, requireInode(context, command.parent).mountId);
  const isActive =
    file.unpublished !== undefined && context.clusterTimeMs < record.idleSinceMs + joinTimeoutMs;
  if (isActive || file.conditional?.state === "pending") {
    refuse("Busy", `another request is completing upload ${upload}`);
  }
  undoJoin(context, file);
  const { wallTime: now } = context;
  const fresh = { conditional: undefined, atime: now, mtime: now, ctime: now };
  addInode(context, { ...command, lease: false }, { reused: patchInode(context, file.id, fresh) });
  markActive(context, record);
  return statusResult(context, file.id);
}

/** Appends parts to the upload's file, up to `maxJoinedExtents` extents. Returns its status. */
export function joinParts(context: Context, command: CommandOf<"joinParts">): StatusResult {
  const { state } = context;
  requireAtMost(command.parts.length, maxJoinedExtents, "parts");
  const file = requireInode(context, command.inode);
  const record = requireJoining(context, file, command);
  const rows = new ExtentRows(context, file);
  const maxCount = rows.count + maxJoinedExtents;
  let { size } = file;
  for (const [i, { number, inode }] of command.parts.entries()) {
    if (rows.count === maxCount) break;
    if (state.read(uploadPart, uploadPartKey(command.upload, number))?.inode !== inode) {
      refuse("Lost", `part ${number} was replaced`);
    }
    const part = inodeOf(state, inode)!;
    for (let at = i === 0 ? command.offset : 0; at < part.size && rows.count < maxCount;) {
      const extent =
        state.read(storedExtent, extentKey(part, at)) ??
        refuse("InvalidArgument", `no extent of part ${number} starts at ${at}`);
      if (isBlockFileLost(state, blockFileOf(state, file.id, extent.writeId)!)) {
        refuse("Lost", `no live worker has part ${number}`);
      }
      rows.put({ ...extent, fileOffset: size });
      at += extent.length;
      size += extent.length;
    }
  }
  requireStorableSize(context, file, size);
  rows.settle();
  // Compaction would copy an object that has many small parts after all.
  const above = Math.max(compactionThreshold, 2 * rows.count);
  patchInode(context, file.id, {
    size,
    extentCount: rows.count,
    version: file.version + 1,
    compaction: { above, isWanted: false, running: undefined, done: undefined },
  });
  markActive(context, record);
  return statusResult(context, file.id);
}

/**
 * Empties the file of an open upload, unless the UFS is deciding on it. Its extents would otherwise
 * keep replaced parts, which no quota counts. Does nothing for other files.
 */
export function undoJoin(context: Context, file: Inode): void {
  const record = openUploadOf(context.state, file);
  if (record === undefined || file.conditional?.state === "pending") return;
  makePrivate(context, file, record);
  patchInode(context, file.id, {
    size: 0,
    extentCount: 0,
    cleared: file.extentCount === 0 ? file.cleared : startClearing(context, file, 0),
    version: file.version + 1,
    properties: undefined,
  });
}
