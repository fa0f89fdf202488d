/**
 * Keeps a file's previous content readable during an overwrite (content/drafts.ts). POSIX readers
 * see the truncated file. Readers of objects see the last complete version, as in a bucket.
 *
 * Persisted bytes stay in the UFS until the overwrite ends. The extents of unpersisted bytes stay
 * in their old generation, whose deletion the leader postpones (gc/obsolete-extents.ts). Their
 * upload continues, because a failed overwrite returns the name to the content in the UFS.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { type Context, transition } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { inodeOf } from "../core/queries.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import { draftKey } from "../core/keys.ts";
import { type Content, draftOf, oldObjectIn, type PreviousContent } from "../core/file-states.ts";

/** Returns the content from before an overwrite that is unfinished, or not yet undone. */
export function previousOf(file: Inode | undefined): PreviousContent | undefined {
  // A file without a name has nothing to revert to.
  return file?.nlink || draftOf(file) ? file!.unfinished?.previous : undefined;
}

/** Returns whether the ETag and headers of a file's previous content are kept from the caller. */
export function hidesPrevious(file: Inode, caller: Actor): boolean {
  return caller !== "superuser" && previousOf(file)?.isReadable === false;
}

/** Returns the previous content of `file` if that is what the operation uploads. */
export function previousToUpload(
  file: Inode | undefined,
  { action }: WritebackOp,
): PreviousContent | undefined {
  const previous = previousOf(file);
  const isSame = action.kind === "persist" && action.version === previous?.version;
  return isSame && previous.isWrittenBack ? previous : undefined;
}

/** Returns the file as it was before its unfinished overwrite, or `file` itself if there is none. */
export function beforeOverwrite(file: Inode): Inode {
  const previous = previousOf(file);
  if (previous === undefined) return file;
  const { version, size, mtime, generation, extentCount, tailFrom } = previous;
  return {
    ...file,
    version,
    size,
    mtime,
    content: contentBeforeOverwrite(file, previous),
    extentCount,
    cleared: { generation, tailFrom, pending: 0 },
    holes: undefined,
  };
}

function contentBeforeOverwrite(file: Inode, { content }: PreviousContent): Content {
  const oldObject = oldObjectIn(file);
  if (content.kind === "cached") return { kind: "cached", oldObject };
  // Write-back keeps the fingerprint in `oldObject` up to date. After a rename, however, that may be
  // the object of the file that was replaced.
  if (oldObject?.inode !== file.id) return content;
  return { ...content, source: { ...content.source, fingerprint: oldObject.fingerprint } };
}

/** Returns whether a generation of extents is still needed for a file's previous content. */
export function isKeptGeneration(file: Inode | undefined, generation: number): boolean {
  const previous = previousOf(file);
  if (previous?.generation !== generation || previous.extentCount === 0) return false;
  return previous.isReadable || awaitsUpload(file, generation);
}

/** Returns whether a generation of extents is previous content that has yet to reach the UFS. */
export function awaitsUpload(file: Inode | undefined, generation: number): boolean {
  const previous = previousOf(file);
  return previous?.generation === generation && previous.isWrittenBack && previous.extentCount > 0;
}

/** Updates the description of a file's previous content, if it has any. */
export function patchPrevious(
  context: Context,
  id: InodeId,
  patch: Partial<PreviousContent>,
): void {
  if (previousOf(inodeOf(context.state, id)) !== undefined)
    transition(context, id, { kind: "previousChanged", patch });
}

/** Forgets a file's draft, if any, and with it the previous content. */
export function removeDraft(context: Context, id: InodeId): Inode {
  const file = inodeOf(context.state, id)!;
  const draft = draftOf(file);
  if (draft === undefined) return file;
  context.state.delete(draftKey(draft.session, id));
  return transition(context, id, { kind: "draftEnded" });
}
