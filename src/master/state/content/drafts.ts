/**
 * Tracks drafts: files that a client has created or truncated to zero and is still writing. This
 * keeps half-written content from replacing good data in the UFS. The write lease cannot serve this
 * purpose, because it also ends on every flush, when the writer is idle, and when another client
 * asks for it.
 *
 * A draft of a new file (`new`) endangers nothing in the UFS, and ends at the first flush with
 * data. An `overwrite` ends only when the client sends `endDraft` or its session ends.
 *
 * The kernel says that a close was the last one only after it has returned. The commit of each
 * close therefore marks the draft (`closedVersion`). If the session ends while that mark is set,
 * the overwrite is completed instead of reverted.
 *
 * Invariants
 * 1. The row `draft/<session>/<inode>` exists if and only if that session owns the inode's draft.
 * 2. Neither an unfinished overwrite nor an empty draft is ever written to the UFS.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { CommandOf, StatusResult } from "../../../rpc/protocol/commands.ts";
import { retireInode } from "../extents/block-files.ts";
import { type Context, refuse, requireInode, transition } from "../context/context.ts";
import { draftKey, writebackOpKey } from "../core/keys.ts";
import { endLease, refuseMerged, refuseRolledBack } from "./leases.ts";
import { type Inode, presence } from "../core/model.ts";
import { writebackOp } from "../core/records/writeback.ts";
import { conflictOf } from "../conflicts/conflicts.ts";
import { objectToRestore, oldObjectOf, restoreFromUfs } from "./old-objects.ts";
import { inodeOf, primaryLinkOf, statusOf, rightsOf } from "../core/queries.ts";
import { persistOpOf } from "../core/op-queries.ts";
import { persistByWriteType } from "../writeback/queue.ts";
import { ufsMayHave } from "../writeback/queue-rows.ts";
import { removeDraft } from "../extents/previous-content.ts";
import { plainXattrNames } from "../access/xattrs.ts";
import { draftOf, type PreviousContent, revertOf } from "../core/file-states.ts";

type EndDraft = Omit<CommandOf<"endDraft">, "kind">;

/** Describes the content of a file that is about to be emptied, unless that is unfinished too. */
export function contentToKeep(context: Context, file: Inode): PreviousContent | undefined {
  if (file.unfinished !== undefined) return undefined;
  const { version, size, mtime, content, extentCount } = file;
  const { generation = 0, tailFrom } = file.cleared ?? {};
  // An empty file that replaces nothing is a placeholder, such as mktemp(1) creates.
  const isPlaceholder = size === 0 && objectToRestore(context, file) === undefined;
  return {
    version,
    size,
    mtime,
    content,
    generation,
    extentCount,
    tailFrom,
    rights: rightsOf(context.state, file),
    isWrittenBack:
      file.writeType !== "MUST_CACHE" && file.lineage?.producer === undefined && !isPlaceholder,
    isReadable: true,
    flushedAt: undefined,
    xattrNames: plainXattrNames(context, file),
  };
}

/** Refuses, with `Stale`, an overwrite that would collide with the rollback of an earlier one. */
export function requireOverwritable(
  { state }: Context,
  file: Inode,
  { movedIndex = Infinity }: CommandOf<"truncate">,
): void {
  // If this overwrite failed too, its rollback could not bring the later writes back. A live
  // draft gets no such protection: it may never end, and concurrent overwrites must succeed.
  if (file.size > 0 && revertOf(file)?.hasLaterWrites === true) {
    const hint = "wait for its write-back (`weir writeback ls`), or remove the file";
    refuse("Stale", `a failed overwrite awaits its rollback; ${hint}`);
  }
  if ((file.movedIndex ?? 0) <= movedIndex) return;
  const link = primaryLinkOf(state, file.id);
  const isPartial = link !== undefined && conflictOf(state, link)?.kind === "interrupted";
  if (file.isMerged === true) refuseMerged();
  if (isPartial || file.isRolledBack === true) refuseRolledBack();
}

/**
 * Marks a file that was just created or emptied as a draft (still being written) of this session,
 * replacing any other session's mark.
 */
export function beginDraft(context: Context, id: InodeId, previous?: PreviousContent): Inode {
  const { state, session } = context;
  const file = inodeOf(state, id)!;
  if (session === 0) return file;
  const earlier = draftOf(file);
  if (earlier !== undefined) state.delete(draftKey(earlier.session, id));
  state.put(draftKey(session, id), presence);
  const as = ufsMayHave(file) ? "overwrite" : "new";
  return transition(context, id, {
    kind: "draftBegun",
    as,
    session,
    version: file.version,
    previous,
  });
}

/**
 * Updates a file's draft (unfinished write) after a commit, given the file from before it.
 * `release` means that the commit also ends the write lease.
 */
export function noteCommit(context: Context, before: Inode, release: boolean): void {
  const { id, unfinished, size, version } = inodeOf(context.state, before.id)!;
  if (unfinished === undefined) return;
  const isLater =
    unfinished.kind === "reverting"
      ? version !== before.version
      : unfinished.session !== context.session && !unfinished.isShared;
  if (unfinished.kind === "new" && release && size > 0) removeDraft(context, id);
  else if (isLater) transition(context, id, { kind: "laterWrite" });
}

/**
 * Ends a file's draft (unfinished write) and returns the file's status. Changes nothing if the
 * draft began after `version` or belongs to another session.
 */
export function endDraft(context: Context, { inode, version, outcome }: EndDraft): StatusResult {
  const draft = draftOf(requireInode(context, inode));
  if (draft?.session === context.session && draft.version <= version) {
    settleDraft(context, inode, outcome);
  }
  return { status: statusOf(inodeOf(context.state, inode)!) };
}

/** Records that the session has closed a descriptor of the file that it is overwriting. */
export function noteClose(context: Context, id: InodeId): void {
  const { unfinished, version } = inodeOf(context.state, id)!;
  if (unfinished?.kind === "overwrite" && unfinished.session === context.session)
    transition(context, id, { kind: "draftClosed", closedVersion: version });
}

/**
 * Ends a file's draft (unfinished write) because its writer is gone. The kernel tells a mount that a
 * close was the last one only after that close has returned. If the power fails in between, the
 * program was told that its file is safe, so an overwrite that ended with a close is complete.
 */
export function abandonDraft(context: Context, id: InodeId): void {
  const file = inodeOf(context.state, id)!;
  const isClosed = draftOf(file)!.closedVersion === file.version;
  settleDraft(context, id, isClosed ? "complete" : "interrupted");
}

function settleDraft(context: Context, id: InodeId, outcome: EndDraft["outcome"]): void {
  const file = inodeOf(context.state, id)!;
  const { session, kind, isShared, previous } = draftOf(file)!;
  const hasFailed = outcome !== "complete" && kind === "overwrite";
  if (hasFailed && file.writeType !== "MUST_CACHE") {
    if (file.lease?.session === session) endLease(context, id);
    // Revert to the content in the UFS. Save the partial data under another name, unless the writer
    // itself reported the failure and no other session wrote to the file.
    restoreFromUfs(context, id, {
      keepsBytes: outcome === "interrupted" || isShared,
      hasLaterWrites: isShared,
      previous,
    });
  }
  const { lease } = removeDraft(context, id);
  // Queue the write-back now, except for a new file that still has a write lease. Such a file is
  // queued when the lease ends.
  if (kind === "overwrite" || lease === undefined) persistByWriteType(context, id);
  retireInode(context, id);
}

/**
 * Prepares to rename `source` over `target`, so that the target path in the UFS always has either
 * the old or the new content. Returns true if the source is still being written. The target's
 * object then stays in place until the finished source overwrites it.
 */
export function prepareReplacement(context: Context, source: Inode, target: Inode): boolean {
  if (source.kind !== "file" || target.kind !== "file" || !ufsMayHave(target)) return false;
  if (source.writeType === "MUST_CACHE") return false;
  const { id, unfinished, version } = source;
  if (unfinished?.kind === "new") {
    if (!ufsMayHave(source) && source.nlink === 1 && target.nlink === 1) {
      const oldObject = oldObjectOf(context, target);
      transition(context, id, { kind: "draftReplaces", oldObject }, { hasOtherObjects: true });
      return true;
    }
    if (source.size > 0) removeDraft(context, id);
  }
  persistByWriteType(context, id);
  const op = persistOpOf(context.state, inodeOf(context.state, id)!);
  if (op?.action.kind === "persist" && op.action.version === version) {
    context.state.write(writebackOp, writebackOpKey(op.mountId, op.id), {
      ...op,
      precedesReplacement: true,
    });
  }
  return false;
}
