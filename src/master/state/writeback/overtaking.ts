/**
 * Keeps an operation from exposing what the namespace never exposed. An upload reads its inode when
 * it starts, and is skipped once superseded, so the UFS does not simply replay the namespace's history.
 *
 * For example, a user writes public/f with mode 600, moves it into a private directory, and gives it
 * mode 644 there. The upload still writes public/f. With the inode's current mode, everybody could read
 * the object until the rename has run. The upload is therefore limited to the mode that it was queued with.
 */
import type { InodeId, MountId } from "../../../lib/ids.ts";
import {
  areSameRights,
  limitedTo,
  type Rights,
  withoutAcls,
} from "../../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchMount, transition } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { inodeOf, linksOf, mountOf, nextId, rightsOf } from "../core/queries.ts";
import { ufsPathOfLink } from "../mounts/ufs-paths.ts";
import { baseOf, isVacant, sourceNameOf } from "./base-versions.ts";
import { uploadOpOf } from "../core/file-states.ts";

export type AccessChange = Pick<WritebackOp, "grants" | "revokes">;

/** Classifies a change of a directory's rights. Without `before`, it may go both ways. */
export function accessChangeOf(before: Rights | undefined, after: Rights): AccessChange {
  return {
    grants: before === undefined || admitsMore(after, before) || undefined,
    revokes: before === undefined || admitsMore(before, after) || undefined,
  };
}

/** The owner's permissions do not count, because the owner can change them. */
export function admitsMore(rights: Rights, other: Rights): boolean {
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
export function noteMove(
  context: Context,
  { id, mountId, action, directories }: WritebackOp,
): void {
  if (directories.length < 2) return;
  transition(context, action.inode!, { kind: "moveQueued", op: id });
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
  return op.id < (mountOf(reader, op.mountId)?.[change] ?? 0) && precedesPathChange(reader, op);
}

/**
 * Returns whether the entry that `op` writes moves afterwards, or a directory above it moves or gets
 * its rights. Comparing paths would miss a move that a later one undoes. The current ancestors
 * suffice, because they include the lowest directory that has moved.
 */
export function precedesPathChange(reader: PointReader, op: WritebackOp): boolean {
  const entry = op.action.inode && inodeOf(reader, op.action.inode);
  if (entry === undefined || (entry.moveOp ?? 0) > op.id) return true;
  let above = inodeOf(reader, op.directories.at(-1)!);
  while (above !== undefined && lastOpOf(above) < op.id) {
    if (above.mountPoint) return false;
    above = above.link && inodeOf(reader, above.link.parent);
  }
  // The history of a removed directory is unknown.
  return true;
}

function lastOpOf(inode: Inode): number {
  return Math.max(inode.attributesOp ?? 0, uploadOpOf(inode) ?? 0, inode.moveOp ?? 0);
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
  return isInPlace && !precedesPathChange(reader, op) ? undefined : action.rights;
}

/**
 * Returns an operation as it runs once its turn has come.
 *
 * A new file replaces the stored file `a`, is renamed to `b`, and is then written again. Its upload to
 * `a` is superseded, so that key still has the replaced file's object. The rename would move that to
 * `b`, where the namespace never showed it. The rename therefore only deletes `a`.
 */
export function asExecuted(reader: PointReader, op: WritebackOp): WritebackOp {
  const { action } = op;
  if (action.kind !== "rename" || action.awaitsUpload !== true) return op;
  const base = baseOf(reader, sourceNameOf(op));
  if (base.inode === action.inode || isVacant(base)) return op;
  const owner = base.inode && inodeOf(reader, base.inode);
  const isInUse = owner !== undefined && (owner.nlink > 0 || owner.location?.kind === "inherited");
  return isInUse ? op : { ...op, isOutdated: true };
}
