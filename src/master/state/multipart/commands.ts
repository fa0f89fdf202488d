/**
 * Multipart uploads. A part is an unnamed file that its upload holds open. It is therefore
 * replicated and spilled like other dirty data, but has no path and is never written back.
 *
 * Invariants
 * 1. Each part row adds 1 to the `holds` count of the part's inode, which keeps the inode from
 *    being reclaimed.
 * 2. An upload ends once: by the command that publishes its file, by an abort, or by expiry.
 * 3. The open uploads must together fit each quota that covers their target paths. They are counted
 *    separately from published files, because during completion the parts and the assembled file
 *    exist at the same time.
 */
import { maxKeyBytes } from "../../../lib/s3-limits.ts";
import { accessAclName } from "../../../rpc/inode-rules/acl.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import {
  maxPartBytes,
  maxPartNumber,
  multipartPageSize,
  type UploadCompletion,
  type UploadPart,
  uploadPart,
  uploadSummary,
} from "../../../rpc/protocol/multipart.ts";
import { requireWriteIn } from "../access/permissions.ts";
import { putXattr } from "../access/xattrs.ts";
import { retireInode } from "../content/block-files.ts";
import {
  type Context,
  patchInode,
  patchInternal,
  refuse,
  requireAtMost,
  requireInode,
  requireInTree,
} from "../core/context.ts";
import { uploadIdleKey, uploadKey, uploadPartKey, uploadUsageKey } from "../core/keys.ts";
import { storedId } from "../core/model.ts";
import { ancestorsOf, inodeOf, pathOf } from "../core/queries.ts";
import { requireWritableDirectory } from "../namespace/commands.ts";
import { ownPolicy } from "../policies/path-policies.ts";
import {
  listingKeysOf,
  roomIn,
  type Upload,
  upload,
  uploadOf,
  type UploadUsage,
  uploadUsage,
  uploadUsageOf,
} from "./rows.ts";

const maxAttributesLength = 32_768;
/**
 * Maximum length of an initiator's name, a part's attributes and a completed upload's result, all
 * of which are stored in the metastore.
 */
const maxShortLength = 512;

export function startUpload(context: Context, command: CommandOf<"startUpload">): CommandResult {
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
  const record: Upload = {
    summary: { id, key, initiator, startedAt: context.wallTime },
    directory,
    owner: context.caller?.uid,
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
  return { ok: true, id };
}

export function putPart(context: Context, command: CommandOf<"putPart">): CommandResult {
  const { number, inode, attributes } = command;
  const record = requireOpen(context, command.upload);
  const file = requireInode(context, inode);
  if (file.unpublished?.session !== context.session || file.conditional !== undefined) {
    refuse("LeaseLost", "it is not an unnamed temporary file that this session created");
  }
  if (file.lease !== undefined || file.draft !== undefined) {
    refuse("InvalidArgument", "it is being written; flush it first");
  }
  if (number < 1 || number > maxPartNumber) {
    refuse("InvalidArgument", `the part number is ${number}, expected 1 to ${maxPartNumber}`);
  }
  const { size, version } = file;
  requireAtMost(size, maxPartBytes, "bytes");
  requireAtMost(attributes.length, maxShortLength, "characters of attributes");
  const old = releasePart(context, command.upload, number);
  const growth = size - (old?.size ?? 0);
  charge(context, record, { bytes: growth, inodes: 0 });
  // Make the part readable only by the upload's owner. An owner policy or a default ACL may have
  // given other users access when the file was created.
  patchInode(context, inode, {
    ...putXattr(context, file, accessAclName, undefined),
    uid: record.owner ?? 0,
    mode: 0o400,
    unpublished: undefined,
    holds: file.holds + 1,
  });
  const part = { number, inode, version, size, mtime: context.wallTime, attributes };
  context.state.write(uploadPart, uploadPartKey(command.upload, number), part);
  update(context, record, {
    partCount: record.partCount + (old === undefined ? 1 : 0),
    bytes: record.bytes + growth,
    idleSinceMs: nowMs(context),
  });
  return { ok: true };
}

export function abortUpload(context: Context, command: CommandOf<"abortUpload">): CommandResult {
  end(context, requireOpen(context, command.upload), undefined);
  return { ok: true };
}

/**
 * Ends an upload as part of the `publish` command that links the assembled file. Fails with
 * `Conflict` if the upload has already ended.
 */
export function completeUpload(context: Context, completion: UploadCompletion): void {
  end(context, requireCompletable(context, completion), completion.result);
}

/** Returns the upload that `completeUpload` would end, or fails as it would. */
export function requireCompletable(context: Context, completion: UploadCompletion): Upload {
  requireAtMost(completion.result.length, maxShortLength, "characters of result");
  return requireOpen(context, completion.upload);
}

/** Takes the next step in removing an expired or ended upload. */
export function reapUpload(context: Context, command: CommandOf<"reapUpload">): CommandResult {
  const { upload: id, idleSinceMs, numbers } = command;
  requireAtMost(numbers.length, multipartPageSize, "parts");
  const record = uploadOf(context.state, id);
  if (record?.idleSinceMs !== idleSinceMs) refuse("Stale", `upload ${id} has changed`);
  if (record.isOpen) {
    end(context, record, undefined);
    return { ok: true };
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
  return { ok: true };
}

function requireOpen({ state, caller }: Context, id: number): Upload {
  const record = uploadOf(state, id, caller);
  return record?.isOpen === true ? record : refuse("Conflict", `upload ${id} is not open`);
}

function end(context: Context, record: Upload, result: string | undefined): void {
  charge(context, record, { bytes: -record.bytes, inodes: -1 });
  for (const key of listingKeysOf(record)) context.state.delete(key);
  update(context, record, { isOpen: false, result, attributes: "", bytes: 0, idleSinceMs: 0 });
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
  patchInternal(context, part.inode, { holds: inodeOf(context.state, part.inode)!.holds - 1 });
  retireInode(context, part.inode);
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
