/** Commands of content: leases, commits, sizes, and what holds content beyond its name. */
import type { SessionId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { isLater, laterOf } from "../../../rpc/posix/relatime.ts";
import { holdInode, needKeepers, needStaying, retireInode, setKeepers } from "./block-files.ts";
import { changeContent } from "./content.ts";
import {
  type Context,
  needInode,
  needWritable,
  needWritableMount,
  patchInode,
  patchUnseen,
  refuse,
} from "../core/context.ts";
import { beginDraft, noteCommit } from "../writeback/drafts.ts";
import { replaceLimit } from "./extent-rows.ts";
import { bytesOf, flawOf, reachOf } from "./extents.ts";
import { holeIn, makeHole, needNameable } from "./holes.ts";
import { readingKey, retainedKey } from "../core/keys.ts";
import { endLease, grantLease, needFile, needNoOtherLease } from "./leases.ts";
import { type Inode, readings } from "../core/model.ts";
import { isUnfinished } from "../writeback/superseded.ts";
import { shown } from "../namespace/commands.ts";
import { objectToRestore, restoreFromUfs } from "../writeback/old-objects.ts";
import { modeAfterWrite, needWrite, needWriteOrOwn } from "../access/permissions.ts";
import { inodeOf, isUnmade, readingsOf, ufsPathOf } from "../core/queries.ts";
import { earliestSeen, needTime } from "../namespace/times.ts";
import {
  persistByWriteType,
  persistFile,
  queueAttributes,
  queueMake,
  storeMayHold,
} from "../writeback/queue.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** Result: the status, and in `writeId` the write that the session may commit now. */
export function lease(context: Context, command: Of<"lease">): CommandResult {
  const of = needInode(context, command.inode);
  needWriteOrOwn(context, of);
  return shown(context, of.id, grantLease(context, of.id));
}

/** The file whose lease the session has under this write id, or `LeaseLost`. */
function needLease(context: Context, command: Of<"commit"> | Of<"releaseLease">): Inode {
  const of = needInode(context, command.inode);
  const { session, writeId } = of.lease ?? {};
  if (session !== context.session || writeId !== command.writeId) {
    refuse("LeaseLost", `write ${command.writeId} is over`);
  }
  return of;
}

/**
 * Result: the status with the new version. Without extents and at the old size the content stays as it is. One that
 * replaces more extents than go at once does the first part of it and answers `Busy`: sent again it goes on.
 */
export function commit(context: Context, command: Of<"commit">): CommandResult {
  const of = needLease(context, command);
  needWritableMount(context, of);
  const { writeId, size, extents } = command;
  const keepers = [...new Set(command.keepers)];
  const part = of.lease?.part;
  const isRest = part?.of === command.baseVersion && part.is === of.version;
  if (command.baseVersion !== of.version && !isRest) {
    refuse("VersionConflict", `it has version ${of.version}, wanted ${command.baseVersion}`);
  }
  const { blockSizeBytes } = context;
  const flaw = flawOf(extents, { writeId, size, blockSizeBytes });
  if (flaw !== undefined) refuse("InvalidArgument", flaw);
  needTime(command.mtime);
  let unnamedBytes = 0;
  if (extents.length > 0) {
    needKeepers(context, keepers);
    if (!isRest) needStaying(context, keepers);
    const length = reachOf(extents, blockSizeBytes);
    const keeping = { keepers, size: length, wanted: command.wanted };
    const grown = setKeepers(context, { inode: of.id, writeId }, keeping);
    unnamedBytes = Math.max(0, grown - bytesOf(extents));
  }
  if (extents.length > 0 || size !== of.size) {
    const { isWhole } = changeContent(context, of, { added: extents, size, unnamedBytes });
    dropSetId(context, of);
    if (!isWhole) return partDone(context, of.id, command.baseVersion);
    keepSeen(context, of, command.seenAt);
  }
  if (command.mtime !== undefined) patchInode(context, of.id, { mtime: command.mtime });
  noteCommit(context, of.id, command.release);
  if (command.release) endLease(context, of.id);
  return shown(context, of.id);
}

/** Gives a file that was written to the times that somebody was shown before: not long ago, nor to come. */
function keepSeen(context: Context, { id, ctime }: Inode, time: Timestamp | undefined): void {
  const seenAt = needTime(time);
  if (seenAt === undefined || isLater(seenAt, context.wallTime)) return;
  if (!isLater(seenAt, earliestSeen(context.wallTime))) return;
  patchInode(context, id, { mtime: seenAt, ctime: laterOf(ctime, seenAt) });
}

/** Notes for the rest of a commit, which comes with the same base, that the version moved on by its first part. */
function partDone(context: Context, id: Inode["id"], baseVersion: number): CommandResult {
  const { lease: held, version } = inodeOf(context.state, id)!;
  patchUnseen(context, id, { lease: { ...held!, part: { of: baseVersion, is: version } } });
  const detail = `it replaces more than ${replaceLimit} extents, the first part is done`;
  return { ok: false, code: "Busy", detail };
}

/** Nobody is to run with the owner's rights what somebody else has written. */
function dropSetId(context: Context, of: Inode): void {
  const mode = modeAfterWrite(context, of);
  if (mode === of.mode) return;
  const changed = patchInode(context, of.id, { mode });
  queueAttributes(context, changed, {
    mode,
    uid: undefined,
    gid: undefined,
    mtime: undefined,
  });
}

/** Result: the status with the new version. A session that holds the lease itself keeps it, and has shown its right. */
export function truncate(context: Context, command: Of<"truncate">): CommandResult {
  const of = needInode(context, command.inode);
  needFile(of);
  needWritable(context, of);
  if (of.lease?.session !== context.session) needWrite(context, of);
  needNoOtherLease(context, of);
  const { size } = command;
  // Who empties what a job has yet to make wants none of that.
  const isReplaced = size === 0 && (isUnmade(context.state, of) || of.pendingRestore !== undefined);
  const isDraft = command.draft === true && size === 0;
  if (size === of.size && !isReplaced && !isDraft) {
    const mtime = context.wallTime;
    const touched = patchInode(context, of.id, { mtime, ctime: mtime });
    // Otherwise the next upload carries the time.
    if (of.persistence !== "none" && !isUnfinished(of)) {
      queueAttributes(context, touched, { mode: undefined, uid: undefined, gid: undefined, mtime });
    }
    return shown(context, of.id);
  }
  changeContent(context, of, { added: [], size });
  if (isReplaced) patchInode(context, of.id, { pendingRestore: undefined });
  if (isDraft) beginDraft(context, of.id);
  dropSetId(context, of);
  if (of.lease === undefined) persistByWriteType(context, of.id);
  return shown(context, of.id);
}

/** Result: the status, with a new version where anything was there. */
export function punch(context: Context, command: Of<"punch">): CommandResult {
  const of = needInode(context, command.inode);
  needFile(of);
  needWritable(context, of);
  if (of.lease?.session !== context.session) needWrite(context, of);
  needNoOtherLease(context, of);
  const range = holeIn(of, command);
  if (range.from >= range.to) return shown(context, of.id);
  needNameable(context, of, range);
  const { isWhole } = makeHole(context, of, range);
  const isChanged = inodeOf(context.state, of.id)!.version !== of.version;
  if (isChanged) dropSetId(context, of);
  if (!isWhole) {
    const detail = `it takes more than ${replaceLimit} extents away, the first part is done`;
    return { ok: false, code: "Busy", detail };
  }
  if (isChanged && of.lease === undefined) persistByWriteType(context, of.id);
  return shown(context, of.id);
}

/** Result: the status. */
export function releaseLease(context: Context, command: Of<"releaseLease">): CommandResult {
  needLease(context, command);
  endLease(context, command.inode, command);
  return shown(context, command.inode);
}

/** Most versions of one file that are held, all sessions together. */
export const maxReadings = 1000;

/**
 * Holds a version of a file for its readers, and with it the inode, until `release` or the end of the session. Where what
 * it is made of is gone already, beyond the grace, that shows when it is read. Result: the status.
 */
export function retain(context: Context, command: Of<"retain">): CommandResult {
  const { session } = context;
  const of = needInode(context, command.inode);
  needFile(of);
  if (session === 0) refuse("InvalidArgument", "a hold needs a session");
  const { version } = command;
  if (version === 0 || version > of.version) {
    refuse("InvalidArgument", `it has version ${of.version}, wanted no later one than that`);
  }
  const known = readingsOf(context.state, of.id);
  const isKnown = known.some((each) => each.session === session && each.version === version);
  if (!isKnown) {
    if (known.length >= maxReadings) refuse("Busy", `${known.length} versions of it are held`);
    context.state.write(readings, readingKey(of.id), [...known, { session, version }]);
    holdInode(context, of.id);
  }
  return shown(context, of.id);
}

/** A hold that is not there is released already. With a version that alone; the inode stays held. */
export function release(context: Context, command: Of<"release">): CommandResult {
  const { inode, version } = command;
  if (version === undefined) releaseHold(context, context.session, inode);
  else dropReadings(context, inode, (each) => each.version === version);
  return { ok: true };
}

/** Ends readings of the session. */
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

/** Ends the session's hold of an inode beyond its last name. */
export function releaseHold(context: Context, session: SessionId, inode: Inode["id"]): void {
  const key = retainedKey(session, inode);
  if (context.state.get(key) === undefined) return;
  context.state.delete(key);
  dropReadings(context, inode, () => true, session);
  patchUnseen(context, inode, { holds: inodeOf(context.state, inode)!.holds - 1 });
  retireInode(context, inode);
}

/** Result: the status; `persistence` is `pending` unless the store has the present version. */
export function persist(context: Context, command: Of<"persist">): CommandResult {
  const of = needInode(context, command.inode);
  needWritableMount(context, of);
  // fsync may send this for a file that was created read-only.
  needWriteOrOwn(context, of);
  if (ufsPathOf(context.state, of) === undefined) refuse("NotFound", "no name leads to it");
  if (of.draft?.kind === "overwrite") {
    refuse("Busy", "it is being overwritten; close or fsync it first");
  }
  if (of.kind === "file") {
    persistFile(context, of);
    context.notes.events.push({ kind: "persistRequested", inode: of.id });
  } else if (of.kind !== "directory" && of.kind !== "symlink") {
    refuse("NotSupported", `stores have no ${of.kind}`);
  } else if (!of.mountPoint && !storeMayHold(of)) queueMake(context, of);
  return shown(context, of.id);
}

/** Returns a file's names to the version in the UFS. Weir's version becomes `NAME.partial-N`. */
export function revert(context: Context, command: Of<"revert">): CommandResult {
  if (context.caller !== undefined) refuse("NotPermitted", "only the superuser reverts files");
  const of = needInode(context, command.inode);
  needFile(of);
  needWritable(context, of);
  if (of.lease !== undefined || of.draft !== undefined) {
    refuse("InvalidArgument", "it is being written; close it first");
  }
  if (of.persistedVersion === of.version) return shown(context, of.id);
  if (objectToRestore(context, of) === undefined) {
    refuse("InvalidArgument", "Weir knows of no earlier version in the UFS");
  }
  // A new version makes the queued uploads moot, those of hard links too.
  changeContent(context, of, { added: [], size: of.size });
  restoreFromUfs(context, of.id, { keepsBytes: true });
  persistByWriteType(context, of.id);
  return shown(context, of.id);
}
