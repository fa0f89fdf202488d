/**
 * Builds a cluster status report with totals for capacity and unpersisted data. It works even if
 * the cluster has no leader.
 */
import type { Config } from "../../lib/config/config.ts";
import { rootInodeId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { TierUsage, WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import { wholeUsage } from "../../rpc/protocol/namespace.ts";
import { type ClusterView, slowMasterMs, viewThrough } from "./cluster-view.ts";
import type { UpgradeStatus } from "../../rpc/protocol/upgrade.ts";

export interface ClusterReport extends ClusterView {
  /** Whether a majority has just confirmed the leader. If not, `workers` may be stale. */
  readonly hasQuorum: boolean;
  /** Capacity and usage per storage medium, summed over the live workers, fastest first. */
  readonly capacity: readonly TierUsage[];
  /** Total size of the files whose current version is not in a UFS yet. */
  readonly unpersistedBytes: number | undefined;
  readonly pendingWriteback: number | undefined;
  /** Age of the oldest change that is queued for write-back. */
  readonly oldestUnpersistedMs: number | undefined;
  /** Undefined without a leader. */
  readonly upgrade: UpgradeStatus | undefined;
}

/**
 * Returns the state of the cluster within four times `deadlineMs`. Without one, it waits for a slow
 * leader.
 * @throws WeirError `Unauthenticated` if the masters refuse the credential
 */
export async function reportCluster(
  connection: MasterConnection,
  config: Config,
  deadlineMs?: number,
): Promise<ClusterReport> {
  const view = await viewThrough(connection, config, deadlineMs ?? 1500, {
    followsMembership: true,
    isPatient: deadlineMs === undefined,
  });
  const [freshest] = view.masters
    .filter(({ error }) => error === undefined)
    .sort((a, b) => b.appliedIndex! - a.appliedIndex!);
  const leader = view.masters.find(({ name }) => name === view.leader);
  const source = freshest && connection.at((leader ?? freshest).address);
  const confirming = leader && source;
  const options = { deadlineMs: deadlineMs ?? slowMasterMs };
  const absent = () => undefined;
  const [confirmed, stale, usage, pending, upgrade] = await Promise.all([
    confirming?.call(masterApi.workers, { consistency: "linearizable" }, options).catch(absent),
    source?.call(masterApi.workers, { consistency: "stale" }, options).catch(absent),
    source
      ?.call(masterApi.usageOf, { inodes: [rootInodeId], consistency: "stale" }, options)
      .catch(absent),
    confirming?.call(masterApi.writebackBacklog, {}, options).catch(absent),
    confirming?.call(masterApi.upgradeStatus, {}, options).catch(absent),
  ]);
  const { workers } = confirmed ?? stale ?? view;
  const root = usage?.usages[0];
  return {
    ...view,
    workers,
    hasQuorum: confirmed !== undefined,
    capacity: capacityOf(workers),
    unpersistedBytes: root && wholeUsage(root.usage).unpersistedBytes,
    pendingWriteback: pending?.count,
    oldestUnpersistedMs: pending?.oldestMs,
    upgrade,
  };
}

function capacityOf(workers: readonly WorkerInfo[]): TierUsage[] {
  const live = workers.flatMap(({ state, tiers }) => (state === "live" ? tiers : []));
  return (["MEM", "SSD", "HDD"] as const).flatMap((medium) => {
    const tiers = live.filter((tier) => tier.medium === medium);
    const total = (key: Exclude<keyof TierUsage, "medium">) =>
      tiers.reduce((sum, tier) => sum + (tier[key] ?? 0), 0);
    if (tiers.length === 0) return [];
    return {
      medium,
      quotaBytes: total("quotaBytes"),
      usedBytes: total("usedBytes"),
      pinnedBytes: total("pinnedBytes"),
      dirtyBytes: total("dirtyBytes"),
    };
  });
}
