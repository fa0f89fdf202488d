/**
 * Forgets an abandoned write (state/cluster/abandoned-writes.ts) once no worker can have its data.
 *
 * A worker learns from the row that a block file is unclaimed, and learns it again after each
 * restart. The row therefore stays while a worker reports the block file, keeps any unclaimed data,
 * or cannot say what it has.
 */
import { batchesOf } from "../../lib/collections/batches.ts";
import { decode } from "../../lib/codec/schema.ts";
import { indexOfPosition, type WriteId } from "../../lib/ids.ts";
import { keysOf } from "../reads/listings.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { inodesOf } from "../state/cluster/abandoned-writes.ts";
import { abandonedWriteRange, firstIdOf } from "../state/core/keys.ts";
import { abandonedWrite, type Worker } from "../state/core/model.ts";
import { workersOf } from "../state/core/queries.ts";
import type { Locations } from "../workers/locations.ts";
import type { WorkerRegistry } from "../workers/registry.ts";

const writesPerEntry = 256;

export interface AbandonedWritesOptions extends Pick<LeaderContext, "reader" | "propose"> {
  readonly leaderTerm: Pick<LeaderContext["leaderTerm"], "term" | "signal">;
  readonly locations: Pick<Locations, "workersOf">;
  readonly registry: Pick<WorkerRegistry, "hasFullReport" | "disks">;
}

export async function forgetAbandonedWrites(options: AbandonedWritesOptions): Promise<void> {
  const { reader, locations, registry, leaderTerm } = options;
  const mayHide = ({ id, state, lostAt = Infinity }: Worker, writeId: WriteId) => {
    if (state === "gone") return false;
    if (state === "lost") return lostAt > indexOfPosition(writeId);
    const disks = registry.disks(id);
    const hasUnreported = disks?.unclaimed !== undefined || (disks?.failing.length ?? 0) > 0;
    return hasUnreported || !registry.hasFullReport(id, leaderTerm.term);
  };
  const settled: WriteId[] = [];
  for await (const [key, value] of keysOf(reader, abandonedWriteRange)) {
    const writeId = firstIdOf(key) as WriteId;
    if (workersOf(reader).some((worker) => mayHide(worker, writeId))) continue;
    const inodes = inodesOf(decode(abandonedWrite, value, key));
    if (inodes.every((inode) => locations.workersOf({ inode, writeId }).length === 0))
      settled.push(writeId);
  }
  for (const writeIds of batchesOf(settled, writesPerEntry))
    await options.propose([{ kind: "forgetAbandonedWrites", writeIds }], leaderTerm.signal);
}
