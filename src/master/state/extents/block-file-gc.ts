/**
 * Block file garbage collection (GC). A block file is reclaimed as a whole, so one live byte pins
 * all of it. GC copies a file's live extents to a new block file without changing the version, like
 * segment cleaning in LFS (Rosenblum and Ousterhout, 1992, section 3.3).
 *
 * Invariants
 * 1. `sparse/<inode>` exists if and only if the inode is flagged for GC, so a new leader can find
 *    the files that need GC.
 * 2. Block file bytes are immutable. An extent that still references the copied bytes can be
 *    redirected despite concurrent writes, so no fencing is needed.
 * 3. Moving data does not add extents. It increases the inode's `placement`, which makes readers
 *    refetch the layout.
 */
import { assert } from "../../../lib/assert.ts";
import type { WriteId } from "../../../lib/ids.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import type { Extent } from "../../../rpc/protocol/types/layouts.ts";
import { requireHolders, requireActiveHolders, setHolders } from "./block-files.ts";
import {
  type Context,
  requireInode,
  patchInode,
  patchInternal,
  refuse,
} from "../context/context.ts";
import { ExtentRows } from "./extent-rows.ts";
import { bytesOf } from "./extents.ts";
import { extentKey, sparseKey } from "../core/keys.ts";
import { type Inode, presence, storedExtent } from "../core/model.ts";
import { blockFileOf, referencedSourceId } from "../core/block-file-queries.ts";
import { sourceOf } from "../core/file-states.ts";

type BlockFileGc = Inode["blockFileGc"];

/** Maximum number of extents that one command moves. */
export const moveLimit = 500;
/**
 * GC of a file starts when its unreferenced bytes reach two thresholds: this fraction of the block
 * size, and `bytesPerExtent` times the file's number of extents.
 */
const minBlockFraction = 1 / 4;
const bytesPerExtent = 4096;

/** Accounts for newly unreferenced bytes. Returns the GC state to store in the inode. */
export function blockFileGcAfter(
  context: Context,
  inode: Inode,
  now: { readonly deadBytes: number; readonly extentCount: number },
): BlockFileGc {
  const known = inode.blockFileGc;
  // A file without extents needs no GC: none of its block files is partly in use, so each is
  // reclaimed as a whole.
  if (now.deadBytes === 0 || now.extentCount === 0) return known;
  const deadBytes = Math.min((known?.deadBytes ?? 0) + now.deadBytes, Number.MAX_SAFE_INTEGER);
  const wasWanted = known?.isWanted === true;
  const isWanted = wasWanted || exceedsGcThreshold(context, deadBytes, now.extentCount);
  if (isWanted && !wasWanted) context.state.put(sparseKey(inode.id), presence);
  return { deadBytes, isWanted, running: known?.running };
}

/**
 * Returns whether a file's block files have enough unreferenced bytes to justify scanning its
 * extents for garbage collection.
 */
export function exceedsGcThreshold(
  { blockSizeBytes }: { readonly blockSizeBytes: number },
  deadBytes: number,
  extents: number,
): boolean {
  return deadBytes >= Math.max(minBlockFraction * blockSizeBytes, extents * bytesPerExtent);
}

/** Returns whether extents with this write id refer to the UFS object rather than a block file. */
export function isSourceWrite(inode: Inode, writeId: WriteId): boolean {
  return writeId === sourceOf(inode)?.writeId || writeId === referencedSourceId(inode);
}

/**
 * Starts garbage collection of a file, replacing any run in progress. Returns the `writeId` of the
 * new block file, to which the live data will be copied.
 */
export function startBlockFileGc(
  context: Context,
  command: CommandOf<"startBlockFileGc">,
): ResultOf<"startBlockFileGc"> {
  const { id, blockFileGc } = requireInode(context, command.inode);
  if (blockFileGc?.isWanted !== true)
    refuse("InvalidArgument", "the file does not need garbage collection");
  const writeId = context.position as number as WriteId;
  patchInternal(context, id, { blockFileGc: { ...blockFileGc, running: writeId } });
  return { writeId };
}

/**
 * Points the copied extents at the new block file. The result's `count` is the number of extents
 * moved. If it is 0, the new block file stays unreferenced.
 */
export function moveExtents(
  context: Context,
  command: CommandOf<"moveExtents">,
): ResultOf<"moveExtents"> {
  const inode = requireInode(context, command.inode);
  const { blockFileGc } = inode;
  const { writeId, extents } = command;
  if (blockFileGc?.running !== writeId)
    refuse("Stale", `garbage collection ${writeId} is no longer running`);
  const size = bytesOf(extents);
  if (extents.length > moveLimit || size > context.blockSizeBytes) {
    const wanted = `at most ${moveLimit} extents that fit in one block`;
    refuse(
      "InvalidArgument",
      `one garbage collection step would move ${extents.length} extents (${size} bytes), expected ${wanted}`,
    );
  }
  const holders = [...new Set(command.holders)];
  requireHolders(context, holders);
  requireActiveHolders(context, holders);
  const rows = new ExtentRows(context, inode);
  let wanted: number | undefined;
  let moved = 0;
  let offset = 0;
  for (const copied of extents) {
    const left = livePrefixOf(context, inode, copied);
    const from = blockFileOf(context.state, inode.id, copied.writeId);
    if (left !== undefined && from !== undefined && !isSourceWrite(inode, copied.writeId)) {
      assert(left.length <= copied.length, "garbage collection moves bytes it has not copied");
      rows.put({ ...left, writeId, blockIndex: 0, offset }, left);
      if (from.wanted !== undefined) wanted = Math.max(from.wanted, wanted ?? 0);
      moved++;
    }
    offset += copied.length;
  }
  if (moved > 0) setHolders(context, { inode: inode.id, writeId }, { holders, size, wanted });
  rows.settle();
  patchInternal(context, inode.id, { blockFileGc: { ...blockFileGc, running: undefined } });
  if (moved > 0) patchInode(context, inode.id, { placement: context.position });
  return { count: moved };
}

/**
 * Returns the leading part of an extent that has not been overwritten since GC copied it, if any.
 * Parts that survive beyond an overwritten range stay in the old block file.
 */
function livePrefixOf({ state }: Context, inode: Inode, copied: Extent): Extent | undefined {
  const { fileOffset, writeId, blockIndex, offset } = copied;
  const now = state.read(storedExtent, extentKey(inode, fileOffset));
  const isSame = now?.writeId === writeId && now.blockIndex === blockIndex && now.offset === offset;
  return isSame && now.length <= copied.length ? { ...copied, length: now.length } : undefined;
}

/** Ends garbage collection of a file. Succeeds if it has already ended. */
export function endBlockFileGc(context: Context, command: CommandOf<"endBlockFileGc">): void {
  const { id, blockFileGc, extentCount } = requireInode(context, command.inode);
  if (blockFileGc?.isWanted !== true) return;
  const deadBytes = Math.max(0, blockFileGc.deadBytes - command.deadBytes);
  const isWanted = command.deadBytes === 0 || exceedsGcThreshold(context, deadBytes, extentCount);
  if (!isWanted) context.state.delete(sparseKey(id));
  patchInternal(context, id, { blockFileGc: { deadBytes, isWanted, running: undefined } });
}
