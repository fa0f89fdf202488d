/**
 * Remembers writes whose client vanished across a change of leader, so that workers keep their data.
 *
 * The masters are copied while a client has a file open. The client appends, calls fsync and commits.
 * Then all machines lose power, and the masters start on the copy. The worker never heard of that
 * commit, and its write id precedes the copy, so nothing shows the rollback. The masters see only a
 * client that does not return, exactly as if the power had failed just before its commit. Only the
 * operator can tell the two apart, so the worker keeps the synced bytes as unclaimed data.
 */
import { indexOfPosition, type InodeId, type WriteId } from "../../../lib/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Context } from "../context/context.ts";
import { abandonedWritesKey } from "../core/keys.ts";
import { type AbandonedWrite, abandonedWrites } from "../core/model.ts";
import { latestTermOf } from "./history.ts";

const maxRemembered = 4096;

/** Call when a write lease or a reservation of inode ids ends that its session has not released. */
export function noteAbandoned({ state }: Context, write: AbandonedWrite): void {
  if (!isOfEarlierTerm(state, write)) return;
  const known = state.read(abandonedWrites, abandonedWritesKey) ?? [];
  state.write(abandonedWrites, abandonedWritesKey, [...known.slice(1 - maxRemembered), write]);
}

/** Returns those block files that an abandoned write may have extended, with their committed sizes. */
export function abandonedAmong(
  reader: PointReader,
  blockFiles: readonly { readonly inode: InodeId; readonly writeId: WriteId }[],
): { inode: InodeId; writeId: WriteId; size: number }[] {
  const old = blockFiles.filter((each) => isOfEarlierTerm(reader, each));
  const known = (old.length > 0 && reader.read(abandonedWrites, abandonedWritesKey)) || [];
  const byId = new Map(known.map((each) => [each.writeId, each]));
  return old.flatMap(({ inode, writeId }) => {
    const write = byId.get(writeId);
    if (write === undefined) return [];
    const bit = inode - write.inode;
    const wasCreated = ((write.used?.[bit >> 3] ?? 0) & (1 << (bit & 7))) !== 0;
    return wasCreated ? [] : [{ inode, writeId, size: write.size }];
  });
}

function isOfEarlierTerm(reader: PointReader, { writeId }: { readonly writeId: WriteId }): boolean {
  return indexOfPosition(writeId) < (latestTermOf(reader)?.index ?? 0);
}
