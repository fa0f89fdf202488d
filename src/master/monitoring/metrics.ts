/** The metrics and the readiness check of a master. */
import { uninitializedHint } from "../../lib/uninitialized.ts";
import { statfs } from "node:fs/promises";
import { timeoutSignal } from "../../lib/clock.ts";
import type { Monitor } from "../../metrics/monitor.ts";
import type { Metrics, Reading } from "../../metrics/registry.ts";
import { problemKinds } from "../../rpc/protocol/problems.ts";
import type { Measure } from "../../rpc/protocol/types/activity.ts";
import { type MasterParts, readBarrier } from "../handlers/context.ts";
import { leaderProblems } from "../handlers/problems.ts";
import { clusterOf, inodeCount, mountsOf, workersOf } from "../state/core/queries.ts";
import { oldestChangeMs } from "../writeback/status/backlog-age.ts";
import type { Statistics } from "./statistics.ts";
import { leaseSummaryOf } from "../state/directory-leases/table.ts";

/** A slow master is still ready. This must be below the timeout of the Helm chart's probe. */
const readinessTimeoutMs = 4000;

/**
 * The kinds of problem that the leader can detect. The others are detected only by clients, so
 * exporting them here would show a misleading count of 0.
 */
const leaderKinds = problemKinds.filter(
  (kind) => !["noQuorum", "deadMount", "unresponsiveMount", "expiringCertificate"].includes(kind),
);

export function monitorMaster(monitor: Monitor, parts: MasterParts, statistics: Statistics): void {
  monitor.whyNotReady = () => whyNotReady(parts);
  const { metrics } = monitor;
  if (metrics === undefined) return;
  const { raft, metastore, config } = parts;
  metrics.collect("weir_raft_is_leader", () => raft.status.role === "leader");
  metrics.collect("weir_raft_has_leader", () => raft.status.leaderName !== undefined);
  metrics.collect("weir_raft_term", () => raft.status.term);
  metrics.collect("weir_feed_subscriptions", () => parts.feed.subscriptionCount);
  metrics.collect("weir_feed_topics", () => parts.feed.topicCount);
  metrics.collect("weir_raft_commit_index", () => raft.status.commitIndex);
  metrics.collect("weir_raft_applied_index", () => metastore.appliedIndex);
  metrics.collect("weir_master_replica_locations", () => parts.locations.size);
  metrics.collect("weir_master_disk_reserved_bytes", () => config.master.reservedDiskBytes);
  metrics.collect("weir_master_disk_available_bytes", async () => {
    const { bavail, bsize } = await statfs(config.master.dataDir);
    return bavail * bsize;
  });
  collectCluster(metrics, parts);
  collectTraffic(metrics, statistics);
}

/**
 * Exports the cluster's traffic counters. Only the leader increments them, but a former leader
 * keeps exporting its totals, so that a failover does not look like a counter reset.
 */
function collectTraffic(metrics: Metrics, statistics: Statistics): void {
  metrics.collect("weir_cluster_read_bytes_total", () => statistics.totals.readBytes);
  metrics.collect(
    "weir_cluster_short_circuit_bytes_total",
    () => statistics.totals.shortCircuitBytes,
  );
  metrics.collect("weir_cluster_cache_miss_bytes_total", () => statistics.totals.missBytes);
  metrics.collect("weir_cluster_written_bytes_total", () => statistics.totals.writeBytes);
  metrics.collect("weir_cluster_ufs_read_bytes_total", () => statistics.totals.ufsReadBytes);
  metrics.collect("weir_cluster_ufs_written_bytes_total", () => statistics.totals.ufsWriteBytes);
  metrics.collect("weir_cluster_metadata_operations_total", () => statistics.totals.metadataOps);
  const { mounts, activity } = statistics;
  metrics.collect("weir_cluster_mount_read_bytes_total", () => mounts.metric("readBytes"));
  metrics.collect("weir_cluster_mount_read_requests_total", () => mounts.metric("readRequests"));
  metrics.collect("weir_cluster_mount_fetched_bytes_total", () => mounts.metric("fetchedBytes"));
  metrics.collect("weir_cluster_mount_fetch_requests_total", () => mounts.metric("fetchRequests"));
  metrics.collect("weir_cluster_mount_ufs_requests_total", () => mounts.requestMetric());
  metrics.collect("weir_cluster_mount_written_bytes_total", () =>
    activity.metric("mount", "writtenBytes"),
  );
  metrics.collect("weir_cluster_mount_miss_bytes_total", () =>
    activity.metric("mount", "missBytes"),
  );
  const ofShares = (measure: Measure) => () => activity.metric("share", measure);
  metrics.collect("weir_cluster_share_read_bytes_total", ofShares("readBytes"));
  metrics.collect("weir_cluster_share_written_bytes_total", ofShares("writtenBytes"));
  metrics.collect("weir_cluster_share_miss_bytes_total", ofShares("missBytes"));
  metrics.collect("weir_cluster_share_fetch_requests_total", ofShares("fetchRequests"));
  metrics.collect("weir_cluster_mount_passthrough_bytes_total", () =>
    mounts.metric("passthroughBytes"),
  );
}

/** A master is ready if it can serve a linearizable read, as in etcd. */
async function whyNotReady(parts: MasterParts): Promise<string | undefined> {
  const { stage, leaderName } = parts.raft.status;
  if (stage === "joining") return "waiting to be added to the cluster";
  if (stage === "empty") return `uninitialized. ${uninitializedHint}`;
  if (leaderName === undefined) {
    return clusterOf(parts.metastore) === undefined
      ? "waiting for the other masters to form the cluster"
      : "no leader: a majority of the masters does not respond";
  }
  return readBarrier(parts, "linearizable", {
    signal: timeoutSignal(readinessTimeoutMs, parts.clock),
  }).then(
    () => undefined,
    () => "cannot confirm with a majority that this master is up to date",
  );
}

/** Adds the metrics that only the leader exports, so that each has one series per cluster. */
function collectCluster(metrics: Metrics, parts: MasterParts): void {
  const { raft, metastore } = parts;
  const collect: Metrics["collect"] = (name, read) =>
    metrics.collect(name, () => (parts.leading() === undefined ? undefined : read()));
  collect("weir_cluster_problems", async () => {
    const found = (await leaderProblems(parts, parts.leading()!)).map(({ kind }) => kind);
    return countEach(leaderKinds, found);
  });
  collect("weir_cluster_workers", () => {
    const states = workersOf(metastore).map(({ state, isSuspect }) =>
      state === "live" && isSuspect === true ? "suspect" : state,
    );
    return countEach(["live", "suspect", "lost"], states);
  });
  collect("weir_cluster_version", () => parts.machine.clusterVersion);
  collect("weir_cluster_inodes", () => inodeCount(metastore));
  collect("weir_cluster_directory_leases", () => leaseSummaryOf(metastore).count);
  collect("weir_cluster_lease_waiting_requests", () => parts.leading()!.leases.waitingCount);
  collect("weir_cluster_lease_recalls_total", () => parts.leading()!.leases.counts.recalled);
  collect("weir_cluster_lease_revocations_total", () => parts.leading()!.leases.counts.revoked);
  collect("weir_cluster_notifications_total", () => parts.leading()!.hints.events);
  collect("weir_cluster_notification_checks_total", () => parts.leading()!.hints.checks);
  collect("weir_cluster_notification_expiries_total", () => parts.leading()!.hints.expiries);
  collect("weir_cluster_notifications_pending", () => parts.leading()!.hints.pendingCount);
  collect("weir_cluster_writeback_operations", () =>
    mountsOf(metastore).reduce((sum, { pendingOps }) => sum + pendingOps, 0),
  );
  collect("weir_cluster_writeback_oldest_age_seconds", async () => {
    const queue = parts.leading()?.writeback;
    return ((await oldestChangeMs(metastore, parts.clock.wallMs(), queue)) ?? 0) / 1000;
  });
  collect("weir_raft_member_up", () =>
    Object.fromEntries(raft.members().map(({ name, isActive = false }) => [name, isActive])),
  );
  collect("weir_raft_member_lag_entries", () =>
    Object.fromEntries(
      raft.members().map(({ name, matchIndex = 0 }) => [name, raft.status.lastIndex - matchIndex]),
    ),
  );
}

function countEach(keys: readonly string[], found: readonly string[]): Reading {
  return Object.fromEntries(keys.map((key) => [key, found.filter((each) => each === key).length]));
}
