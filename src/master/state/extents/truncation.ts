/**
 * Incremental deletion of extents after a file is truncated, replaced or reclaimed. Readers see the
 * change at once, but the rows are deleted in bounded steps.
 *
 * Invariants
 * 1. `clearing/<inode>/<generation>` exists exactly while extents await deletion, so any leader can
 *    continue. The inode counts these keys and is not reclaimed until they are gone.
 * 2. No extent is added past the truncation offset (`tailFrom`) until the old extents there are
 *    deleted, so no step deletes live data.
 * 3. Extents awaiting deletion still count as references to their block files.
 */
import type { InodeId, WriteId } from "../../../lib/ids.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import { dropBlockFile } from "./block-files.ts";
import { type Context, patchInternal } from "../context/context.ts";
import {
  allExtentRows,
  clearStepLimit,
  decodeExtent,
  ExtentRows,
  isClearedAtOnce,
} from "./extent-rows.ts";
import { clearingKey, extentRange, offsetOfExtent } from "../core/keys.ts";
import { clearing, type Inode } from "../core/model.ts";
import { inodeOf } from "../core/queries.ts";
import { awaitsUpload, isKeptGeneration, patchPrevious } from "./previous-content.ts";
import { startClearing } from "./clearing.ts";

type Cleared = Inode["cleared"];

/**
 * Deletes all extents of a file, incrementally if there are many, and queues their block files for
 * garbage collection. Block file `except` is not queued; only its record is removed. The caller
 * must store the result as the inode's `cleared` field and set `extentCount` to 0.
 */
export function clearExtents(context: Context, inode: Inode, except?: WriteId): Cleared {
  if (except !== undefined) dropBlockFile(context, inode.id, except, { isAdopted: true });
  if (!isClearedAtOnce(inode)) return startClearing(context, inode, 0);
  const rows = new ExtentRows(context, inode);
  if (inode.extentCount > 0) {
    for (const row of allExtentRows(context, inode)) rows.delete(decodeExtent(row));
  }
  rows.settle();
  return inode.cleared;
}

/** Returns the key range and row limit for the extents that one `clearExtents` command deletes. */
export function clearingStep(step: { inode: InodeId; generation: number; from: number }) {
  const { inode: id, generation, from } = step;
  return { ...extentRange({ id, cleared: { generation } }, from), limit: clearStepLimit };
}

/** Deletes one batch of extents. */
export function clearExtentsStep(
  context: Context,
  command: CommandOf<"clearExtents">,
): ResultOf<"clearExtents"> {
  const { inode, generation } = command;
  const key = clearingKey(inode, generation);
  const from = context.state.read(clearing, key)?.from;
  const node = inodeOf(context.state, inode);
  if (from === undefined || node?.cleared === undefined) return { hasMore: false };
  // The step may have been proposed for a truncated tail, before the overwrite began.
  if (awaitsUpload(node, generation)) return { hasMore: false };
  if (isKeptGeneration(node, generation)) patchPrevious(context, inode, { isReadable: false });
  const found = context.state.scan(clearingStep({ inode, generation, from }));
  const isPresent = node.cleared.generation === generation;
  const rows = new ExtentRows(context, { ...node, cleared: { ...node.cleared, generation } });
  for (const row of found) rows.delete(decodeExtent(row));
  rows.settle();
  if (isPresent) patchInternal(context, inode, { extentCount: rows.count });
  if (found.length === clearStepLimit) {
    const last = offsetOfExtent(found[found.length - 1]![0]);
    context.state.write(clearing, key, { from: last + 1 });
    return { hasMore: true };
  }
  context.state.delete(key);
  const pending = node.cleared.pending - 1;
  const tailFrom = isPresent ? undefined : node.cleared.tailFrom;
  patchInternal(context, inode, { cleared: { ...node.cleared, pending, tailFrom } });
  return { hasMore: false };
}
