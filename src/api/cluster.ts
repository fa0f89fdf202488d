/** Converts the state of the cluster, its workers and its processes to their JSON form. */
import { stateOf } from "../client/admin/workers.ts";
import type { ClusterReport } from "../client/monitoring/cluster-report.ts";
import type { ListedProcess } from "../client/monitoring/process-list.ts";
import { neverHeardMs, type TierUsage, type WorkerInfo } from "../rpc/protocol/types/workers.ts";
import { pick } from "./fields.ts";
import type { Cluster, Tier, Upgrade, Worker } from "./schemas/cluster.ts";
import type { ProcessEntry } from "./schemas/processes.ts";
import { type UpgradeStatus, upgradeStateOf } from "../rpc/protocol/upgrade.ts";

export function clusterOf(report: ClusterReport): Cluster {
  const committed = Math.max(...report.masters.map(({ commitIndex = 0 }) => commitIndex));
  const lagOf = (applied?: number) =>
    applied === undefined ? undefined : Math.max(0, committed - applied);
  return {
    name: report.clusterName,
    id: report.clusterId,
    ...pick(report, "hasQuorum", "leader", "inodes", "unpersistedBytes", "pendingWriteback"),
    oldestUnpersistedMs: report.oldestUnpersistedMs,
    masters: report.masters.map((each) => ({
      ...pick(each, "name", "address", "role", "isSlow", "term", "version", "error"),
      ...pick(each, "commitIndex", "appliedIndex"),
      lagEntries: lagOf(each.appliedIndex),
    })),
    elections: [...report.elections],
    workers: report.workers.map(workerOf),
    capacity: report.capacity.map(tierOf),
    underReplicatedFiles: report.underReplicatedPaths,
    upgrade: report.upgrade && upgradeOf(report.upgrade),
  };
}

export function upgradeOf(status: UpgradeStatus): Upgrade {
  return {
    state: upgradeStateOf(status),
    ...pick(status, "clusterVersion", "targetVersion"),
    servers: [...status.servers],
    clients: [...status.clients],
    blockers: [...status.blockers],
  };
}

export function workerOf(worker: WorkerInfo): Worker {
  return {
    ...pick(worker, "id", "host", "zone", "address", "drainBytesPerSecond"),
    state: stateOf(worker),
    tiers: worker.tiers.map(tierOf),
    heartbeatAgeMs: worker.silentMs === neverHeardMs ? undefined : worker.silentMs,
    unpersistedBytes: (worker.dirtyBytes ?? 0) - (worker.deletedBytes ?? 0),
    deletedBytes: worker.deletedBytes,
    unclaimedBytes: worker.disks?.unclaimed?.bytes ?? 0,
    failingDisks: worker.disks?.failing.map(({ path, reason }) => ({ path, reason })) ?? [],
  };
}

function tierOf({
  medium,
  quotaBytes,
  usedBytes,
  pinnedBytes = 0,
  dirtyBytes = 0,
}: TierUsage): Tier {
  const cachedBytes = Math.max(0, usedBytes - pinnedBytes - dirtyBytes);
  const freeBytes = Math.max(0, quotaBytes - usedBytes);
  return {
    medium,
    capacityBytes: quotaBytes,
    usedBytes,
    pinnedBytes,
    dirtyBytes,
    cachedBytes,
    freeBytes,
  };
}

export function processOf(listed: ListedProcess): ProcessEntry {
  return pick(listed, "id", "kind", "host", "address", "s3Url", "metricsUrl", "isUp");
}
