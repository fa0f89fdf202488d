/**
 * Block files are reclaimed as a whole, so one byte that is still named keeps all that was overwritten around it. What is left in
 * such a block file is moved to a new one, without another version: the cleaning of a log-structured file system (Rosenblum and
 * Ousterhout, 1992, section 3.3), a file at a time.
 *
 * Invariants
 * 1. `sparse/<inode>` exists exactly if the inode says that evacuation is wanted: so any leader finds the file.
 * 2. Bytes of a block file never change. So an extent that still names the bytes which were copied may name the copy, whatever was
 *    written meanwhile: writers need not be fenced, and fence nothing.
 * 3. A move adds no extent, and raises `placement`: readers hear of that, and ask where their bytes are now.
 */
import type { WriteId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { Extent } from "../../../rpc/protocol/namespace.ts";
import { needHolders, needStaying, setHolders } from "./block-files.ts";
import { type Context, needInode, patchInode, patchUnseen, refuse } from "../core/context.ts";
import { ExtentRows } from "./extent-rows.ts";
import { bytesOf } from "./extents.ts";
import { extentKey, sparseKey } from "../core/keys.ts";
import { type Inode, presence, storedExtent } from "../core/model.ts";
import { blockFileOf, namedSource } from "../core/queries.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;
type BlockFileGc = Inode["blockFileGc"];

/** Most extents that one command moves. */
export const moveLimit = 500;
/** A file is looked at when it has lost this part of a block, and so much for each extent: the look costs a row for each. */
const minBlockPart = 1 / 4;
const bytesPerExtent = 4096;

/** What a change comes to that leaves `deadBytes` more in a file's block files that no extent names. The result is to be put into the inode. */
export function blockFileGcAfter(
  context: Context,
  inode: Inode,
  now: { readonly deadBytes: number; readonly extentCount: number },
): BlockFileGc {
  const known = inode.blockFileGc;
  // Without extents, no block file is left in part.
  if (now.deadBytes === 0 || now.extentCount === 0) return known;
  const deadBytes = Math.min((known?.deadBytes ?? 0) + now.deadBytes, Number.MAX_SAFE_INTEGER);
  const wasWanted = known?.isWanted === true;
  const isWanted = wasWanted || isWorthALook(context, deadBytes, now.extentCount);
  if (isWanted && !wasWanted) context.state.put(sparseKey(inode.id), presence);
  return { deadBytes, isWanted, running: known?.running };
}

/** Whether a file of so many extents has lost enough for its block files to be looked at. */
export function isWorthALook(
  { blockSizeBytes }: { readonly blockSizeBytes: number },
  deadBytes: number,
  extents: number,
): boolean {
  return deadBytes >= Math.max(minBlockPart * blockSizeBytes, extents * bytesPerExtent);
}

/** Whether the bytes of a write are those of the store's object by now, which need no block file. */
export function isOfSource(inode: Inode, writeId: WriteId): boolean {
  return writeId === inode.source?.writeId || writeId === namedSource(inode);
}

/** Result: `writeId` names the block file. One that was in flight is nobody's from now on. */
export function startBlockFileGc(context: Context, command: Of<"startBlockFileGc">): CommandResult {
  const { id, blockFileGc } = needInode(context, command.inode);
  if (blockFileGc?.isWanted !== true) refuse("InvalidArgument", "little of it was overwritten");
  const writeId = context.position as number as WriteId;
  patchUnseen(context, id, { blockFileGc: { ...blockFileGc, running: writeId } });
  return { ok: true, writeId };
}

/** Result: `id` is how many were moved. With none the block file is nobody's. */
export function moveExtents(context: Context, command: Of<"moveExtents">): CommandResult {
  const inode = needInode(context, command.inode);
  const { blockFileGc } = inode;
  const { writeId, extents } = command;
  if (blockFileGc?.running !== writeId) refuse("Stale", `evacuation ${writeId} is over`);
  const size = bytesOf(extents);
  if (extents.length > moveLimit || size > context.blockSizeBytes) {
    const wanted = `${moveLimit} in one block at most`;
    refuse("InvalidArgument", `${extents.length} extents have ${size} bytes, wanted ${wanted}`);
  }
  const holders = [...new Set(command.holders)];
  needHolders(context, holders);
  needStaying(context, holders);
  const rows = new ExtentRows(context, inode);
  let wanted: number | undefined;
  let moved = 0;
  let offset = 0;
  for (const copied of extents) {
    const left = leftOf(context, inode, copied);
    const from = blockFileOf(context.state, inode.id, copied.writeId);
    if (left !== undefined && from !== undefined && !isOfSource(inode, copied.writeId)) {
      rows.put({ ...left, writeId, blockIndex: 0, offset }, left);
      if (from.wanted !== undefined) wanted = Math.max(from.wanted, wanted ?? 0);
      moved++;
    }
    offset += copied.length;
  }
  if (moved > 0) setHolders(context, { inode: inode.id, writeId }, { holders, size, wanted });
  rows.settle();
  patchUnseen(context, inode.id, { blockFileGc: { ...blockFileGc, running: undefined } });
  if (moved > 0) patchInode(context, inode.id, { placement: context.position });
  return { ok: true, id: moved };
}

/** An extent that was copied, or the beginning of it, if the file still has that. What is left behind a write in it stays. */
function leftOf({ state }: Context, inode: Inode, copied: Extent): Extent | undefined {
  const { fileOffset, writeId, blockIndex, offset } = copied;
  const now = state.read(storedExtent, extentKey(inode, fileOffset));
  const isSame = now?.writeId === writeId && now.blockIndex === blockIndex && now.offset === offset;
  return isSame && now.length <= copied.length ? { ...copied, length: now.length } : undefined;
}

/** One that is over already is fine. */
export function endBlockFileGc(context: Context, command: Of<"endBlockFileGc">): CommandResult {
  const { id, blockFileGc, extentCount } = needInode(context, command.inode);
  if (blockFileGc?.isWanted !== true) return { ok: true };
  const deadBytes = Math.max(0, blockFileGc.deadBytes - command.deadBytes);
  const isWanted = command.deadBytes === 0 || isWorthALook(context, deadBytes, extentCount);
  if (!isWanted) context.state.delete(sparseKey(id));
  patchUnseen(context, id, { blockFileGc: { deadBytes, isWanted, running: undefined } });
  return { ok: true };
}
