/**
 * Keeps a file's previous content readable during an overwrite (writeback/drafts.ts). POSIX readers
 * see the truncated file. Readers of objects see the last complete version, as in a bucket.
 *
 * Persisted bytes stay in the UFS until the overwrite ends. The extents of unpersisted bytes stay
 * in their old generation, whose deletion the leader postpones (gc/obsolete-extents.ts).
 */
import type { InodeId } from "../../../lib/ids.ts";
import { type Context, patchInternal } from "../core/context.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf } from "../core/queries.ts";

export type PreviousContent = NonNullable<NonNullable<Inode["draft"]>["previous"]>;

/** Describes the content of a file that is about to be emptied, unless that is unfinished too. */
export function contentToKeep(file: Inode): PreviousContent | undefined {
  if ((file.draft ?? file.pendingRestore) !== undefined) return undefined;
  const { version, size, mtime, form, source, extentCount } = file;
  const generation = file.cleared?.generation ?? 0;
  return {
    version,
    size,
    mtime,
    form,
    source,
    generation,
    extentCount,
    isReadable: true,
    flushedAt: undefined,
  };
}

/** Returns the file as it was before its unfinished overwrite, or `file` itself if there is none. */
export function beforeOverwrite(file: Inode): Inode {
  if (file.draft?.previous === undefined) return file;
  const { version, size, mtime, form, source, generation, extentCount } = file.draft.previous;
  // After a rename, `oldObject` may be the object of the file that was replaced.
  const own = file.oldObject?.inode === file.id ? file.oldObject : undefined;
  return {
    ...file,
    version,
    size,
    mtime,
    form,
    // Write-back keeps the fingerprint in `oldObject` up to date.
    source: source && { ...source, fingerprint: (own ?? source).fingerprint },
    extentCount,
    cleared: { generation, tailFrom: undefined, pending: 0 },
    holes: undefined,
  };
}

/** Returns whether a generation of extents belongs to a file's readable previous content. */
export function isKeptGeneration(file: Inode | undefined, generation: number): boolean {
  const previous = file?.draft?.previous;
  return (
    previous?.isReadable === true && previous.extentCount > 0 && previous.generation === generation
  );
}

/** Updates the description of a file's previous content, if it has any. */
export function patchPrevious(
  context: Context,
  id: InodeId,
  patch: Partial<PreviousContent>,
): void {
  const draft = inodeOf(context.state, id)?.draft;
  if (draft?.previous === undefined) return;
  patchInternal(context, id, { draft: { ...draft, previous: { ...draft.previous, ...patch } } });
}
