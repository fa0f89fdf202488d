/** Starts the services that reclaim space and remove expired or unused objects. */
import type { InodeId } from "../../lib/ids.ts";
import { BlockFileCollector } from "../gc/block-file-gc.ts";
import { Compactor } from "../gc/compactor.ts";
import { reclaimEarly } from "../gc/early-reclaim.ts";
import { LeftoverSweeper } from "../gc/leftover-sweeper.ts";
import { startMultipartExpiry } from "../gc/multipart-expiry.ts";
import { graceMs, Reaper } from "../gc/reaper.ts";
import { startAttemptExpiry } from "../gc/attempt-expiry.ts";
import { startTrashExpiry } from "../gc/trash-expiry.ts";
import { TtlExpiry } from "../gc/ttl-expiry.ts";
import { isAbsent } from "../workers/process-probe.ts";
import { startHousekeeping } from "./housekeeping.ts";
import type { ServiceContext } from "./context.ts";
import type { LineageServices } from "./lineage.ts";
import type { ReplicationServices } from "./replication.ts";
import type { WritebackServices } from "./writeback.ts";

export function startCleanup(
  { shared, workers, layouts, drop, now }: ServiceContext,
  {
    writeback,
    recovery,
    checkpoints,
    replicas,
  }: WritebackServices & LineageServices & ReplicationServices,
): { readonly leftovers: LeftoverSweeper } {
  const { config, moves, proposer, clusterTimeMs } = shared;
  const { isCrowded, shortOfSpace } = workers;
  const copying = { ...shared, workers: () => workers.staying().map(({ id }) => id) };
  new Compactor({ ...copying, layoutOf: layouts.layoutOf.bind(layouts) });
  new BlockFileCollector({ ...copying, packedLayoutOf: layouts.packedLayoutOf.bind(layouts) });
  new TtlExpiry({
    ...shared,
    isBacklogStuck: (mount) => writeback.isBacklogStuck(mount),
    drop,
    now,
    activity: () => `${shared.changeCount()} ${workers.cacheActivity()}`,
  });
  startHousekeeping({
    ...shared,
    isAbsent,
    repair: replicas.copier.repair.bind(replicas.copier),
    isShortOfSpace: () => shortOfSpace().length > 0,
  });
  const leftovers = new LeftoverSweeper({
    ...shared,
    moveOf: (mount, path) => moves.moveOf(mount, path),
    leftoverAgeMs: config.master.leftoverAgeMs,
  });
  void leftovers.start();
  const isRetained = (inode: InodeId) => recovery.isInput(inode) || checkpoints.isNeeded(inode);
  void reclaimEarly({
    ...shared,
    shortOfSpace,
    fullMounts: () => writeback.fullMounts(),
    isRetained,
    persistingMs: (inode) => writeback.persistingMs(inode),
  });
  startMultipartExpiry(shared, () => clusterTimeMs() - config.master.multipartExpiryMs);
  startTrashExpiry(shared, clusterTimeMs);
  startAttemptExpiry(shared, {
    ageMs: config.master.failedRunAgeMs,
    clusterTimeMs,
    attempted: () => recovery.attempted(),
  });
  new Reaper({
    ...shared,
    history: config.master,
    graceMs: () =>
      graceMs(config.master, {
        isCrowded: isCrowded(),
        persistingMs: writeback.persistingMs(),
      }),
    isRetained,
    busyMs: () => performance.eventLoopUtilization().active,
    requestsTaken: () => proposer.requestsTaken,
  });
  return { leftovers };
}
