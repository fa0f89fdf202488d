/**
 * Commands on file content: write leases, commits, truncation, persistence, and holds, which keep a
 * file version readable while a client has it open.
 */
import type { SessionId } from "../../../../lib/ids.ts";
import type { Failure } from "../../../../rpc/protocol/command-result.ts";
import type { CommandOf, ResultOf, StatusResult } from "../../../../rpc/protocol/commands.ts";
import { laterOf } from "../../../../rpc/inode-rules/relatime.ts";
import { capabilitiesXattr } from "../../../../rpc/inode-rules/xattr.ts";
import {
  holdInode,
  requireHolders,
  requireActiveHolders,
  retireInode,
  setHolders,
} from "../../extents/block-files.ts";
import { changeContent } from "../../content/content.ts";
import {
  type Context,
  patchInode,
  patchInternal,
  refuse,
  requireInode,
  requireUnfrozen,
  requireValid,
  requireWritable,
  requireWritableMount,
  transition,
} from "../../context/context.ts";
import {
  beginDraft,
  contentToKeep,
  endDraft,
  noteClose,
  noteCommit,
  requireOverwritable,
} from "../../content/drafts.ts";
import { isMarkedImmutable } from "../../context/immutable.ts";
import { replaceLimit } from "../../extents/extent-rows.ts";
import { bytesOf, validationErrorOf, reachOf } from "../../extents/extents.ts";
import { holeIn, punchRange, requirePunchable } from "../../content/holes.ts";
import { plainXattrNames, putXattr } from "../../access/xattrs.ts";
import { readingKey, retainedKey } from "../../core/keys.ts";
import { endLease, grantLease, requireFile, requireNoOtherLease } from "../../content/leases.ts";
import type { Inode } from "../../core/model.ts";
import { readings } from "../../core/records/sessions.ts";
import { isWithheld } from "../../writeback/superseded.ts";
import { leaseResult, statusResult } from "../namespace/entries.ts";
import { objectToRestore, restoreFromUfs } from "../../content/old-objects.ts";
import {
  mayHaveOpened,
  modeAfterWrite,
  requireWrite,
  requireWriteOrOwn,
} from "../../access/permissions.ts";
import { inodeOf, workerOf, statusOf } from "../../core/queries.ts";
import { blockFileOf, readingsOf, blockFileInodeOf } from "../../core/block-file-queries.ts";
import { isUncomputed } from "../../core/lineage-queries.ts";
import { ufsPathOf } from "../../mounts/ufs-paths.ts";
import { requireTime } from "../../namespace/times.ts";
import {
  persistByWriteType,
  persistFile,
  queueAttributes,
  queueCreateAll,
} from "../../writeback/queue.ts";
import { ufsMayHave } from "../../writeback/queue-rows.ts";
import { previousOf } from "../../extents/previous-content.ts";
import { noteEdit, noteOverwrite } from "../../writeback/exposed-drafts.ts";
import { undoJoin } from "../multipart/join.ts";
import { requireLeasable, requireOutsideUpload, requirePartAppend } from "../../multipart/parts.ts";
import { draftOf, lacksWriteback, revertOf, uploadOpOf } from "../../core/file-states.ts";

/**
 * Grants the write lease. Returns the file's status and the write id that identifies the data
 * written under this lease.
 */
export function lease(context: Context, command: CommandOf<"lease">): ResultOf<"lease"> {
  const inode = requireInode(context, command.inode);
  requireWriteOrOwn(context, inode);
  return leaseResult(context, inode.id, grantLease(context, inode.id));
}

/** Returns the file if the session holds its lease under this write id. Otherwise `LeaseLost`. */
function requireLease(
  context: Context,
  command: CommandOf<"commit"> | CommandOf<"releaseLease">,
): Inode {
  const inode = requireInode(context, command.inode);
  const { session, writeId } = inode.lease ?? {};
  if (session !== context.session || writeId !== command.writeId) {
    refuse("LeaseLost", `the lease for write ${command.writeId} has ended`);
  }
  return inode;
}

/**
 * Commits extents and returns the new status. With no extents and the same size, the content is
 * unchanged. A commit that replaces too many extents is partly applied and returns `Busy`;
 * resending it continues the work.
 */
export function commit(
  context: Context,
  command: CommandOf<"commit">,
): ResultOf<"commit"> | Failure {
  const inode = requireLease(context, command);
  requireWritableMount(context, inode);
  requireUnfrozen(context, inode);
  const { writeId, size, extents } = command;
  const holders = [...new Set(command.holders)];
  const part = inode.lease?.part;
  const isContinuation = part?.of === command.baseVersion && part.is === inode.version;
  if (command.baseVersion !== inode.version && !isContinuation) {
    refuse("VersionConflict", `it has version ${inode.version}, expected ${command.baseVersion}`);
  }
  const { blockSizeBytes } = context;
  requireValid(validationErrorOf(extents, { writeId, size, blockSizeBytes }));
  requireTime(command.mtime);
  const owner = blockFileInodeOf(inode);
  let unreferencedBytes = 0;
  // The file of an upload that has ended may be gone, and must not get a block file.
  if (inode.multipart?.kind === "part") requireLeasable(context, inode);
  if (inode.lease?.sealedOn !== undefined) {
    const sealedBytes = blockFileOf(context.state, owner, writeId)?.size ?? 0;
    if (reachOf(extents, blockSizeBytes) > sealedBytes) refuse("Stale", "its block file is sealed");
  } else if (extents.length > 0) {
    requireHolders(context, holders);
    if (!isContinuation) requireActiveHolders(context, holders);
    const length = reachOf(extents, blockSizeBytes);
    requirePossibleLength(context, holders, length);
    const update = { holders, size: length, wanted: command.wanted };
    const grown = setHolders(context, { inode: owner, writeId }, update);
    unreferencedBytes = Math.max(0, grown - bytesOf(extents));
    if (command.sealOnly === true)
      patchInternal(context, inode.id, { lease: { ...inode.lease!, sealedOn: holders } });
  }
  if (inode.multipart?.kind === "part") requirePartAppend(inode, command, unreferencedBytes);
  if (command.sealOnly === true) return statusResult(context, inode.id);
  if (extents.length > 0 || size !== inode.size) {
    const { isWhole } = changeContent(context, inode, { added: extents, size, unreferencedBytes });
    dropPrivileges(context, inode);
    preserveReportedTime(context, inode);
    if (!isWhole) {
      noteEdit(context, inode.id);
      return recordPartialCommit(context, inode.id, command.baseVersion);
    }
  }
  if (command.mtime !== undefined) patchInode(context, inode.id, { mtime: command.mtime });
  if (inode.unfinished !== undefined) noteCommit(context, inode, command.release);
  if (command.release) endLease(context, inode.id);
  if (command.release && command.closes === true) noteClose(context, inode.id);
  if (command.endsDraft === true)
    endDraft(context, { inode: inode.id, version: command.baseVersion, outcome: "complete" });
  // Most commits have just queued an upload, which will replace the outdated object.
  const file = inodeOf(context.state, inode.id)!;
  const isQueued = (uploadOpOf(file) ?? 0) > (uploadOpOf(inode) ?? 0);
  if (!isQueued) noteEdit(context, inode.id);
  if (command.leasesAgain === true && mayLeaseAgain(context, file)) {
    endLease(context, inode.id, { continues: true });
    return leaseResult(context, inode.id, grantLease(context, inode.id));
  }
  return isQueued ? { status: statusOf(file) } : statusResult(context, inode.id);
}

/** Returns whether `grantLease` cannot refuse, which would undo the commit, or pass a waiter. */
function mayLeaseAgain({ state }: Context, file: Inode): boolean {
  const { lease, leaseQueue, multipart, unfinished, trash, isRolledBack, isMerged } = file;
  const wanted = lease?.recalledAtMs ?? leaseQueue;
  const obstacle = wanted ?? multipart ?? unfinished ?? trash ?? isRolledBack ?? isMerged;
  return obstacle === undefined && file.nlink > 0 && !isMarkedImmutable(state, file);
}

/**
 * A commit that claims a block file longer than this (1 TiB) gets a sanity check against the
 * capacity of the workers that store it.
 */
const uncheckedBytes = 2 ** 40;

/**
 * Rejects a block file length that exceeds its workers' total capacity. The leader iterates over
 * every block, so a client could stall it by claiming a huge length.
 */
function requirePossibleLength(
  context: Context,
  holders: CommandOf<"commit">["holders"],
  length: number,
): void {
  if (length <= uncheckedBytes) return;
  const tiers = holders.flatMap((id) => workerOf(context.state, id)?.tiers ?? []);
  if (length <= tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0)) return;
  refuse("InvalidArgument", `its block file has ${length} bytes, more than its workers can hold`);
}

/**
 * Sets the file's mtime to the one that the client has already shown to applications, so that the
 * commit does not change it. git and make would otherwise see a change.
 */
function preserveReportedTime(context: Context, { id, ctime }: Inode): void {
  const { seenAt } = context;
  if (seenAt === undefined) return;
  patchInode(context, id, { mtime: seenAt, ctime: laterOf(ctime, seenAt) });
}

/**
 * Records that a large commit was only partly applied, and returns `Busy`. The part already applied
 * has changed the file's version, so without this record the retry would fail with a version
 * conflict.
 */
function recordPartialCommit(context: Context, id: Inode["id"], baseVersion: number): Failure {
  const { lease: held, version } = inodeOf(context.state, id)!;
  patchInternal(context, id, { lease: { ...held!, part: { of: baseVersion, is: version } } });
  const detail = `it replaces more than ${replaceLimit} extents and was partly applied; retry to continue`;
  return { ok: false, code: "Busy", detail };
}

/**
 * Clears setuid, setgid and file capabilities, so that modified content cannot run with privileges.
 * The superuser keeps them, because `cp -a` sets them before the close that commits its writes.
 */
export function dropPrivileges(context: Context, inode: Inode): void {
  if (inode.xattrCount !== undefined && context.caller !== "superuser") {
    patchInode(context, inode.id, putXattr(context, inode, capabilitiesXattr, undefined));
  }
  const mode = modeAfterWrite(context, inode);
  if (mode === inode.mode) return;
  const changed = patchInode(context, inode.id, { mode });
  queueAttributes(context, changed, { rights: { mode } });
}

/**
 * Returns the file after checking that the caller may change it. The permission check is skipped if
 * the caller holds the write lease.
 */
function requireModifiableFile(context: Context, id: Inode["id"]): Inode {
  const inode = requireInode(context, id);
  requireFile(inode);
  requireWritable(context, inode);
  requireOutsideUpload(context, inode);
  if (inode.lease?.session !== context.session) requireWrite(context, inode);
  requireNoOtherLease(context, inode);
  return inode;
}

/** Sets the size and returns the status. */
export function truncate(context: Context, command: CommandOf<"truncate">): StatusResult {
  const inode = requireModifiableFile(context, command.inode);
  const { size } = command;
  // A file may be waiting for its content to be computed by a job or restored from the UFS.
  // Truncating it to 0 cancels the wait, even if its size is already 0.
  // In the trash, the restore is for the deleted name, and the writer has no say in it.
  const restarts = size === 0 && !(inode.trash?.retained && revertOf(inode));
  const isReplaced =
    restarts && (isUncomputed(context.state, inode) || revertOf(inode) !== undefined);
  const isDraft = command.draft === true && restarts;
  if (isDraft) requireOverwritable(context, inode, command);
  if (size === inode.size && !isReplaced && !isDraft) {
    const mtime = context.wallTime;
    const touched = patchInode(context, inode.id, { mtime, ctime: mtime });
    // Send the new mtime to the UFS, unless a later upload of the file will set it anyway.
    if (!lacksWriteback(inode) && !isWithheld(inode)) {
      queueAttributes(context, touched, { mtime });
    }
    return statusResult(context, inode.id);
  }
  const previous = isDraft ? contentToKeep(context, inode) : undefined;
  // Content that was synced under a lease may not be queued yet.
  if (previous?.isWrittenBack === true) persistFile(context, inode);
  changeContent(context, requireInode(context, inode.id), {
    added: [],
    size,
    keepsExtents: (previous?.extentCount ?? 0) > 0,
  });
  if (command.allocates === true && size > inode.size)
    patchInode(context, inode.id, { holes: inode.holes });
  if (restarts && revertOf(inode)) transition(context, inode.id, { kind: "revertEnded" });
  if (isDraft) beginDraft(context, inode.id, previous ?? previousOf(inode));
  if (previous !== undefined) noteOverwrite(context, inode.id);
  dropPrivileges(context, inode);
  if (inode.lease === undefined) persistByWriteType(context, inode.id);
  noteEdit(context, inode.id);
  return statusResult(context, inode.id);
}

/** Punches a hole and returns the status. The version changes only if the range held data. */
export function punch(context: Context, command: CommandOf<"punch">): StatusResult | Failure {
  const inode = requireModifiableFile(context, command.inode);
  const range = holeIn(inode, command);
  if (range.from >= range.to) return statusResult(context, inode.id);
  requirePunchable(context, inode, range);
  const { isWhole } = punchRange(context, inode, range);
  const isChanged = inodeOf(context.state, inode.id)!.version !== inode.version;
  if (isChanged) dropPrivileges(context, inode);
  noteEdit(context, inode.id);
  if (!isWhole) {
    const detail = `it removes more than ${replaceLimit} extents and was partly applied; retry to continue`;
    return { ok: false, code: "Busy", detail };
  }
  if (isChanged && inode.lease === undefined) persistByWriteType(context, inode.id);
  return statusResult(context, inode.id);
}

/** Ends the session's write lease and returns the status. */
export function releaseLease(context: Context, command: CommandOf<"releaseLease">): StatusResult {
  requireLease(context, command);
  endLease(context, command.inode, command);
  return statusResult(context, command.inode);
}

/**
 * Maximum number of readers, counted as (session, version) pairs, that can protect versions of one
 * file from garbage collection.
 */
export const maxReadings = 1000;

/**
 * Protects an inode and one version of its data from garbage collection, until `release` or the end
 * of the session. Returns the file's status. Succeeds even if that version's data is already gone,
 * in which case reading it fails.
 */
export function retain(context: Context, command: CommandOf<"retain">): StatusResult {
  const { session } = context;
  const inode = requireInode(context, command.inode);
  requireFile(inode);
  if (!mayHaveOpened(context, inode)) refuse("PermissionDenied", "the caller may not open it");
  const { version } = command;
  if (version === 0 || version > inode.version) {
    refuse(
      "InvalidArgument",
      `version ${version} is invalid: the current version is ${inode.version}`,
    );
  }
  const known = readingsOf(context.state, inode.id);
  const isKnown = known.some((each) => each.session === session && each.version === version);
  if (!isKnown) {
    if (known.length >= maxReadings)
      refuse(
        "Busy",
        `readers already retain ${known.length} versions of the file, which is the limit`,
      );
    context.state.write(readings, readingKey(inode.id), [...known, { session, version }]);
    holdInode(context, inode.id);
  }
  return statusResult(context, inode.id);
}

/**
 * Undoes `retain` for one version of a file or, if none is given, for the whole file. Idempotent.
 */
export function release(context: Context, command: CommandOf<"release">): void {
  const { inode, version } = command;
  if (version === undefined) releaseHold(context, context.session, inode);
  else dropReadings(context, inode, (each) => each.version === version);
}

/** Stops retaining, for this session, the file versions for which `isOver` returns true. */
function dropReadings(
  context: Context,
  inode: Inode["id"],
  isOver: (each: { readonly version: number }) => boolean,
  session = context.session,
): void {
  const known = readingsOf(context.state, inode);
  const left = known.filter((each) => each.session !== session || !isOver(each));
  if (left.length === known.length) return;
  if (left.length === 0) context.state.delete(readingKey(inode));
  else context.state.write(readings, readingKey(inode), left);
}

/** Stops retaining an inode and its old versions for a session, so that they can be reclaimed. */
export function releaseHold(context: Context, session: SessionId, inode: Inode["id"]): void {
  const key = retainedKey(session, inode);
  if (context.state.get(key) === undefined) return;
  context.state.delete(key);
  dropReadings(context, inode, () => true, session);
  const file = inodeOf(context.state, inode)!;
  patchInternal(context, inode, { holds: file.holds - 1 });
  if (file.unpublished?.session === session) {
    patchInternal(context, inode, { unpublished: undefined });
    undoJoin(context, file);
  }
  retireInode(context, inode);
}

/** Requests write-back. The returned status is `pending` unless the UFS has the current version. */
export function persist(context: Context, command: CommandOf<"persist">): StatusResult {
  const inode = requireInode(context, command.inode);
  requireWritableMount(context, inode);
  // The owner needs no write permission. A program may create a file with a read-only mode, write
  // to the open descriptor and then call fsync.
  requireWriteOrOwn(context, inode);
  if (ufsPathOf(context.state, inode) === undefined) refuse("NotFound", "it has been unlinked");
  if (draftOf(inode)?.kind === "overwrite") {
    refuse("Busy", "it is being overwritten; close or fsync it first");
  }
  if (inode.kind === "file") {
    persistFile(context, inode);
    context.notes.events.push({ kind: "persistRequested", inode: inode.id });
  } else if (inode.kind !== "directory" && inode.kind !== "symlink") {
    refuse("NotSupported", `a UFS cannot store a ${inode.kind}`);
  } else if (!inode.mountPoint && !ufsMayHave({ ...inode, hasOtherObjects: undefined }))
    queueCreateAll(context, inode);
  return statusResult(context, inode.id);
}

/**
 * Reverts a file to the version in the UFS. The unpersisted content is saved as `.NAME.partial-N`.
 */
export function revert(context: Context, command: CommandOf<"revert">): StatusResult {
  const inode = requireInode(context, command.inode);
  requireFile(inode);
  requireWritable(context, inode);
  if (inode.lease !== undefined || draftOf(inode) !== undefined) {
    refuse("InvalidArgument", "it is being written; close it first");
  }
  if (inode.persistedVersion === inode.version) return statusResult(context, inode.id);
  if (objectToRestore(context, inode) === undefined) {
    refuse("InvalidArgument", "Weir knows of no earlier version in the UFS");
  }
  // Bump the version without changing the content. This makes the file's queued uploads obsolete,
  // including those of its hard links, so that they do not overwrite the UFS.
  changeContent(context, inode, { added: [], size: inode.size });
  restoreFromUfs(context, inode.id, {
    keepsBytes: true,
    hasLaterWrites: revertOf(inode)?.hasLaterWrites,
    xattrNames: plainXattrNames(context, inode),
  });
  persistByWriteType(context, inode.id);
  return statusResult(context, inode.id);
}
