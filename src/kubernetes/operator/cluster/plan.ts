/**
 * The operator's decisions about a WeirCluster, as pure functions of the observed state.
 *
 * 1. A healthy pod is replaced only while every master and worker is available.
 * 2. The leader's pod is replaced last, after it has handed over the leadership.
 * 3. A worker keeps its pod until it is draining and its unpersisted data is on other workers.
 */
import type { Unpersisted } from "../../../client/admin/replicas.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { WorkerId } from "../../../lib/ids.ts";
import type { ClusterMember } from "../../../rpc/protocol/master/cluster.ts";
import type { UpgradeStatus } from "../../../rpc/protocol/upgrade.ts";

export interface PodState {
  readonly name: string;
  readonly uid: string;
  /** Whether the pod has its StatefulSet's latest template. */
  readonly isCurrent: boolean;
  readonly isTerminating: boolean;
  /** Whether a container of the pod has ever run. */
  readonly hasStarted: boolean;
  readonly hasRestarted: boolean;
  readonly isRunning: boolean;
  /** Time since the pod was last ready or was created. Undefined while it is ready. */
  readonly unreadyMs: number | undefined;
  /** Why the pod is not running, if Kubernetes knows. */
  readonly problem?: string | undefined;
}

export interface Workload {
  readonly component: string;
  readonly replicas: number;
  readonly availableCount: number;
  /** False until Kubernetes has processed the latest change. `isCurrent` is stale until then. */
  readonly isObserved: boolean;
  readonly pods: readonly PodState[];
}

export interface WorkerState {
  readonly id: WorkerId;
  readonly pod: string;
  readonly ordinal: number;
  readonly isLive: boolean;
  readonly isDraining: boolean;
  /** Absent if it was not counted. */
  readonly unpersisted?: Unpersisted;
}

export interface WeirState {
  readonly clusterId: string;
  readonly members: readonly Pick<
    ClusterMember,
    "name" | "nodeId" | "role" | "isLeader" | "isActive"
  >[];
  readonly workers: readonly WorkerState[];
  readonly upgrade: UpgradeStatus;
}

export interface ClusterState {
  readonly workloads: readonly Workload[];
  /** Undefined if no leader answered. */
  readonly weir: WeirState | undefined;
  /** Whether a leader has ever answered. Until then, no worker has accepted data. */
  readonly hasFormed: boolean;
}

export type RolloutStep =
  | { readonly kind: "done" }
  | { readonly kind: "wait"; readonly reason: string }
  | { readonly kind: "replace" | "transferLeadership"; readonly pod: PodState };

/** Workers go first, so that an image which the cluster refuses costs no master. */
const rolloutOrder = ["worker", "master"];

/** A pod that has not been ready for this long is not expected to recover by itself. */
export const stuckMs = 120_000;

export function workloadOf({ workloads }: ClusterState, component: string): Workload | undefined {
  return workloads.find((each) => each.component === component);
}

/** Returns the next step towards running only pods of the latest templates. */
export function planRollout(state: ClusterState): RolloutStep {
  const sets = rolloutOrder.flatMap((component) => workloadOf(state, component) ?? []);
  if (sets.length < rolloutOrder.length || sets.some(({ isObserved }) => !isObserved)) {
    return { kind: "wait", reason: "Kubernetes has not processed the StatefulSets yet" };
  }
  const outdated = sets.flatMap(({ pods }) => pods.filter(({ isCurrent }) => !isCurrent));
  if (outdated.length === 0) return { kind: "done" };

  const stuck = sets.flatMap(stuckPods);
  const harmless = stuck.find((pod) => !mayHaveDataInMemory(state, pod));
  if (harmless !== undefined) return { kind: "replace", pod: harmless };
  const reason = stuck[0]
    ? `Pod ${stuck[0].name} has crashed, and its memory tier may have the only replica of ` +
      "unpersisted data. Delete the pod to continue without that tier"
    : unhealthyReason({ ...state, workloads: sets });
  if (reason !== undefined) return { kind: "wait", reason };

  const { members } = state.weir!;
  const leader = members.find(({ isLeader }) => isLeader)?.name;
  const other = outdated.find(({ name }) => name !== leader);
  if (other !== undefined) return { kind: "replace", pod: other };
  return { kind: members.length > 1 ? "transferLeadership" : "replace", pod: outdated[0]! };
}

/**
 * Returns the outdated pods that are down anyway. Replacing them lets a corrected spec repair a
 * failed upgrade. Returns none while an updated pod is not running, since the new template may
 * itself be broken.
 */
function stuckPods({ pods, replicas }: Workload): PodState[] {
  const isBusy = pods.some((pod) => pod.isTerminating || (pod.isCurrent && !pod.isRunning));
  if (isBusy || pods.length < replicas) return [];
  return pods.filter(
    ({ isCurrent, hasStarted, unreadyMs = 0 }) =>
      !isCurrent && (!hasStarted || unreadyMs > stuckMs),
  );
}

/**
 * Returns whether deleting a pod could lose data in a worker's memory tier. The tier survives a
 * container crash, but not the deletion of the pod. A running worker saves the tier when it stops,
 * but one in a crash loop may exit before it gets that far.
 */
function mayHaveDataInMemory(state: ClusterState, pod: PodState): boolean {
  if ((pod.isRunning && !pod.hasRestarted) || !pod.hasStarted) return false;
  if (!workloadOf(state, "worker")?.pods.includes(pod)) return false;
  if (state.weir === undefined) return state.hasFormed;
  return state.weir.workers.some((worker) => worker.pod === pod.name && isNeeded(worker));
}

/** Returns why the cluster does not have its full redundancy, or undefined if it does. */
export function unhealthyReason(state: ClusterState): string | undefined {
  const { workloads, weir } = state;
  const unready = workloads.flatMap(({ pods }) => pods).filter((it) => it.unreadyMs !== undefined);
  const pod = unready.find(({ problem }) => problem !== undefined) ?? unready[0];
  if (pod?.isTerminating) return `Pod ${pod.name} is stopping`;
  if (pod) return `Pod ${pod.name} is not ready${pod.problem ? `: ${pod.problem}` : ""}`;
  for (const { component, replicas, availableCount, pods, isObserved } of workloads) {
    if (isObserved && pods.length === replicas && availableCount === replicas) continue;
    return `${availableCount} of ${replicas} ${component} pods are available`;
  }
  if (weir === undefined) return "The operator cannot reach a leader";
  const serving = new Set([
    ...weir.members.filter((it) => it.role === "voter" && it.isActive).map(({ name }) => name),
    ...weir.workers.filter(({ isLive }) => isLive).map((worker) => worker.pod),
  ]);
  const absent = ["master", "worker"]
    .flatMap((component) => workloadOf(state, component)?.pods ?? [])
    .find(({ name }) => !serving.has(name));
  return absent && `Pod ${absent.name} has not joined the cluster`;
}

/**
 * Checks that shrinking to `wanted` masters stops no Raft member, which could lose the quorum.
 * @throws WeirError `ConfigInvalid`
 */
export function checkMasterCount(state: ClusterState, wanted: number): void {
  if (!state.hasFormed || wanted >= (workloadOf(state, "master")?.replicas ?? 0)) return;
  const refused = (reason: string) =>
    new WeirError("ConfigInvalid", `Cannot lower master.replicas: ${reason}`);
  if (state.weir === undefined) throw refused("the operator cannot reach a leader");
  const member = state.weir.members.find(({ name }) => Number(name.split("-").at(-1)) >= wanted);
  if (member === undefined) return;
  throw refused(`${member.name} is still a member. Hint: weir cluster remove ${member.name}`);
}

export interface Scaling {
  /** The size that the workers' StatefulSet must have now. */
  readonly replicas: number;
  /** The registered workers whose pods are beyond the spec's worker count. */
  readonly leaving: readonly WorkerState[];
  /** The leaving workers that are drained and stopped. */
  readonly gone: readonly WorkerState[];
}

/**
 * Plans scaling to `wanted` workers. A worker that lost its pod too early, for example through
 * `kubectl scale`, gets the pod back until it is drained.
 */
export function planScaling(state: ClusterState, wanted: number): Scaling {
  const { replicas: current = 0, pods = [] } = workloadOf(state, "worker") ?? {};
  if (state.weir === undefined) {
    return { replicas: Math.max(wanted, current), leaving: [], gone: [] };
  }
  const leaving = state.weir.workers.filter(({ ordinal }) => ordinal >= wanted);
  const undrained = leaving.filter((worker) => !worker.isDraining || isNeeded(worker));
  const hasStopped = ({ isLive, pod }: WorkerState) =>
    !isLive && !pods.some(({ name }) => name === pod);
  return {
    replicas: Math.max(wanted, ...undrained.map(({ ordinal }) => ordinal + 1)),
    leaving,
    gone: leaving.filter((worker) => !undrained.includes(worker) && hasStopped(worker)),
  };
}

/**
 * Returns whether a worker's pod must stay because of unpersisted data. A live worker stays until
 * it has handed over all such data. A lost worker cannot do that, so it stays only if it holds the
 * sole replica of some data.
 */
function isNeeded({ isLive, unpersisted }: WorkerState): boolean {
  if (unpersisted === undefined || unpersisted.more) return true;
  return (isLive ? unpersisted.blockFiles : unpersisted.soleReplicas) > 0;
}
