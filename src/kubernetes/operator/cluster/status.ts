/** The status of a WeirCluster, and the events that accompany its changes. */
import type { WorkerId } from "../../../lib/ids.ts";
import { serverReleasesOf, type UpgradeStatus } from "../../../rpc/protocol/upgrade.ts";
import type { Pass } from "../resource.ts";
import { credentialsProblem, selectorOf } from "./observe.ts";
import { type ClusterState, stuckMs, unhealthyReason, workloadOf } from "./plan.ts";
import type { ClusterSpec } from "./render.ts";

export interface ClusterStatus {
  clusterId: string;
  leader: string | undefined;
  /** Ready and total pods, such as "2/3". */
  masters: string;
  workers: string;
  /** The releases that the masters and workers run, such as "0.1.0,0.2.0". */
  release: string;
  /** These three are from `UpgradeStatus`. Like `release`, they stay while no leader answers. */
  clusterVersion: number;
  targetVersion: number;
  upgradeBlockers: readonly string[];
  /** The workers that the operator drains. It never cancels a drain that an admin started. */
  draining: readonly WorkerId[];
  lastBackupTime: string;
}

export type ClusterPass = Pass<ClusterSpec, ClusterStatus>;

/** Unfinished work, as the reason and message of a condition. */
export interface Activity {
  readonly reason: string;
  readonly message: string;
}

/** Records the leader, the pod counts and the condition `Available`. */
export async function reportAvailability(
  pass: ClusterPass,
  state: ClusterState,
  leaderError: string | undefined,
): Promise<void> {
  const readyCount = (component: string) =>
    workloadOf(state, component)?.pods.filter((pod) => pod.unreadyMs === undefined).length ?? 0;
  for (const component of ["master", "worker"] as const) {
    const total = workloadOf(state, component)?.replicas ?? 0;
    pass.status[`${component}s`] = `${readyCount(component)}/${total}`;
  }
  pass.status.leader = state.weir?.members.find(({ isLeader }) => isLeader)?.name;
  const message = leaderError ?? (readyCount("worker") > 0 ? undefined : "No worker pod is ready");
  if (message === undefined) {
    pass.condition("Available", true, "Serving");
  } else if (pass.condition("Available", false, "NotServing", message) && state.hasFormed) {
    await pass.event("Warning", "NotServing", message);
  }
}

export function reportVersions({ status }: ClusterPass, upgrade: UpgradeStatus): void {
  status.release = serverReleasesOf(upgrade).join();
  status.clusterVersion = upgrade.clusterVersion;
  status.targetVersion = upgrade.targetVersion;
  status.upgradeBlockers = upgrade.blockers;
}

/** Records the condition `Ready`, and returns whether it holds. */
export async function reportReadiness(
  pass: ClusterPass,
  state: ClusterState,
  activity: Activity | undefined,
): Promise<boolean> {
  const { context, resource } = pass;
  const cause = state.hasFormed
    ? undefined
    : await credentialsProblem(context.kubernetes, resource.metadata);
  const message = cause ?? activity?.message ?? unhealthyReason(state);
  if (message === undefined) {
    const text = "All pods are up to date and healthy";
    if (pass.condition("Ready", true, "Ready", text)) await pass.event("Normal", "Ready", text);
    return true;
  }
  const isStuck = state.workloads.some(({ pods }) =>
    pods.some(({ isTerminating, unreadyMs = 0 }) => !isTerminating && unreadyMs > stuckMs),
  );
  const reason = isStuck ? "Degraded" : (activity?.reason ?? "Waiting");
  if (pass.condition("Ready", false, reason, message) && isStuck) {
    await pass.event("Warning", reason, message);
  }
  return false;
}

/** Records the result of the latest backup Job as the condition `BackedUp`. */
export async function reportBackups(pass: ClusterPass, isScheduled: boolean): Promise<void> {
  if (!isScheduled) {
    pass.condition("BackedUp", false, "NotScheduled", "Set backup.schedule to take backups");
    return;
  }
  const cluster = pass.resource.metadata;
  const { items } = await pass.context.kubernetes.batch.listNamespacedJob({
    namespace: cluster.namespace,
    labelSelector: selectorOf(cluster, "backup"),
  });
  const results = items
    .flatMap(({ metadata, status }) =>
      (status?.conditions ?? [])
        .filter((each) => each.status === "True" && ["Complete", "Failed"].includes(each.type))
        .map(({ type, message, lastTransitionTime }) => {
          return { job: metadata!.name!, type, message, time: lastTransitionTime ?? new Date(0) };
        }),
    )
    .sort((a, b) => b.time.getTime() - a.time.getTime());
  const [latest] = results;
  const success = results.find(({ type }) => type === "Complete");
  if (success !== undefined) pass.status.lastBackupTime = success.time.toISOString();
  if (latest === undefined) {
    pass.condition("BackedUp", false, "Scheduled", "No backup Job has finished yet");
  } else if (latest === success) {
    pass.condition("BackedUp", true, "Complete", `Job ${latest.job} is complete`);
  } else {
    const message = `${latest.message ?? "The backup failed"}; see kubectl logs job/${latest.job}`;
    if (pass.condition("BackedUp", false, "BackupFailed", message)) {
      await pass.event("Warning", "BackupFailed", message);
    }
  }
}
