/**
 * Keeps the previous content of a file private when the directories above it stop doing so. A new
 * name or wider permissions are meant for the new content, but the old UFS object stays until the
 * overwrite ends, and returns if it fails. After an edit in place, it stays until the next upload.
 *
 * Invariant: every private directory that was above a file when its overwrite began, or at an edit
 * that queued no upload, lists the file in `overwrites`, unless the previous content is its owner's
 * alone. Lists may have stale entries.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { forOwner } from "../../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../../metastore/types.ts";
import { patchPrevious, previousOf } from "../extents/previous-content.ts";
import { type Context, patchInternal, transition } from "../context/context.ts";
import { ancestorsOf, inodeOf, linksOf } from "../core/queries.ts";
import { queueRights } from "./ufs-rights.ts";
import { hasOutdatedObject, hideObjects } from "./outdated-objects.ts";
import { isPrivate } from "./overtaking.ts";
import { restrictOldObject } from "./private-objects.ts";
import { oldObjectIn } from "../core/file-states.ts";

/** Beyond these limits, previous content is protected at once instead of being listed. */
const maxListed = 4096;
const maxPrivateAncestors = 64;
const maxAncestors = 4096;
const sampleStep = 64;

/** Call when the overwrite of a file begins. */
export function noteOverwrite(context: Context, id: InodeId): void {
  if (isExposable(context.state, id) && !listInGuards(context, id)) protect(context, id);
}

/** Call after any other change of a file's content. */
export function noteEdit(context: Context, id: InodeId): void {
  if (previousOf(inodeOf(context.state, id)) === undefined) noteOverwrite(context, id);
}

/** Lists a file in the private directories above it. Returns false if that exceeds a limit. */
function listInGuards(context: Context, id: InodeId): boolean {
  const { state } = context;
  const ancestors = directoriesAbove(state, id);
  const guards = [...ancestors].filter((each) => isPrivate(state, each));
  if (ancestors.size > maxAncestors || guards.length > maxPrivateAncestors) return false;
  for (const guard of guards) {
    let { overwrites = [] } = inodeOf(state, guard)!;
    if (overwrites.includes(id)) continue;
    if (isWorthPruning(state, overwrites))
      overwrites = overwrites.filter((each) => isExposable(state, each));
    if (overwrites.length >= maxListed) return false;
    patchInternal(context, guard, { overwrites: [...overwrites, id] });
  }
  return true;
}

/** Keeps the average cost of pruning constant, even if `MUST_CACHE` files fill a list for good. */
function isWorthPruning(reader: PointReader, files: readonly InodeId[]): boolean {
  if (files.length < maxListed) return Number.isInteger(Math.log2(files.length));
  return files.some((each, i) => i % sampleStep === 0 && !isExposable(reader, each));
}

/** Call before a file or directory in the directory `from` gets a name in `to`. */
export function protectMoved(context: Context, id: InodeId, from: InodeId, to: InodeId): void {
  const { state } = context;
  const moved = inodeOf(state, id)!;
  // The old object counts even after a complete overwrite. If the file is written again, the queued
  // upload is superseded, and the rename moves the old object out of the private directory.
  const outdated = oldObjectIn(moved);
  const old = moved.trash?.retained === undefined && outdated?.size ? outdated : undefined;
  const previous = previousOf(moved);
  if (from === to) return;
  const isEdited = (previous ?? old) === undefined && hasOutdatedObject(state, moved);
  if (moved.kind !== "directory" && (previous ?? old) === undefined && !isEdited) return;
  const staying = new Set(ancestorsOf(state, to));
  const left = [...ancestorsOf(state, from)].filter((each) => !staying.has(each));
  if (moved.kind !== "directory") {
    if (!left.some((each) => isPrivate(state, each))) return;
    // No chmod reaches another file's object, so the rename deletes it (writeback/overtaking.ts).
    if (old !== undefined && old.inode !== id && moved.persistedVersion === 0)
      transition(
        context,
        id,
        { kind: "oldObjectChanged", oldObject: undefined },
        { hasOtherObjects: true },
      );
    if (previous !== undefined || old?.inode === id || isEdited) protect(context, id);
    return;
  }
  const files = new Set(left.flatMap((each) => inodeOf(state, each)!.overwrites ?? []));
  protectListed(context, files, id);
}

/** Call before a change that may let more users search the directory `id` is queued. */
export function protectBelow(context: Context, id: InodeId): void {
  const { overwrites } = inodeOf(context.state, id)!;
  if (overwrites === undefined) return;
  protectListed(context, overwrites, id);
  patchInternal(context, id, { overwrites: undefined });
}

/** Protects those of `files` that are below `directory`, or have too many ancestors to tell. */
function protectListed(context: Context, files: Iterable<InodeId>, directory: InodeId): void {
  for (const file of files) {
    if (!isExposable(context.state, file)) continue;
    const above = directoriesAbove(context.state, file);
    if (above.has(directory) || above.size > maxAncestors) protect(context, file);
  }
}

function protect(context: Context, id: InodeId): void {
  const file = inodeOf(context.state, id)!;
  const previous = previousOf(file);
  if (previous !== undefined)
    patchPrevious(context, id, { isReadable: false, rights: forOwner(previous.rights) });
  const isEdited = previous === undefined && hasOutdatedObject(context.state, file);
  if (oldObjectIn(file)?.inode === id || isEdited) restrictOldObject(context, file);
  if (isEdited) hideObjects(context, file);
  else queueRights(context, id);
}

function isExposable(reader: PointReader, id: InodeId): boolean {
  const file = inodeOf(reader, id);
  const previous = previousOf(file);
  if (previous !== undefined) return (previous.rights.mode & 0o77) !== 0;
  return file !== undefined && hasOutdatedObject(reader, file);
}

/** Returns the directories above a file's names. Stops once there are more than `maxAncestors`. */
function directoriesAbove(reader: PointReader, file: InodeId): Set<InodeId> {
  const found = new Set<InodeId>();
  for (const { parent } of linksOf(reader, file)) {
    for (const directory of ancestorsOf(reader, parent)) {
      if (found.has(directory) || found.size > maxAncestors) break;
      found.add(directory);
    }
  }
  return found;
}
