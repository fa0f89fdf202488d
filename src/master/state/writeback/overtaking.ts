/**
 * Keeps an operation from exposing what the namespace never exposed. An upload reads its inode when
 * it starts, and is skipped once superseded, so the UFS does not simply replay the namespace's history.
 */
import type { InodeId, MountId } from "../../../lib/ids.ts";
import {
  areSameRights,
  limitedTo,
  type Rights,
  withoutAcls,
} from "../../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchMount } from "../core/context.ts";
import type { WritebackOp } from "../core/model.ts";
import { inodeOf, linksOf, mountOf, nextId, rightsOf } from "../core/queries.ts";
import { ufsPathOfLink } from "../mounts/ufs-paths.ts";
import { baseOf, isVacant, sourceNameOf, targetNameOf, targetPathOf } from "./base-versions.ts";

export type AccessChange = Pick<WritebackOp, "grants" | "revokes">;

/** Classifies a change of a directory's rights. Without `before`, it may go both ways. */
export function accessChangeOf(before: Rights | undefined, after: Rights): AccessChange {
  return {
    grants: before === undefined || admitsMore(after, before) || undefined,
    revokes: before === undefined || admitsMore(before, after) || undefined,
  };
}

/** The owner's permissions do not count, because the owner can change them. */
function admitsMore(rights: Rights, other: Rights): boolean {
  if (rights.uid !== other.uid && rights.uid !== 0) return true;
  return ((limitedTo(rights, other).mode ^ rights.mode) & 0o1077) !== 0;
}

export function isPrivate(reader: PointReader, directory: InodeId): boolean {
  return (withoutAcls(rightsOf(reader, inodeOf(reader, directory)!)).mode & 0o11) !== 0o11;
}

/** Returns the directories, from `directory` up, that are private in the UFS too. */
function guardsOf(reader: PointReader, directory: InodeId): Set<InodeId> {
  const guards = new Set<InodeId>();
  for (let at = inodeOf(reader, directory); at; at = at.link && inodeOf(reader, at.link.parent)) {
    const mode = at.mountPoint ? mountOf(reader, at.mountId)?.sharedMode : undefined;
    if (mode === undefined ? isPrivate(reader, at.id) : (mode & 0o11) !== 0o11) guards.add(at.id);
    if (at.mountPoint) break;
  }
  return guards;
}

/** Call after a directory's change of rights is queued or merged. */
export function noteAccessChange(context: Context, mount: MountId, access: AccessChange): void {
  if (access.grants)
    patchMount(context, mount, { openedOp: nextId(context.state, "WritebackOp") - 1 });
  if (access.revokes)
    patchMount(context, mount, { closedOp: nextId(context.state, "WritebackOp") - 1 });
}

/** Call after a rename is queued. */
export function noteMove(context: Context, { mountId, directories }: WritebackOp): void {
  if (directories.length < 2) return;
  const [from, to] = directories.map((each) => guardsOf(context.state, each));
  noteAccessChange(context, mountId, {
    grants: [...from!].some((each) => !to!.has(each)),
    revokes: [...to!].some((each) => !from!.has(each)),
  });
}

/** Returns whether a later chmod or move may open, or close, the path that a file's `op` writes. */
export function precedes(
  reader: PointReader,
  op: WritebackOp,
  change: "openedOp" | "closedOp",
): boolean {
  if (op.id >= (mountOf(reader, op.mountId)?.[change] ?? 0)) return false;
  const link = targetNameOf(op);
  if (ufsPathOfLink(reader, link) !== targetPathOf(op)) return true;
  const file = op.action.inode && inodeOf(reader, op.action.inode);
  const hasLeft =
    file?.nlink && linksOf(reader, file.id).every(({ parent }) => parent !== link.parent);
  return hasLeft === true || precedesUpdateAbove(reader, { ...op, directories: [link.parent] });
}

/**
 * Returns whether an upload or chmod must not fail for good, because a directory could then be opened
 * while it holds an object that the operation was to replace or restrict.
 */
export function guardsObject(reader: PointReader, op: WritebackOp): boolean {
  const { action } = op;
  if (op.hides === true) return true;
  if (op.isConditional || (action.kind !== "persist" && action.kind !== "setAttributes"))
    return false;
  const [file, link] = [inodeOf(reader, action.inode), sourceNameOf(op)];
  if (file?.kind !== "file") return false;
  const { object, rights = rightsOf(reader, file) } = baseOf(reader, link);
  const restricts =
    action.kind === "persist"
      ? (rights.mode & 0o77) !== 0
      : (action.mode ?? action.uid ?? action.gid) !== undefined &&
        admitsMore(rights, rightsOf(reader, file));
  if (object === undefined || !restricts) return false;
  if (precedes(reader, op, "openedOp")) return true;
  // A later upload or delete takes over, and must not wait.
  const hasSuccessor =
    file.nlink === 0 || file.retained !== undefined || (file.persistOp ?? 0) > op.id;
  return !hasSuccessor && guardsOf(reader, link.parent).size > 0;
}

/** Returns whether a directory above gets its rights after `op`, which may make it private. */
export function precedesUpdateAbove(
  reader: PointReader,
  { id, directories }: WritebackOp,
): boolean {
  let above = inodeOf(reader, directories[0]!);
  while (above !== undefined && Math.max(above.attributesOp ?? 0, above.persistOp ?? 0) < id)
    above = above.mountPoint ? undefined : above.link && inodeOf(reader, above.link.parent);
  return above !== undefined;
}

/**
 * Returns the rights with which an upload was queued, if it must grant no more than those. The
 * file's `current` rights may rely on a later move, or on a later chmod of a directory.
 */
export function rightsLimitOf(
  reader: PointReader,
  op: WritebackOp,
  current: Rights,
): Rights | undefined {
  const { action, directories } = op;
  if (action.kind !== "persist" || areSameRights(action.rights ?? current, current))
    return undefined;
  const isInPlace = linksOf(reader, action.inode).some(
    (link) => link.parent === directories[0] && ufsPathOfLink(reader, link) === action.path,
  );
  return isInPlace && !precedesUpdateAbove(reader, op) ? undefined : action.rights;
}

/**
 * Returns an operation as it runs once its turn has come. If the first upload of a renamed file was
 * skipped, the source may still have the object that the file replaced, which must not move.
 */
export function asExecuted(reader: PointReader, op: WritebackOp): WritebackOp {
  const { action } = op;
  if (action.kind !== "rename" || action.awaitsUpload !== true) return op;
  const base = baseOf(reader, sourceNameOf(op));
  if (base.inode === action.inode || isVacant(base)) return op;
  const owner = base.inode && inodeOf(reader, base.inode);
  const isInUse = owner !== undefined && (owner.nlink > 0 || owner.heir !== undefined);
  return isInUse ? op : { ...op, isOutdated: true };
}
