/**
 * Protects an object that is not what later operations assume, because the operation that was to
 * replace or restrict it has not run.
 *
 * For example, a user removes a password from d/f, and then opens the private directory d. The upload
 * and the chmod are queued in that order. If the upload fails or is superseded while the chmod runs,
 * everybody can read the old object, password included.
 *
 * Invariants
 * 1. If that operation has failed, it keeps its place in the queue.
 * 2. If it is dropped before its path opens, a chmod takes its place and leaves the object to its
 *    owner alone. Waiting for the next upload would starve the directory of a file that keeps changing.
 * 3. A change of rights grants access only to the version for which it was queued.
 */
import {
  forOwner,
  limitedTo,
  patchRights,
  type RightsPatch,
  withMode,
} from "../../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchMount, transition } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import { baseOf, targetNameOf, targetPathOf } from "./base-versions.ts";
import { mayBeAliasBase } from "./host-links.ts";
import { admitsMore, precedes } from "./overtaking.ts";
import { dequeueOp, putOp } from "./queue-rows.ts";
import { oldObjectIn, uploadOpOf } from "../core/file-states.ts";

export type AttributeChange = Extract<WritebackOp["action"], { kind: "setAttributes" }>;

/** Returns whether an operation, now that its turn has come, replaces or restricts an object. */
export function guardsObject(reader: PointReader, op: WritebackOp): boolean {
  const { action } = op;
  if (op.hides === true) return true;
  const { object, rights } = baseOf(reader, targetNameOf(op));
  if (object === undefined) return false;
  if (action.kind !== "setAttributes") return action.kind === "persist";
  if (op.forVersion === undefined) return false;
  if (rights === undefined) return true;
  const changed = patchRights(rights, action.rights);
  // A later chmod may rely on the new group.
  return changed.gid !== rights.gid || admitsMore(rights, changed);
}

/** Returns a file's change of rights without its grants, if the object may be another version. */
export function limitedToVersion(
  reader: PointReader,
  op: WritebackOp,
  { version, persistedVersion }: Inode,
  change: AttributeChange,
): AttributeChange {
  if (op.forVersion === undefined || (op.forVersion === version && version === persistedVersion))
    return change;
  const { rights, uploads } = baseOf(reader, targetNameOf(op));
  // After an upload of unknown outcome, the object's rights are unknown too.
  if (uploads.length > 0) return { ...change, rights: ownerOnly(change.rights.mode) };
  if (rights === undefined) return change;
  const wanted = patchRights(rights, change.rights);
  if (!admitsMore(wanted, rights)) return change;
  const limited = limitedTo(rights, wanted);
  return { ...change, rights: withMode(limited, limited.mode & (wanted.mode | 0o1777)) };
}

export function ownerOnly(mode = 0o600): RightsPatch {
  return { mode: mode & 0o700 };
}

/** Removes a failed operation whose work a later one takes over. */
export function dropFailed(context: Context, op: WritebackOp): void {
  dequeueOp(context, op);
  hideOldObject(context, op);
}

/**
 * Call when an operation has left the queue without changing the UFS. If the old object would become
 * public, a chmod takes the operation's id, and thus its place. The next upload restores the rights.
 */
export function hideOldObject(context: Context, op: WritebackOp): void {
  const { state } = context;
  const { id, mountId, action, failed } = op;
  if (action.kind !== "persist" && action.kind !== "rename" && op.forVersion === undefined) return;
  if ((failed !== undefined && !failed.keepsPlace) || !precedes(state, op, "openedOp")) return;
  const link = targetNameOf(op);
  const base = baseOf(state, link);
  const { inode = action.inode!, rights: { mode } = { mode: 0o644 } } = base;
  // There is nothing to hide if the name has no object, or a private one. But an attempt whose response
  // was lost may have left an object that the base version does not show.
  if (base.uploads.length === 0 && (base.inode === undefined || (mode & 0o77) === 0)) return;
  const [file, owner] = [inodeOf(state, action.inode!), inodeOf(state, inode)];
  // An alias has the object of the primary link, whose own operation hides it.
  if (file !== undefined && mayBeAliasBase(state, file, base)) return;
  // After a revert, the old object is the file's content again. No upload would restore its rights.
  // The object of a further hard link does get one (`refreshCopies`).
  const isCopy = action.kind === "persist" && !action.primary && action.version !== file?.version;
  const isContent = owner?.nlink && owner.persistedVersion === owner.version;
  if (failed === undefined && isContent && !(isCopy && owner.id === file?.id)) return;
  if (uploadOpOf(file) === id) transition(context, file!.id, { kind: "uploadEnded" });
  if (file !== undefined) restrictOldObject(context, file);
  // A sync must not take the new mode for an outside change.
  if (owner !== undefined && owner.attributesOp === undefined)
    transition(context, inode, { kind: "attributesQueued", op: id });
  patchMount(context, mountId, { pendingOps: mountOf(state, mountId)!.pendingOps + 1 });
  putOp(context, {
    id,
    mountId,
    action: { kind: "setAttributes", path: targetPathOf(op), inode, rights: ownerOnly(mode) },
    directories: [link.parent],
    tombstone: undefined,
    moves: false,
    queuedMs: op.queuedMs,
    queuedWallMs: op.queuedWallMs,
    hides: true,
  });
}

/** Records that a file's outdated object, if it has one, is left to its owner alone. */
export function restrictOldObject(context: Context, file: Inode): void {
  const old = oldObjectIn(file);
  if (old === undefined) return;
  const oldObject = { ...old, rights: forOwner(old.rights) };
  transition(context, file.id, { kind: "oldObjectChanged", oldObject });
}
