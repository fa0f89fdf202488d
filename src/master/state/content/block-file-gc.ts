/**
 * Containers are reclaimed as a whole, so one byte that is still named keeps all that was overwritten around it. What is left in
 * such a container is moved to a new one, without another version: the cleaning of a log-structured file system (Rosenblum and
 * Ousterhout, 1992, section 3.3), a file at a time.
 *
 * Invariants
 * 1. `sparse/<inode>` exists exactly if the inode says that evacuation is wanted: so any leader finds the file.
 * 2. Bytes of a container never change. So an extent that still names the bytes which were copied may name the copy, whatever was
 *    written meanwhile: writers need not be fenced, and fence nothing.
 * 3. A move adds no extent, and raises `placement`: readers hear of that, and ask where their bytes are now.
 */
import type { WriteId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { Extent } from "../../../rpc/protocol/namespace.ts";
import { needKeepers, needStaying, setKeepers } from "./block-files.ts";
import { type Context, needInode, patchInode, patchUnseen, refuse } from "../core/context.ts";
import { ExtentRows } from "./extent-rows.ts";
import { bytesOf } from "./extents.ts";
import { extentKey, sparseKey } from "../core/keys.ts";
import { type Inode, presence, storedExtent } from "../core/model.ts";
import { containerOf, namedSource } from "../core/queries.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;
type Evacuation = Inode["evacuation"];

/** Most extents that one command moves. */
export const moveLimit = 500;
/** A file is looked at when it has lost this part of a block, and so much for each extent: the look costs a row for each. */
const leastBlockPart = 1 / 4;
const bytesPerExtent = 4096;

/** What a change comes to that leaves `deadBytes` more in a file's containers that no extent names. The result is to be put into the inode. */
export function evacuationAfter(
  context: Context,
  of: Inode,
  now: { readonly deadBytes: number; readonly extentCount: number },
): Evacuation {
  const known = of.evacuation;
  // Without extents, no container is left in part.
  if (now.deadBytes === 0 || now.extentCount === 0) return known;
  const deadBytes = Math.min((known?.deadBytes ?? 0) + now.deadBytes, Number.MAX_SAFE_INTEGER);
  const wasWanted = known?.isWanted === true;
  const isWanted = wasWanted || isWorthALook(context, deadBytes, now.extentCount);
  if (isWanted && !wasWanted) context.state.put(sparseKey(of.id), presence);
  return { deadBytes, isWanted, running: known?.running };
}

/** Whether a file of so many extents has lost enough for its containers to be looked at. */
export function isWorthALook(
  { blockSizeBytes }: { readonly blockSizeBytes: number },
  deadBytes: number,
  extents: number,
): boolean {
  return deadBytes >= Math.max(leastBlockPart * blockSizeBytes, extents * bytesPerExtent);
}

/** Whether the bytes of a write are those of the store's object by now, which need no container. */
export function isOfSource(of: Inode, writeId: WriteId): boolean {
  return writeId === of.source?.writeId || writeId === namedSource(of);
}

/** Result: `writeId` names the container. One that was under way is nobody's from now on. */
export function startEvacuation(context: Context, command: Of<"startEvacuation">): CommandResult {
  const { id, evacuation } = needInode(context, command.inode);
  if (evacuation?.isWanted !== true) refuse("InvalidArgument", "little of it was overwritten");
  const writeId = context.position as number as WriteId;
  patchUnseen(context, id, { evacuation: { ...evacuation, running: writeId } });
  return { ok: true, writeId };
}

/** Result: `id` is how many were moved. With none the container is nobody's. */
export function moveExtents(context: Context, command: Of<"moveExtents">): CommandResult {
  const of = needInode(context, command.inode);
  const { evacuation } = of;
  const { writeId, extents } = command;
  if (evacuation?.running !== writeId) refuse("Stale", `evacuation ${writeId} is over`);
  const size = bytesOf(extents);
  if (extents.length > moveLimit || size > context.blockSizeBytes) {
    const wanted = `${moveLimit} in one block at most`;
    refuse("InvalidArgument", `${extents.length} extents have ${size} bytes, wanted ${wanted}`);
  }
  const keepers = [...new Set(command.keepers)];
  needKeepers(context, keepers);
  needStaying(context, keepers);
  const rows = new ExtentRows(context, of);
  let wanted: number | undefined;
  let moved = 0;
  let offset = 0;
  for (const copied of extents) {
    const left = leftOf(context, of, copied);
    const from = containerOf(context.state, of.id, copied.writeId);
    if (left !== undefined && from !== undefined && !isOfSource(of, copied.writeId)) {
      rows.put({ ...left, writeId, blockIndex: 0, offset }, left);
      if (from.wanted !== undefined) wanted = Math.max(from.wanted, wanted ?? 0);
      moved++;
    }
    offset += copied.length;
  }
  if (moved > 0) setKeepers(context, { inode: of.id, writeId }, { keepers, size, wanted });
  rows.settle();
  patchUnseen(context, of.id, { evacuation: { ...evacuation, running: undefined } });
  if (moved > 0) patchInode(context, of.id, { placement: context.position });
  return { ok: true, id: moved };
}

/** An extent that was copied, or the beginning of it, if the file still has that. What is left behind a write in it stays. */
function leftOf({ state }: Context, of: Inode, copied: Extent): Extent | undefined {
  const { fileOffset, writeId, blockIndex, offset } = copied;
  const now = state.read(storedExtent, extentKey(of, fileOffset));
  const isSame = now?.writeId === writeId && now.blockIndex === blockIndex && now.offset === offset;
  return isSame && now.length <= copied.length ? { ...copied, length: now.length } : undefined;
}

/** One that is over already is fine. */
export function endEvacuation(context: Context, command: Of<"endEvacuation">): CommandResult {
  const { id, evacuation, extentCount } = needInode(context, command.inode);
  if (evacuation?.isWanted !== true) return { ok: true };
  const deadBytes = Math.max(0, evacuation.deadBytes - command.deadBytes);
  const isWanted = command.deadBytes === 0 || isWorthALook(context, deadBytes, extentCount);
  if (!isWanted) context.state.delete(sparseKey(id));
  patchUnseen(context, id, { evacuation: { deadBytes, isWanted, running: undefined } });
  return { ok: true };
}
