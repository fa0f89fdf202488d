/** Measures how far the UFS is behind. The times are replicated, so a new leader reports the same. */
import type { MountId } from "../../../lib/ids.ts";
import type { PointReader, StateReader } from "../../metastore/types.ts";
import { pendingWritebackOpsPage } from "../../reads/listings.ts";
import type { WritebackOp } from "../../state/core/records/writeback.ts";
import { inodeOf, mountsOf } from "../../state/core/queries.ts";

/** The oldest change is at the head of a queue, or has taken the place of an upload there. */
const headLength = 256;

/** Returns the wall time of the first change that the operation will bring to the UFS. */
export function behindSinceMs(
  reader: PointReader,
  { action, queuedWallMs }: WritebackOp,
): number | undefined {
  const isUpload = action.kind === "persist" || action.kind === "rename";
  const sinceMs = isUpload ? inodeOf(reader, action.inode)?.behindSinceMs : undefined;
  return sinceMs === undefined ? queuedWallMs : Math.min(sinceMs, queuedWallMs ?? sinceMs);
}

/** Returns the age of the oldest queued change, or undefined if there is none. */
export async function oldestChangeMs(
  reader: StateReader,
  wallMs: number,
  queue?: { farAhead(mount: MountId, max: number): WritebackOp[] },
): Promise<number | undefined> {
  let oldestMs = Infinity;
  for (const { id, pendingOps } of mountsOf(reader)) {
    if (pendingOps === 0) continue;
    const head = await pendingWritebackOpsPage(reader, id, { after: undefined, limit: headLength });
    const heirs = queue?.farAhead(id, headLength) ?? [];
    // A migration moves data that is in the UFS already.
    for (const op of [...head, ...heirs].filter(({ action }) => action.kind !== "migrate"))
      oldestMs = Math.min(oldestMs, behindSinceMs(reader, op) ?? Infinity);
  }
  return oldestMs === Infinity ? undefined : Math.max(0, Math.floor(wallMs - oldestMs));
}
