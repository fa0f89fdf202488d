/**
 * The write-back operation of a restore. It is a conditional write (conditional-writes.ts) whose content
 * is an old version in the bucket: the name is reserved, a worker copies the version over the name's
 * base version, and the command that records the copy shows it in the namespace.
 *
 * The queue orders the copy with the uploads, deletes and renames on its path, and fences it after a
 * failover. A copy by the job itself, followed by a sync, would race with all of those.
 */
import type { InodeId } from "../../../../lib/ids.ts";
import { areSameRights, pickRights, withoutAcls } from "../../../../rpc/inode-rules/rights.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../../rpc/protocol/commands/leader-ufs.ts";
import { type Context, patchInode } from "../../context/context.ts";
import type { Inode, Link } from "../../core/model.ts";
import {
  edgeOf,
  inodeOf,
  isRefreshable,
  isRetained,
  mountOf,
  rightsOf,
  treeOpOf,
} from "../../core/queries.ts";
import type { WritebackOp, WritebackOpAction } from "../../core/records/writeback.ts";
import { noteDefaultRights } from "../../mounts/default-rights.ts";
import { ufsPathOfLink } from "../../mounts/ufs-paths.ts";
import { isNewerThan, prefixOfKey, RestoreProgress } from "../../tree-ops/restore-progress.ts";
import { adoptBase, releaseName } from "../../writeback/base-versions.ts";
import { ensureParents, queue } from "../../writeback/queue.ts";
import { dequeueOp } from "../../writeback/queue-rows.ts";
import { addReservation, takeReservation } from "../../writeback/reserved-entries.ts";
import { addEntry, adoptContent } from "../namespace/load.ts";
import { forgetReplaced } from "./conditional-writes.ts";

type Action = Extract<WritebackOpAction, { kind: "restore" }>;

/** Stands for the unnamed file that other conditional writes have. No inode has this id. */
const noFile = 0 as InodeId;

/** Queues the copy of an old version to `link`. The caller has checked permissions and quotas. */
export function queueRestoredObject(
  context: Context,
  link: Link,
  { old, ...fields }: Pick<Action, "treeOp" | "file" | "source"> & { old: Inode | undefined },
): void {
  ensureParents(context, link.parent);
  const path = ufsPathOfLink(context.state, link)!;
  const op = queue(context, {
    mountId: inodeOf(context.state, link.parent)!.mountId,
    action: { kind: "restore", path, inode: old?.id, ...fields },
    directories: [link.parent],
    isConditional: true,
  });
  const growthBytes = growthOf(fields.file.entry, old);
  addReservation(context, {
    op,
    ...link,
    file: noFile,
    old: old?.id,
    growthBytes,
    completes: undefined,
  });
}

export function growthOf({ kind, size }: UfsEntry, old: Inode | undefined): number {
  return kind === "file" ? Math.max(0, size - (old?.size ?? 0)) : 0;
}

/** Ends the operation, and reports it to its job. */
export function endRestoredObject(
  context: Context,
  op: WritebackOp,
  { treeOp: id, file, source }: Action,
  { stored, error, skipped }: Partial<Pick<CommandOf<"ufsDone">, "stored" | "error" | "skipped">>,
): void {
  const { state } = context;
  const { parent, name, old } = takeReservation(context, op.id);
  const link = { parent, name };
  dequeueOp(context, op);
  const treeOp = treeOpOf(state, id);
  if (treeOp?.work.kind !== "restore") return;
  const progress = new RestoreProgress(context, id, treeOp, treeOp.work.job);
  progress.tree.pendingFiles--;
  // A TTL or a recursive removal does not wait for the reservation. The copy then counts as a change
  // made outside Weir.
  const isReachable = ufsPathOfLink(state, link) !== undefined && !isRetained(state, parent);
  const isCurrent = isReachable && edgeOf(state, parent, name)?.child === old;
  const isRejected = skipped === true || op.isOutdated === true;
  if (stored !== undefined && isCurrent && !isRejected) {
    const directory = inodeOf(state, parent)!;
    const entry = { ...file.entry, ...stored, name, storageClass: undefined };
    showEntry(context, directory, entry, old && inodeOf(state, old));
    // A restored directory has its old time, and one whose names stay the same has its own.
    if (old !== undefined || isNewerThan(progress.job, directory))
      patchInode(context, parent, { mtime: directory.mtime });
    progress.tree.arrive(entry.kind === "file" ? entry.size : 0);
  } else {
    releaseName(context, link);
    progress.addGap(prefixOfKey(file.key));
    if (error !== undefined) progress.fail(source, "UfsRejected", error);
    else if (isRejected)
      progress.skip(source, "another program has changed it in the bucket meanwhile");
    else if (stored !== undefined) progress.skip(source, "it was removed meanwhile");
  }
  progress.put();
}

function showEntry(context: Context, directory: Inode, entry: UfsEntry, old: Inode | undefined) {
  const { state } = context;
  const link = { parent: directory.id, name: entry.name };
  if (old !== undefined && keepsInode(context, old, entry)) {
    adoptContent(context, old, entry);
    adoptBase(context, link, entry, { inode: old.id, rights: pickRights(entry) });
    if (entry.hasDefaultRights) noteDefaultRights(context, inodeOf(state, old.id)!, undefined);
    return;
  }
  if (old !== undefined) forgetReplaced(context, old, link);
  const mount = mountOf(state, directory.mountId)!;
  addEntry(context, { directory, mount, listedAtIndex: context.index }, entry);
  // Incremental backups find changes by the ctime.
  patchInode(context, edgeOf(state, link.parent, link.name)!.child, { ctime: context.wallTime });
}

/**
 * Returns whether the old version becomes the content of the present file, which then keeps what a
 * bucket does not store: ACLs, extended attributes and policies. With other rights, a user who has the
 * file open could read content that was never theirs. Other hard links must keep their content.
 */
function keepsInode({ state }: Context, file: Inode, entry: UfsEntry): boolean {
  const isPlain = file.nlink === 1 && file.hasCapabilities !== true && isRefreshable(file);
  const rights = withoutAcls(rightsOf(state, file));
  return isPlain && entry.kind === "file" && areSameRights(rights, pickRights(entry));
}
