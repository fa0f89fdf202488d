/** Builds a worker's `Peers` from a fixed list of workers. */
import type { BlockClient } from "../../src/blocks/types.ts";
import { systemClock } from "../../src/lib/clock.ts";
import type { WorkerId } from "../../src/lib/ids.ts";
import { Placement } from "../../src/rpc/placement.ts";
import type { WorkerInfo } from "../../src/rpc/protocol/types/workers.ts";
import { Peers } from "../../src/worker/ufs-load/peers.ts";

export function workerInfoOf(id: WorkerId, rest: Partial<WorkerInfo> = {}): WorkerInfo {
  const tiers = [{ medium: "SSD", quotaBytes: 1000, usedBytes: 0 }];
  return { id, uuid: `${id}`, state: "live", silentMs: 0, tiers, ...rest } as WorkerInfo;
}

/** With `isAlone`, the others drain, so that `own` owns every stripe. */
export function peersOf(options: {
  readonly own: WorkerId;
  readonly others: readonly WorkerId[];
  readonly client: Pick<BlockClient, "read">;
  readonly blockSizeBytes: number;
  readonly isAlone: boolean;
}): Peers {
  const { own, others, client, blockSizeBytes, isAlone } = options;
  const all = [workerInfoOf(own), ...others.map((id) => workerInfoOf(id, { draining: isAlone }))];
  const known = new Map(all.map((each) => [each.id, each]));
  const list = { known, placement: new Placement(all), refresh: () => Promise.resolve() };
  const clients = { client, probeClient: client };
  return new Peers({ list, worker: () => own, ...clients, blockSizeBytes, clock: systemClock });
}
