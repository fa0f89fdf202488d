/**
 * Replaces the entries at an output's path that the job did not produce. An entry's *heir* is the
 * new entry of the same kind at its path.
 *
 * An heir never reads from the object that it inherits, or a forged digest would reveal that
 * object's content. An adopted file is replaced by its identical copy, which keeps outputs newer
 * than inputs.
 *
 * Invariants
 * 1. The UFS object of an entry with an heir is never deleted, because the heir's content may be
 *    lost before it is uploaded. That upload overwrites the object.
 * 2. The other entries are deleted as by `rm`, so a trash policy applies to them.
 */
import type { InodeId } from "../../../../lib/ids.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import { type Context, patchInode, transition } from "../../context/context.ts";
import type { Inode, Link } from "../../core/model.ts";
import { inodeOf, isPrimaryLink } from "../../core/queries.ts";
import { persistOpOf } from "../../core/op-queries.ts";
import { seal } from "../../writeback/sealing.ts";
import { promoteHardLink } from "../namespace/load.ts";
import { ufsPathOfLink } from "../../mounts/ufs-paths.ts";
import { queueRights } from "../../writeback/ufs-rights.ts";
import { dropFileLink, forgetDirectory, forgetFileLink } from "../../namespace/links.ts";
import { moveToRemoved, removeAlone } from "../removal/trees.ts";
import { currentLinkObjects } from "../../writeback/hard-links.ts";
import { queue, queueCreate } from "../../writeback/queue.ts";
import { queueRename } from "../../writeback/moves.ts";
import { ufsMayHave } from "../../writeback/queue-rows.ts";
import { hasRightsOf } from "./output-rights.ts";
import { detachedPathOf, isPersisted } from "../../core/file-states.ts";

/** The entries of one output, parents first. */
type Entries = NonNullable<CommandOf<"commitAttempt">["existing"]>;

/** Deletes the entries that have no heir. The old output must still be at its path. */
export function removeSurplus(context: Context, entries: Entries): void {
  for (const { inode, link, heir } of entries.toReversed()) {
    const node = inodeOf(context.state, inode)!;
    if (heir === undefined && node.childCount === 0) removeAlone(context, node, link ?? node.link!);
  }
}

/** Frees the name of an output that has an heir, without changing the UFS. */
export function vacate(context: Context, old: Inode, link: Link, heir: InodeId): void {
  if (old.kind !== "directory") passOnObject(context, old, { from: link, heir });
  else {
    const path = ufsPathOfLink(context.state, link);
    moveToRemoved(context, transition(context, old.id, { kind: "detached", path }), link);
  }
}

/** Gives the published tree the UFS directories and objects of a vacated one, which is deleted. */
export function passOnTree(context: Context, entries: Entries): void {
  const { state } = context;
  const directories = entries.flatMap(({ inode, heir }) => {
    const old = inodeOf(state, inode);
    return heir !== undefined && old?.kind === "directory" ? [{ old, heir }] : [];
  });
  for (const { old, heir } of directories) passOnDirectory(context, old, heir);
  passOnObjects(context, entries);
  for (const { old } of directories.toReversed())
    forgetDirectory(context, inodeOf(state, old.id)!, old.link!);
  // The tombstones of queued deletions are in the old directories. This operation waits for those
  // deletions, and keeps syncs from loading their objects into the new tree meanwhile.
  const { old, heir } = directories[0]!;
  const path = detachedPathOf(old)!;
  queue(context, {
    mountId: old.mountId,
    action: { kind: "rename", from: path, to: path, inode: heir, of: "directory" },
    directories: [inodeOf(state, heir)!.link!.parent],
    moves: true,
  });
}

function passOnDirectory(context: Context, old: Inode, id: InodeId): void {
  if (!ufsMayHave(old)) return;
  const { hasMarker, hasLostNames, baseRights } = old;
  const heir = patchInode(context, id, { hasMarker, hasLostNames, baseRights });
  if (isPersisted(old)) transition(context, id, { kind: "stored" });
  else {
    queueCreate(context, heir);
    // The old directory's mkdir still runs, so an rmdir cannot just withdraw the new one.
    seal(context, persistOpOf(context.state, inodeOf(context.state, id)!));
  }
  // A queued change of the old directory's rights is skipped once its inode is gone.
  if (old.attributesOp !== undefined || !hasRightsOf(context.state, heir, old))
    queueRights(context, id);
}

/** Gives the published files and links the UFS objects of the entries that they replace. */
export function passOnObjects(context: Context, entries: Entries): void {
  for (const { inode, link, heir } of entries) {
    const old = inodeOf(context.state, inode)!;
    if (heir === undefined || old.kind === "directory") continue;
    const to = inodeOf(context.state, heir)!.link!;
    passOnObject(context, old, { from: link ?? old.link!, to, heir });
  }
}

/** Unlinks `old`. `to` is the heir's entry, if that is in another directory inode. */
function passOnObject(
  context: Context,
  old: Inode,
  { from, to, heir }: { from: Link; to?: Link; heir: InodeId },
): void {
  if (!ufsMayHave(old) || !releaseObject(context, old, from)) {
    dropFileLink(context, old, from);
    return;
  }
  if (to !== undefined) queueRename(context, old, { from, to });
  if (old.nlink === 1) transition(context, old.id, { kind: "inherited", heir });
  forgetFileLink(context, inodeOf(context.state, old.id)!, from);
  const next = patchInode(context, heir, { hasOtherObjects: true });
  if (next.kind === "symlink") queueCreate(context, next);
}

/**
 * Makes a file's other hard links independent of the object at `link`. Returns false if none of
 * them has a copy yet, so that the object must move to one of them.
 */
function releaseObject(context: Context, file: Inode, link: Link): boolean {
  const { state } = context;
  if (file.kind !== "file" || file.nlink === 1 || !isPrimaryLink(state, file, link)) return true;
  const hasCopy = currentLinkObjects(state, file).some(
    (each) => !isPrimaryLink(state, file, each.link),
  );
  return hasCopy && isPersisted(file) && promoteHardLink(context, file);
}
