/**
 * Keeps `Inode.behindSinceMs` true for a name whose saves are new inodes, as with a rename over the
 * last save or an HTTP upload. For one inode, `transition` does that.
 */
import { type Context, patchInternal } from "../context/context.ts";
import { isPersisted } from "../core/file-states.ts";
import type { Inode } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { edgeOf, inodeOf, isDeleted } from "../core/queries.ts";
import { targetNameOf } from "./base-versions.ts";

/** Makes a file that takes over a name at least as far behind as that name has been. */
export function inheritAge(context: Context, heir: Inode, sinceMs: number | undefined): void {
  if (sinceMs === undefined || heir.kind !== "file" || isPersisted(heir)) return;
  if (sinceMs < (heir.behindSinceMs ?? Infinity))
    patchInternal(context, heir.id, { behindSinceMs: sinceMs });
}

/**
 * Call when an operation ends. If its file has been replaced and was stored nevertheless, the name has
 * caught up. Otherwise a file that is saved faster than it is uploaded would seem to fall behind for ever.
 */
export function settleAge(context: Context, op: WritebackOp, { isStored }: { isStored: boolean }) {
  const { action } = op;
  if (action.kind !== "persist" && action.kind !== "rename") return;
  const file = inodeOf(context.state, action.inode);
  if (file !== undefined && !isDeleted(file)) return;
  if (isStored && action.kind === "persist" && file?.behindSinceMs !== undefined)
    patchInternal(context, file.id, { behindSinceMs: undefined });
  const { parent, name } = targetNameOf(op);
  const edge = edgeOf(context.state, parent, name);
  const heir = edge && inodeOf(context.state, edge.child);
  if (heir === undefined) return;
  // The rename of a file whose upload was superseded has moved none of its content.
  if (!isStored || (action.kind === "rename" && file?.behindSinceMs !== undefined))
    inheritAge(context, heir, file?.behindSinceMs ?? op.queuedWallMs);
  else if (heir.behindSinceMs !== undefined)
    patchInternal(context, heir.id, { behindSinceMs: undefined });
}
