/**
 * Remembers writes whose client vanished across a change of leader, so that workers keep their data.
 *
 * The masters are copied while a client has a file open. The client appends, calls fsync and commits.
 * Then all machines lose power, and the masters start on the copy. The worker never heard of that
 * commit, and its write id precedes the copy, so nothing shows the rollback. The masters see only a
 * client that does not return, exactly as if the power had failed just before its commit. Only the
 * operator can tell the two apart, so the worker keeps the synced bytes as unclaimed data.
 * `master/gc/abandoned-writes.ts` decides when a row can go.
 */
import { indexOfPosition, type InodeId, type WriteId } from "../../../lib/ids.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Context } from "../context/context.ts";
import { abandonedWriteKey } from "../core/keys.ts";
import { type AbandonedWrite, abandonedWrite } from "../core/model.ts";
import { latestTermOf } from "./history.ts";

/** Call when a write lease or a reservation of inode ids ends that its session has not released. */
export function noteAbandoned({ state }: Context, writeId: WriteId, write: AbandonedWrite): void {
  if (isOfEarlierTerm(state, writeId))
    state.write(abandonedWrite, abandonedWriteKey(writeId), write);
}

export function forgetAbandonedWrites(
  { state }: Context,
  { writeIds }: CommandOf<"forgetAbandonedWrites">,
): void {
  for (const writeId of writeIds) state.delete(abandonedWriteKey(writeId));
}

/** Returns those block files that an abandoned write may have extended, with their committed sizes. */
export function abandonedAmong(
  reader: PointReader,
  blockFiles: readonly { readonly inode: InodeId; readonly writeId: WriteId }[],
): { inode: InodeId; writeId: WriteId; size: number }[] {
  return blockFiles.flatMap(({ inode, writeId }) => {
    if (!isOfEarlierTerm(reader, writeId)) return [];
    const write = reader.read(abandonedWrite, abandonedWriteKey(writeId));
    if (write === undefined || wasCreated(write, inode)) return [];
    return [{ inode, writeId, size: write.size }];
  });
}

/** Returns the inodes whose block files an abandoned write may have extended. */
export function inodesOf(write: AbandonedWrite): InodeId[] {
  const length = write.used === undefined ? 1 : write.used.length * 8;
  const all = Array.from({ length }, (_, i) => (write.inode + i) as InodeId);
  return all.filter((inode) => !wasCreated(write, inode));
}

function wasCreated(write: AbandonedWrite, inode: InodeId): boolean {
  const bit = inode - write.inode;
  return ((write.used?.[bit >> 3] ?? 0) & (1 << (bit & 7))) !== 0;
}

function isOfEarlierTerm(reader: PointReader, writeId: WriteId): boolean {
  return indexOfPosition(writeId) < (latestTermOf(reader)?.index ?? 0);
}
