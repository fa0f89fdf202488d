/** Makes an inode a retained one, once its only link is in a `kept` directory (retain.ts). */
import type { InodeId } from "../../../lib/ids.ts";
import {
  beforeOverwrite,
  patchPrevious,
  previousOf,
  removeDraft,
} from "../extents/previous-content.ts";
import { type Context, patchInode, transition } from "../context/context.ts";
import { arrivalKey } from "../core/keys.ts";
import type { Inode, Link } from "../core/model.ts";
import { edgeOf, inodeOf, mountOf } from "../core/queries.ts";
import { isUncomputed } from "../core/lineage-queries.ts";
import { persistOpOf } from "../core/op-queries.ts";
import { lastItemOf } from "../retention/trash-items.ts";
import { persistFile, queueCreate } from "../writeback/queue.ts";
import { ufsMayHave } from "../writeback/queue-rows.ts";
import { addCharge, chargeFor } from "../retention/charges.ts";
import { originIn } from "../retention/origin.ts";
import type { Retained } from "../core/inode-trash.ts";
import { revertOf } from "../core/file-states.ts";

/** Describes the retention of an inode whose last name is `link`. */
export function retentionOf(context: Context, node: Inode, link: Link, isTrash: boolean): Retained {
  return {
    position: context.position,
    isTrash,
    isStored: !isKnownEmpty(node),
    origin: originIn(context.state, link.parent),
    charge: chargeFor(context, node, link),
  };
}

export function isKnownEmpty({ kind, childCount, loaded }: Inode): boolean {
  return kind === "directory" && childCount === 0 && loaded;
}

/** Marks and charges an inode whose only link is now in `kept`, and queues its upload. */
export function markRetained(context: Context, id: InodeId, retained: Retained): void {
  addCharge(context, retained.charge, 1);
  let node = patchInode(context, id, { trash: { retained } });
  // The job's next run must not write its result over the deleted file.
  if (retained.isTrash && node.kind === "file" && isUncomputed(context.state, node))
    node = patchInode(context, id, {
      lineage: { producer: undefined, part: undefined },
      writeType: undefined,
    });
  if (node.lineage?.readers !== undefined)
    context.notes.events.push({ kind: "inputChanged", inode: id });
  if (node.kind === "symlink" && !ufsMayHave(node)) queueCreate(context, node);
  else if (isBeingOverwritten(node)) interruptOverwrite(context, node);
  else if (!isUncomputed(context.state, node)) persistFile(context, node);
}

/** Retains a file that has lost `last`, and has only its spare link left. */
export function retainBySpareLink(context: Context, id: InodeId, last: Link): void {
  const { state } = context;
  const node = inodeOf(state, id)!;
  if (mountOf(state, node.mountId) === undefined) return;
  const retained = retentionOf(context, node, last, true);
  let { origin } = retained;
  // Nobody can reach a directory outside the namespace, so nobody could restore the file. Its former
  // ancestors are unknown and may have been private, so only the file's owner is admitted.
  if (context.depths.of(last.parent) === undefined) {
    origin = lastItemOf(state, node)?.origin ?? origin;
    const ownerOnly = { mode: 0o700, uid: node.uid, gid: node.gid };
    origin = { ...origin, guards: [...origin.guards, ownerOnly] };
  }
  markRetained(context, id, { ...retained, origin });
}

export function isBeingOverwritten({ unfinished }: Inode): boolean {
  if (unfinished === undefined) return false;
  return unfinished.kind !== "new" || (unfinished.previous?.size ?? 0) > 0;
}

/** Starts to revert a file that has just been retained (trash/overwrites.ts). */
function interruptOverwrite(context: Context, file: Inode): void {
  const previous = previousOf(file);
  removeDraft(context, file.id);
  const revert = { ...revertOf(file), keepsBytes: true, previous };
  transition(context, file.id, { kind: "revertWaits", revert });
  // The previous content may be only in the cache, or its upload may have failed.
  if (previous?.isWrittenBack === true || (previous?.isReadable === true && previous.size > 0)) {
    patchPrevious(context, file.id, { isWrittenBack: true });
    persistFile(context, { ...beforeOverwrite(file), unfinished: undefined });
  }
  const now = inodeOf(context.state, file.id)!;
  if (isArriving(context, now) || persistOpOf(context.state, now) !== undefined)
    context.notes.events.push({ kind: "persistRequested", inode: file.id });
  // No earlier version is on its way to the trash.
  else persistFile(context, transition(context, file.id, { kind: "revertEnded" }));
}

/** Returns whether a retained file's UFS object has yet to be moved into `kept`. */
export function isArriving({ state }: Context, { trash, link }: Inode): boolean {
  if (trash?.retained === undefined) return false;
  return state.get(arrivalKey(link!.parent, link!.name)) !== undefined;
}

/** Names an inode after its id. Its previous version may have that name (trash/overwrites.ts). */
export function freeLinkIn({ state, index }: Context, parent: InodeId, id: InodeId): Link {
  let name = String(id);
  for (let serial: number = index; edgeOf(state, parent, name) !== undefined; serial++)
    name = `${id}-${serial}`;
  return { parent, name };
}
