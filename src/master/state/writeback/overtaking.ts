/**
 * Keeps an operation from exposing what the namespace never exposed. An upload reads its inode when
 * it starts, and is skipped once superseded, so the UFS does not simply replay the namespace's history.
 */
import { areSameRights, limitedTo, type Rights } from "../../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { WritebackOp } from "../core/model.ts";
import { inodeOf, linksOf } from "../core/queries.ts";
import { ufsPathOfLink } from "../mounts/ufs-paths.ts";
import { baseOf, isVacant, sourceNameOf } from "./base-versions.ts";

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
