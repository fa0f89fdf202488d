/** Decides whether a queued upload is still needed, and which file version it should write. */
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { edgeOf, inodeOf, treeOpOf } from "../core/queries.ts";
import { beforeOverwrite, previousToUpload } from "../extents/previous-content.ts";
import { oldObjectIn, sourceOf, uploadOpOf } from "../core/file-states.ts";
import { targetNameOf } from "./base-versions.ts";

/** Returns the file of an upload, with its previous content if that is what the upload writes. */
export function fileToUpload(reader: PointReader, op: WritebackOp): Inode | undefined {
  const file = op.action.kind === "persist" ? inodeOf(reader, op.action.inode) : undefined;
  return previousToUpload(file, op) === undefined ? file : beforeOverwrite(file!);
}

/**
 * Returns whether a queued upload should write the file's current version instead of the version it
 * was queued for. Otherwise a continuously written file would never be persisted. Commit
 * markers are excluded, because a later version may describe files that are queued behind this upload.
 * The objects of hard links may differ while the file is open. `refreshCopies` makes them match in the end.
 */
export function takesLaterVersion(reader: PointReader, op: WritebackOp): boolean {
  const { action } = op;
  if (action.kind !== "persist") return false;
  const file = inodeOf(reader, action.inode);
  if (file === undefined || isWithheld(file)) return false;
  const isOpen = file.lease !== undefined && file.nlink > 0 && op.markerDepth === undefined;
  if (action.primary) return isOpen || updatesReplacement(op, file);
  // A name that the file has lost must not show what was written afterwards.
  const { parent, name } = targetNameOf(op);
  const isLatest = (uploadOpOf(file) ?? 0) < op.id && op.failed === undefined;
  return isOpen && isLatest && edgeOf(reader, parent, name)?.child === file.id;
}

/**
 * Returns whether the file must not be uploaded yet: it is being overwritten, is still empty while
 * being created, or is waiting to be restored from the UFS.
 */
export function isWithheld({ unfinished, size }: Inode): boolean {
  return unfinished !== undefined && (unfinished.kind !== "new" || size === 0);
}

/**
 * Returns whether an upload must run because a rename queued after it will replace another file
 * with this one. If the upload were skipped, the rename would move an outdated UFS object into
 * place, such as the empty file that mktemp(1) created.
 */
function updatesReplacement({ precedesReplacement, failed }: WritebackOp, file: Inode): boolean {
  if (precedesReplacement !== true || failed !== undefined) return false;
  return (sourceOf(file) ?? oldObjectIn(file)) !== undefined && !isWithheld(file);
}

/** Returns whether a later upload or removal takes over from a failed chmod, and must not wait. */
function hasSuccessor(reader: PointReader, { id, action }: WritebackOp): boolean {
  const file = inodeOf(reader, action.inode!);
  return !file?.nlink || file.trash?.retained !== undefined || (uploadOpOf(file) ?? 0) > id;
}

/**
 * Returns whether a queued operation is obsolete, for example because the file was
 * deleted, changed or queued again. The leader then marks it as done without running it.
 */
export function isSuperseded(reader: PointReader, op: WritebackOp): boolean {
  const { action } = op;
  if (action.kind === "restore" && treeOpOf(reader, action.treeOp)?.state === "cancelled")
    return true;
  if (op.isConditional === true) return op.isOutdated === true;
  if (op.failed?.keepsPlace === true && op.forVersion !== undefined)
    return hasSuccessor(reader, op);
  if (action.kind !== "persist" && action.kind !== "migrate") return false;
  const file = inodeOf(reader, action.inode);
  if (file !== undefined && updatesReplacement(op, file)) return false;
  if (file === undefined || file.nlink === 0) return true;
  const { version } = previousToUpload(file, op) ?? file;
  if (version !== action.version && !takesLaterVersion(reader, op)) return true;
  if (action.kind === "migrate") {
    const isWhole = file.content.kind === "object" && file.persistedVersion === file.version;
    return !isWhole || treeOpOf(reader, action.treeOp)?.state === "cancelled";
  }
  return action.primary && uploadOpOf(file) !== op.id;
}
