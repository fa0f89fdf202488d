/**
 * Merges a change into queued operations that have not started, so that a bucket gets only the net
 * effect. There, every rename and chmod is a copy. File systems and unions get each step.
 *
 * Invariants
 * 1. No worker has received a `mergeable` operation. The leader first commits `ufsAttempt`, which
 *    seals it, and then sends the task only if the operation is still queued and unchanged.
 * 2. A mergeable upload is its file's first and replaces nothing, so dropping it leaves no object.
 * 3. No change overtakes an operation of the same inode: queuing one seals the inode's creation.
 * 4. An upload that stands for a rename stays ordered with the operations on the old path.
 */
import type { InodeId, MountId } from "../../../lib/ids.ts";
import { type Context, patchInode } from "../core/context.ts";
import { arrivalKey, tombstoneKey } from "../core/keys.ts";
import type { Inode, Link, WritebackOp } from "../core/model.ts";
import { inodeOf, linksOf, mountOf, nextId, persistOpOf, writebackOpOf } from "../core/queries.ts";
import { isObjectStore } from "../mounts/object-stores.ts";
import { ufsPathOfLink } from "../mounts/ufs-paths.ts";
import { baseOf, targetPathOf } from "./base-versions.ts";
import { putOp, dequeueOp, isWritable, ufsMayHold } from "./queue-rows.ts";
import { seal, setMergeable } from "./sealing.ts";

/** An upload moves to the end of the queue at most this often, so a busy file still gets its turn. */
const maxRequeues = 8;

/** The part of withdrawn uploads that their successor takes over. */
export interface Withdrawn {
  readonly paths: readonly string[];
  readonly requeues: number;
  /** The unlinked file whose object the successor overwrites. */
  readonly replaces?: InodeId | undefined;
}

type AttributeChange = Pick<
  Extract<WritebackOp["action"], { kind: "setAttributes" }>,
  "mode" | "uid" | "gid" | "mtime" | "acls"
>;

/** Returns `WritebackOp.mergeable` for a new operation, if its mount merges operations. */
export function mergeableOn({ state }: Context, mountId: MountId, requeues = 0) {
  const mount = mountOf(state, mountId);
  const merges = isObjectStore(mount) && mount!.layers === undefined && requeues < maxRequeues;
  return merges ? { requeues, linkUpload: undefined } : undefined;
}

/** Returns whether an upload of the file to `link` would meet invariant 2. */
export function isFirstUpload({ state }: Context, file: Inode, link: Link): boolean {
  if (ufsMayHold(file) || !isOrdinary(file)) return false;
  if (state.get(arrivalKey(link.parent, link.name)) !== undefined) return false;
  const { object, target, uploads } = baseOf(state, link);
  const isVacant = (object ?? target) === undefined && uploads.length === 0;
  return isVacant || state.get(tombstoneKey(link.parent, link.name)) !== undefined;
}

/** Rollbacks, jobs and the trash rely on the very operations that they have queued. */
function isOrdinary(file: Inode): boolean {
  const { draft, pendingRestore, oldObject, lineageId, retained, spareIn } = file;
  const special = draft ?? pendingRestore ?? oldObject ?? lineageId ?? retained ?? spareIn;
  return special === undefined && file.writeType === "ASYNC_THROUGH";
}

/** Seals the operations through which a later change could overtake the newly queued `op`. */
export function sealBefore(context: Context, { id, mountId, action, directories }: WritebackOp) {
  if (mergeableOn(context, mountId) === undefined) return;
  const { state } = context;
  const inode = action.inode && inodeOf(state, action.inode);
  const creation = inode && persistOpOf(state, inode);
  const isLinkUpload = action.kind === "persist" && !action.primary;
  if (isLinkUpload && creation?.mergeable && creation.mergeable.linkUpload === undefined)
    setMergeable(context, creation, { ...creation.mergeable, linkUpload: id });
  else seal(context, creation);
  if (action.kind === "persist" || action.kind === "mkdir" || action.kind === "symlink") return;
  // A directory must not become more open before an entry has left it or become private.
  for (const parent of directories) {
    let above = inodeOf(state, parent);
    while (above?.persistOp !== undefined) {
      seal(context, persistOpOf(state, above));
      above = above.link && inodeOf(state, above.link.parent);
    }
  }
}

/** Returns the operations that create the inode's entries, one per link, if they are mergeable. */
function mergeableCreations(context: Context, inode: Inode): WritebackOp[] | undefined {
  const { state } = context;
  const first = persistOpOf(state, inode);
  if (first?.mergeable === undefined || first.failed !== undefined) return undefined;
  if (inode.kind === "file" && !isOrdinary(inode)) return undefined;
  // The upload of a second link waits for the first upload, so it has not started either.
  const second = first.mergeable.linkUpload && writebackOpOf(state, first.mergeable.linkUpload);
  const ops = second === undefined ? [first] : [first, second];
  const links = linksOf(state, inode.id);
  // The paths differ if the rename of an ancestor is queued, which must find the entry.
  const isInPlace = (link: Link, i: number) =>
    ufsPathOfLink(state, link) === targetPathOf(ops[i]!) &&
    baseOf(state, link).observed === undefined;
  return links.length === ops.length && links.every(isInPlace) ? ops : undefined;
}

function isCurrent({ action }: WritebackOp, { version }: Inode): boolean {
  return action.kind !== "persist" || action.version === version;
}

/**
 * Drops a new file's uploads if they have not started, so that its names can change without any UFS
 * operation. Returns undefined otherwise. The caller must queue the file again, and read its inode
 * again. `isRewritten` allows for content that has changed since the uploads were queued.
 */
export function withdrawUploads(
  context: Context,
  id: InodeId,
  { isRewritten = false } = {},
): Withdrawn | undefined {
  const file = inodeOf(context.state, id)!;
  const first = file.kind === "file" ? persistOpOf(context.state, file) : undefined;
  if (first?.mergeable === undefined) return undefined;
  const mayRequeue = (isRewritten || isCurrent(first, file)) && isWritable(context, file.mountId);
  const ops = mayRequeue ? mergeableCreations(context, file) : undefined;
  if (ops === undefined) {
    seal(context, first);
    return undefined;
  }
  for (const op of ops) dequeueOp(context, op);
  patchInode(context, id, {
    persistence: "none",
    persistOp: undefined,
    hasOtherObjects: undefined,
  });
  const paths = new Set([...(first.formerPaths ?? []), ...ops.map(targetPathOf)]);
  return { paths: [...paths], requeues: first.mergeable.requeues + 1 };
}

/** Returns true if a queued operation now stores the change, which the inode must already have. */
export function mergeAttributes(context: Context, id: InodeId, change: AttributeChange): boolean {
  const inode = inodeOf(context.state, id)!;
  const op = mergeableCreations(context, inode)?.[0] ?? mergeableUpdate(context, inode, change);
  if (op === undefined || !isCurrent(op, inode)) return false;
  const changesRights = (change.mode ?? change.uid ?? change.gid) !== undefined;
  if (op.action.kind === "mkdir" && changesRights && precedesUpdateAbove(context, op)) return false;
  let { action } = op;
  // Uploads and symbolic links take their attributes from the inode when they start.
  if (action.kind === "mkdir" || action.kind === "setAttributes") {
    const { mode, acls, uid, gid, mtime } = change;
    action = {
      ...action,
      ...(mode !== undefined && { mode, acls }),
      ...(uid !== undefined && { uid }),
      ...(gid !== undefined && { gid }),
      ...(mtime !== undefined && { mtime }),
    };
  }
  putOp(context, { ...op, action, revision: (op.revision ?? 0) + 1 });
  return true;
}

/** Returns whether a directory above has a later attribute update, which may make it private. */
function precedesUpdateAbove({ state }: Context, { id, directories }: WritebackOp): boolean {
  let above = inodeOf(state, directories[0]!);
  while (above !== undefined && (above.attributesOp ?? 0) < id)
    above = above.link && inodeOf(state, above.link.parent);
  return above !== undefined;
}

/** Returns a directory's latest attribute update, if it can take the change too. */
function mergeableUpdate({ state }: Context, inode: Inode, { mode, uid, gid }: AttributeChange) {
  const op = inode.attributesOp && writebackOpOf(state, inode.attributesOp);
  if (op?.mergeable === undefined || op.id < (inode.rightsFromOp ?? 0)) return undefined;
  // New rights must not take effect before the operations that were queued under the old ones.
  const isLast = op.id + 1 === nextId(state, "WritebackOp");
  return isLast || (mode ?? uid ?? gid) === undefined ? op : undefined;
}
