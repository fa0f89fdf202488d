/**
 * Makes a recovery that a user requested wait for fresh block reports. The metadata alone can be
 * out of date: if a worker restarts without its data, it is still listed as holding the data until
 * `HolderCheck` records the loss.
 */
import { type Clock, sleep } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import { undefinedOn } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { layoutPageExtents } from "../../rpc/protocol/types/layouts.ts";
import type { PointReader } from "../metastore/types.ts";
import type { LayoutBuilder } from "../reads/layouts.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { Locations } from "../workers/locations.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import { workerTimeoutsOf } from "../workers/failure-detector.ts";

/** A request waits for the worker timeout plus this long in total, and then trusts the metadata. */
const marginMs = 15_000;

interface Sources {
  readonly metastore: PointReader;
  readonly locations: Locations;
  readonly registry: WorkerRegistry;
  readonly clock: Clock;
  readonly config: Config;
}

/** Returns a function that waits until a file's unpersisted data is reported or known as lost. */
export function replicaConfirmation(
  { metastore, locations, registry, clock, config }: Sources,
  layouts: LayoutBuilder,
  signal: AbortSignal,
): (inode: InodeId) => Promise<void> {
  const startMs = clock.monotonicMs();
  const isFresh = (worker: WorkerId) =>
    registry.reportProgressOf(worker) !== undefined && registry.lastHeardMs(worker)! > startMs;

  const awaitedWorkers = async (inode: InodeId): Promise<WorkerId[]> => {
    const file = inodeOf(metastore, inode);
    if (file?.kind !== "file" || file.content.kind === "object") return [];
    const layout = await layouts
      .layoutOf(inode, 0, undefined, layoutPageExtents)
      .catch(undefinedOn("NotFound"));
    if (layout === undefined || layouts.isLost(layout)) return [];
    return layout.segments.flatMap(({ block, locations: expected }) => {
      if (block === undefined || block.staged !== undefined) return [];
      const { writeId } = block;
      if (writeId === layout.ufs?.writeId || writeId === file.lease?.writeId) return [];
      return locations.workersOf({ inode, writeId }).some(isFresh) ? [] : expected;
    });
  };

  let waitedMs = 0;
  return async (inode) => {
    const limitMs = workerTimeoutsOf(config.master).workerSuspectMs + marginMs;
    for (const retry = new Retry(policies.busy); waitedMs < limitMs;) {
      const workers = await awaitedWorkers(inode);
      if (workers.length === 0) return;
      // Answer the workers' pending heartbeats now, which makes them send their next block reports.
      for (const worker of workers) registry.pollOf(worker)?.answer([]);
      const pauseMs = retry.nextPauseMs();
      await sleep(pauseMs, signal, clock);
      waitedMs += pauseMs;
    }
  };
}
