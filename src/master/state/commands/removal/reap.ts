/**
 * Frees deleted inodes, unused block files and removed directory trees in bounded steps. The leader
 * proposes the steps after a grace period, and each step checks again that the item is unused.
 */
import { isKeptPath } from "../../../../lib/reserved-names.ts";
import type { InodeId } from "../../../../lib/ids.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import type { ScanRange } from "../../../metastore/types.ts";
import { releaseName } from "../../writeback/base-versions.ts";
import { clearExtents } from "../../extents/truncation.ts";
import { withoutRunning } from "../../extents/compaction.ts";
import {
  dropBlockFile,
  isInodeUnused,
  reapBlockFile,
  retireInode,
} from "../../extents/block-files.ts";
import {
  type Context,
  deleteInode,
  patchInternal,
  refuse,
  requireDirectory,
  transition,
} from "../../context/context.ts";
import { clearStepLimit, isClearedAtOnce } from "../../extents/extent-rows.ts";
import {
  compactKey,
  blockFileRange,
  extentRange,
  parseGarbageKey,
  sparseKey,
  wholeInode,
  writeIdOfBlockFile,
} from "../../core/keys.ts";
import { dropDirectory } from "../namespace/entries.ts";
import { forgetLeaseWaits } from "../../content/lease-queue.ts";
import { forgetLocks } from "../../content/locks.ts";
import { dropFileLink, forgetDirectory, forgetFileLink } from "../../namespace/links.ts";
import { type Inode, type Link, removedInodeId } from "../../core/model.ts";
import { edgeOf, inodeOf, isInSubtree, ufsOwnerOf, mountOf } from "../../core/queries.ts";
import { ufsPathOfLink } from "../../mounts/ufs-paths.ts";
import { moveToRemoved } from "./trees.ts";
import { queue, queueUnlinkedDelete } from "../../writeback/queue.ts";
import { isWritable } from "../../writeback/queue-rows.ts";
import { dropXattrs } from "../../access/xattrs.ts";
import { detachedPathOf } from "../../core/file-states.ts";

/** Approximate number of rows that one `reapGarbage` deletes. The rest stays queued. */
const reapedRows = 2000;

/**
 * Deletes the given items of the garbage queue, up to about `reapedRows` rows. Inodes that jobs may
 * still need (`retained`) are queued again, and unknown keys are skipped.
 */
export function reapGarbage(context: Context, command: CommandOf<"reapGarbage">): void {
  let left = reapedRows;
  const retained = new Set(command.retained);
  for (const key of command.keys) {
    const garbage = parseGarbageKey(key);
    if (garbage === undefined || context.state.get(key) === undefined) continue;
    if (left <= 0) break;
    left--;
    if (garbage.writeId !== wholeInode) {
      reapBlockFile(context, garbage.inode, garbage.writeId);
    } else {
      const inode = inodeOf(context.state, garbage.inode);
      if (retained.has(garbage.inode)) {
        context.state.delete(key);
        retireInode(context, garbage.inode);
        continue;
      }
      if (inode !== undefined && isInodeUnused(inode)) {
        const reaped = reapInode(context, inode);
        left -= reaped.rows;
        if (!reaped.isGone) continue;
      }
    }
    context.state.delete(key);
  }
}

/** Deletes an inode and its rows. `isGone` is false if more steps are needed. */
function reapInode(context: Context, inode: Inode): { rows: number; isGone: boolean } {
  if (!isClearedAtOnce(inode) || (inode.cleared?.pending ?? 0) > 0) {
    // The inode stays queued until its extents have been deleted incrementally.
    if (inode.extentCount > 0) {
      const compaction = withoutRunning(inode.compaction);
      patchInternal(context, inode.id, {
        cleared: clearExtents(context, inode),
        extentCount: 0,
        compaction,
      });
    }
    return { rows: 1, isGone: false };
  }
  const blockFiles = context.state.scan(blockFilesToReap(inode.id));
  const isGone = blockFiles.length <= clearStepLimit;
  if (!isGone) {
    clearExtents(context, inode);
    patchInternal(context, inode.id, {
      extentCount: 0,
      compaction: withoutRunning(inode.compaction),
    });
  } else if (inode.extentCount > 0) {
    for (const [key] of context.state.scan(extentRange(inode))) context.state.delete(key);
  }
  for (const [key] of isGone ? blockFiles : blockFiles.slice(0, clearStepLimit)) {
    dropBlockFile(context, inode.id, writeIdOfBlockFile(key));
  }
  if (isGone) {
    dropXattrs(context, inode);
    if (inode.compaction?.isWanted === true) context.state.delete(compactKey(inode.id));
    if (inode.blockFileGc?.isWanted === true) context.state.delete(sparseKey(inode.id));
    if (inode.location?.kind === "unlinked" && inode.location.owner === ufsOwnerOf(context.state))
      queueUnlinkedDelete(context, inode.mountId, inode.id);
    forgetLocks(context, inode.id);
    forgetLeaseWaits(context, inode);
    if (inode.lineage?.readers === undefined) deleteInode(context, inode.id);
    else hollowOut(context, inode);
  }
  return { rows: inode.extentCount + 3 * blockFiles.length + (inode.xattrCount ?? 0), isGone };
}

/**
 * Drops a deleted file's content but keeps its inode. A recorded job uses the file as input, so it
 * may have to be recomputed later.
 */
function hollowOut(context: Context, { id }: Inode): void {
  transition(
    context,
    id,
    { kind: "hollowed" },
    {
      extentCount: 0,
      lineage: { isHollow: true },
      compaction: undefined,
      blockFileGc: undefined,
      xattrCount: undefined,
      xattrBytes: undefined,
      acl: undefined,
      hasCapabilities: undefined,
    },
  );
}

/**
 * Returns the key range for the next batch of a deleted inode's block files. The limit includes one
 * extra row, to detect whether more remain.
 */
export function blockFilesToReap(inode: InodeId): ScanRange {
  return { ...blockFileRange(inode), limit: clearStepLimit + 1 };
}

/**
 * Removes entries of a removed tree, or the trees themselves. Files are unlinked, empty directories are
 * deleted, and other directories become removed trees of their own.
 */
export function reapRemoved(context: Context, command: CommandOf<"reapRemoved">): void {
  const directory = requireDirectory(context, command.directory);
  if (!isInSubtree(context.state, directory.id, removedInodeId)) {
    refuse("InvalidArgument", `directory ${directory.id} is not in a removed tree`);
  }
  for (const name of command.names) {
    const link: Link = { parent: directory.id, name };
    const found = edgeOf(context.state, link.parent, name);
    if (found !== undefined) removeEntry(context, inodeOf(context.state, found.child)!, link);
    releaseName(context, link);
  }
}

function removeEntry(context: Context, child: Inode, link: Link): void {
  if ((detachedPathOf(child) ?? ufsPathOfLink(context.state, link)) !== undefined) {
    removeReplaced(context, child, link);
  } else if (child.kind !== "directory") forgetFileLink(context, child, link);
  else if (child.childCount === 0) forgetDirectory(context, child, link);
  else if (link.parent !== removedInodeId) moveToRemoved(context, child, link);
}

/**
 * Removes an entry of a tree with a hidden path from the namespace and from the UFS. Skips a
 * directory that is not empty yet.
 */
function removeReplaced(context: Context, child: Inode, link: Link): void {
  if (child.childCount > 0) return;
  const [{ mountId }, path] = [child, detachedPathOf(child)];
  if (path !== undefined && isWritable(context, mountId)) {
    // A released tree may have outlived the `kept` directory that it is in.
    const [top] = path.split("/") as [string];
    const kept = mountOf(context.state, mountId)!.kept;
    const isInUse = kept !== undefined && detachedPathOf(inodeOf(context.state, kept)) === top;
    for (const each of new Set(isInUse || !isKeptPath(top) ? [path] : [path, top])) {
      const action = { kind: "delete", path: each, of: "emptyDirectory" } as const;
      queue(context, { mountId, action, directories: [], moves: true });
    }
  }
  if (child.kind === "directory") dropDirectory(context, child, link);
  else dropFileLink(context, child, link);
}
