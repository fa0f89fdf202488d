/**
 * Multipart uploads. An upload holds an unnamed file that will become its object, and one for each
 * part. Their data is replicated and spilled like other dirty data, but has no path and is not
 * written back until the upload completes. See also parts.ts and join.ts.
 *
 * Parts are not kept in a hidden directory, because every listing, rmdir and tree operation would
 * have to know about it. Readers, block tokens and workers know nothing of parts.
 *
 * Invariants
 * 1. Each part row adds 1 to the `holds` count of the part's inode, which keeps the inode from
 *    being reclaimed. An open upload does the same for its file.
 * 2. An upload ends once: by the command that publishes its file, by an abort, or by expiry.
 * 3. The open uploads must together fit each quota that covers their target paths. They are counted
 *    separately from published files, so that an upload can replace an object that fills a quota.
 */
import type { InodeId } from "../../../../lib/ids.ts";
import { maxKeyBytes } from "../../../../lib/s3-limits.ts";
import { accessAclName } from "../../../../rpc/inode-rules/acl.ts";
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import {
  maxPartBytes,
  maxPartNumber,
  multipartPageSize,
  type UploadCompletion,
  type UploadPart,
  uploadPart,
  uploadSummary,
} from "../../../../rpc/protocol/multipart.ts";
import { requireWriteIn } from "../../access/permissions.ts";
import { putXattr } from "../../access/xattrs.ts";
import { retireInode } from "../../extents/block-files.ts";
import {
  type Context,
  createInode,
  patchInode,
  patchInternal,
  refuse,
  requireAtMost,
  requireInode,
  requireInTree,
} from "../../context/context.ts";
import { uploadIdleKey, uploadKey, uploadPartKey, uploadUsageKey } from "../../core/keys.ts";
import { type Inode, storedId } from "../../core/model.ts";
import { ancestorsOf, inodeOf, pathOf } from "../../core/queries.ts";
import { requireWritableDirectory } from "../namespace/entries.ts";
import { ownPolicy } from "../../core/path-policies.ts";
import { requireOutsideUpload } from "../../multipart/parts.ts";
import {
  listingKeysOf,
  requireOpen,
  roomIn,
  type Upload,
  upload,
  uploadOf,
  type UploadUsage,
  uploadUsage,
  uploadUsageOf,
} from "../../multipart/rows.ts";
import { uidOf } from "../../../../rpc/protocol/namespace.ts";
import { draftOf } from "../../core/file-states.ts";

const maxAttributesLength = 32_768;
/**
 * Maximum length of an initiator's name, a part's attributes and a completed upload's result, all
 * of which are stored in the metastore.
 */
const maxShortLength = 512;

export function startUpload(
  context: Context,
  command: CommandOf<"startUpload">,
): ResultOf<"startUpload"> {
  const { state, position: id } = context;
  const { directory, key, initiator, attributes } = command;
  const parent = requireWritableDirectory(context, command.targetParent);
  requireInTree(context, parent.id);
  requireWriteIn(context, parent);
  requireAtMost(key.length, maxKeyBytes, "bytes of key");
  requireAtMost(initiator.name.length, maxShortLength, "characters of user name");
  requireAtMost(attributes.length, maxAttributesLength, "characters of attributes");
  const ancestors = [...ancestorsOf(state, parent.id)];
  if (!ancestors.includes(directory) || key.includes("\0")) {
    refuse("InvalidArgument", `the target is not a path below directory ${directory}`);
  }
  const { caller } = context;
  const file = createInode(
    context,
    { kind: "file", mode: 0o400, uid: uidOf(caller) ?? 0, gid: 0, mountId: parent.mountId },
    { nlink: 0, holds: 1, multipart: { kind: "whole", upload: id } },
  );
  const record: Upload = {
    summary: { id, key, initiator, startedAt: context.wallTime },
    directory,
    file: file.id,
    owner: uidOf(caller),
    attributes,
    isOpen: true,
    result: undefined,
    quotas: ancestors.filter((each) => ownPolicy(state, inodeOf(state, each)!)?.quota),
    partCount: 0,
    bytes: 0,
    idleSinceMs: nowMs(context),
  };
  charge(context, record, { bytes: 0, inodes: 1 });
  for (const each of listingKeysOf(record)) state.write(uploadSummary, each, record.summary);
  update(context, record, {});
  return { upload: id };
}

export function putPart(context: Context, command: CommandOf<"putPart">): void {
  const { number, inode, attributes } = command;
  const record = requireOpen(context, command.upload);
  const file = requireInode(context, inode);
  const isOwn = file.unpublished?.session === context.session && file.conditional === undefined;
  if (!isOwn || file.multipart?.kind !== "part" || file.multipart.upload !== command.upload) {
    refuse("LeaseLost", "it is not a part that this session created for this upload");
  }
  if (file.lease !== undefined || draftOf(file) !== undefined) {
    refuse("InvalidArgument", "it is being written; flush it first");
  }
  if (number < 1 || number > maxPartNumber) {
    refuse("InvalidArgument", `the part number is ${number}, expected 1 to ${maxPartNumber}`);
  }
  const { size } = file;
  requireAtMost(size, maxPartBytes, "bytes");
  requireAtMost(attributes.length, maxShortLength, "characters of attributes");
  const old = releasePart(context, command.upload, number);
  const growth = size - (old?.size ?? 0);
  charge(context, record, { bytes: growth, inodes: 0 });
  makePrivate(context, file, record);
  patchInternal(context, inode, { unpublished: undefined, holds: file.holds + 1 });
  const part = { number, inode, size, mtime: context.wallTime, attributes };
  context.state.write(uploadPart, uploadPartKey(command.upload, number), part);
  update(context, record, {
    partCount: record.partCount + (old === undefined ? 1 : 0),
    bytes: record.bytes + growth,
    idleSinceMs: nowMs(context),
  });
}

export function abortUpload(context: Context, command: CommandOf<"abortUpload">): void {
  end(context, requireOpen(context, command.upload), undefined);
}

/** Ends an open upload as part of the command that links its file. */
export function completeUpload(context: Context, completion: UploadCompletion): void {
  end(context, requireOpen(context, completion.upload), completion.result);
}

/**
 * Checks that publishing `file` ends the upload that it belongs to, and no other. Fails with
 * `Conflict` if that upload has already ended.
 */
export function requireCompletable(
  context: Context,
  file: Inode,
  completion: UploadCompletion | undefined,
): void {
  if (completion === undefined) {
    requireOutsideUpload(context, file);
    return;
  }
  requireAtMost(completion.result.length, maxShortLength, "characters of result");
  requireJoining(context, file, completion);
}

/** Returns the open upload whose parts this session is joining into this version of `file`. */
export function requireJoining(
  context: Context,
  file: Inode,
  { upload: id, version }: Pick<UploadCompletion, "upload" | "version">,
): Upload {
  const record = requireOpen(context, id);
  const isOwn = file.unpublished?.session === context.session && file.conditional === undefined;
  if (isOwn && record.file === file.id && file.version === version) return record;
  return refuse("LeaseLost", `this request is no longer the one that completes upload ${id}`);
}

/**
 * Hides a file from everyone but the upload's owner. An owner policy, a default ACL or the file
 * that it was to replace may have given other users access.
 */
export function makePrivate(context: Context, file: Inode, { owner }: Upload): void {
  const withoutAcl = putXattr(context, file, accessAclName, undefined);
  patchInode(context, file.id, { ...withoutAcl, uid: owner ?? 0, mode: 0o400 });
}

/** Postpones the expiry of an open upload. */
export function markActive(context: Context, record: Upload): void {
  update(context, record, { idleSinceMs: nowMs(context) });
}

/** Takes the next step in removing an expired or ended upload. */
export function reapUpload(context: Context, command: CommandOf<"reapUpload">): void {
  const { upload: id, idleSinceMs, numbers } = command;
  requireAtMost(numbers.length, multipartPageSize, "parts");
  const record = uploadOf(context.state, id, "superuser");
  if (record?.idleSinceMs !== idleSinceMs) refuse("Stale", `upload ${id} has changed`);
  if (record.isOpen) {
    end(context, record, undefined);
    return;
  }
  let { partCount } = record;
  for (const number of numbers) if (releasePart(context, id, number) !== undefined) partCount--;
  if (partCount > 0) update(context, record, { partCount });
  else if (record.result !== undefined && idleSinceMs === 0) {
    // Keep the result for one more expiry period, in case the client repeats the completion.
    update(context, record, { partCount, idleSinceMs: nowMs(context) });
  } else {
    context.state.delete(uploadIdleKey(idleSinceMs, id));
    context.state.delete(uploadKey(id));
  }
}

function end(context: Context, record: Upload, result: string | undefined): void {
  charge(context, record, { bytes: -record.bytes, inodes: -1 });
  for (const key of listingKeysOf(record)) context.state.delete(key);
  update(context, record, { isOpen: false, result, attributes: "", bytes: 0, idleSinceMs: 0 });
  dropHold(context, record.file);
}

function dropHold(context: Context, inode: InodeId): void {
  patchInternal(context, inode, { holds: inodeOf(context.state, inode)!.holds - 1 });
  retireInode(context, inode);
}

function update({ state }: Context, before: Upload, patch: Partial<Upload>): void {
  const { id } = before.summary;
  const after = { ...before, ...patch };
  state.delete(uploadIdleKey(before.idleSinceMs, id));
  state.write(storedId, uploadIdleKey(after.idleSinceMs, id), id);
  state.write(upload, uploadKey(id), after);
}

/** Removes a part, if it exists, and returns it. */
function releasePart(context: Context, id: number, number: number): UploadPart | undefined {
  const part = context.state.read(uploadPart, uploadPartKey(id, number));
  if (part === undefined) return undefined;
  context.state.delete(uploadPartKey(id, number));
  dropHold(context, part.inode);
  return part;
}

function charge({ state }: Context, { quotas }: Upload, change: UploadUsage): void {
  for (const directory of quotas) {
    const usage = { ...uploadUsageOf(state, directory) };
    for (const unit of ["bytes", "inodes"] as const) {
      const room = roomIn(state, directory, unit);
      if (change[unit] > room) {
        const quota = `the quota of "${pathOf(state, directory) ?? ""}"`;
        refuse("QuotaExceeded", `${quota} leaves ${room} ${unit} for unfinished uploads`);
      }
      usage[unit] += change[unit];
    }
    if (usage.inodes === 0) state.delete(uploadUsageKey(directory));
    else state.write(uploadUsage, uploadUsageKey(directory), usage);
  }
}

/**
 * Returns the cluster time, but at least 1, because an `idleSinceMs` of 0 means that the parts are
 * to be released at once.
 */
function nowMs({ clusterTimeMs }: Context): number {
  return Math.max(1, clusterTimeMs);
}
