/** Reads the state on which the operator's decisions depend, from Kubernetes and from Weir. */
import type { V1Deployment, V1Pod, V1StatefulSet } from "@kubernetes/client-node";
import pMap from "p-map";
import type { WeirClient } from "../../../client/client.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { Kubernetes } from "../../client.ts";
import type { ClusterName } from "../admin.ts";
import { ownerLabel } from "./objects.ts";
import type { PodState, WeirState, WorkerState, Workload } from "./plan.ts";

const componentLabel = "app.kubernetes.io/component";

/** Returns the label selector of all of a cluster's objects, or of one component's. */
export function selectorOf({ name }: ClusterName, component?: string): string {
  const all = `app.kubernetes.io/name=weir,app.kubernetes.io/instance=${name}`;
  return component === undefined ? all : `${all},${componentLabel}=${component}`;
}

/** Returns the cluster's StatefulSets and Deployments, with their pods. */
export async function observeWorkloads(
  { core, apps }: Kubernetes,
  cluster: ClusterName,
): Promise<Workload[]> {
  const { name, namespace } = cluster;
  const owned = { namespace, labelSelector: `${ownerLabel}=${name}` };
  const sets = await apps.listNamespacedStatefulSet(owned);
  const deployments = await apps.listNamespacedDeployment(owned);
  const pods = await core.listNamespacedPod({ namespace, labelSelector: selectorOf(cluster) });
  const workloadOf = (
    { metadata, spec, status }: V1StatefulSet | V1Deployment,
    revision?: string,
  ): Workload => {
    const component = metadata?.labels?.[componentLabel] ?? "";
    return {
      component,
      replicas: spec?.replicas ?? 0,
      availableCount: status?.availableReplicas ?? 0,
      isObserved: status?.observedGeneration === metadata?.generation,
      pods: pods.items
        .filter((pod) => pod.metadata?.labels?.[componentLabel] === component)
        // A Deployment leaves its evicted pods behind.
        .filter((pod) => pod.status?.phase !== "Failed" && pod.status?.phase !== "Succeeded")
        .map((pod) => podStateOf(pod, revision)),
    };
  };
  return [
    ...sets.items.map((set) => workloadOf(set, set.status?.updateRevision)),
    ...deployments.items.map((deployment) => workloadOf(deployment)),
  ];
}

/** Returns why the pod that creates the Secrets is not running. All other pods wait for them. */
export async function credentialsProblem(
  { core }: Kubernetes,
  cluster: ClusterName,
): Promise<string | undefined> {
  const { items } = await core.listNamespacedPod({
    namespace: cluster.namespace,
    labelSelector: selectorOf(cluster, "credentials"),
    fieldSelector: "status.phase!=Succeeded",
  });
  const pod = items.map((each) => podStateOf(each)).find(({ problem }) => problem !== undefined);
  return pod && `Pod ${pod.name} has not created the Secrets: ${pod.problem!}`;
}

/**
 * Returns the line of a failed container's log that says why it failed. The error is plain text, but
 * a worker then logs its shutdown in JSON.
 */
export function lastWordsOf(log: string | undefined): string | undefined {
  const lines = log?.trim().split("\n");
  return lines?.findLast((line) => !line.endsWith("}")) ?? lines?.at(-1);
}

function podStateOf({ metadata = {}, status = {} }: V1Pod, revision?: string): PodState {
  const condition = (type: string) => status.conditions?.find((each) => each.type === type);
  const containers = status.containerStatuses ?? [];
  const stopped = containers.find(({ state }) => state?.running === undefined);
  const hasRestarted = containers.some((each) => each.restartCount > 0);
  const isTerminating = metadata.deletionTimestamp !== undefined;
  const ready = condition("Ready");
  const since = ready?.lastTransitionTime ?? metadata.creationTimestamp!;
  const culprit = status.initContainerStatuses?.find((each) => !each.ready) ?? stopped;
  const lastWords = lastWordsOf(culprit?.lastState?.terminated?.message);
  return {
    name: metadata.name!,
    uid: metadata.uid!,
    isCurrent: metadata.labels?.["controller-revision-hash"] === revision,
    isTerminating,
    hasStarted: status.phase !== "Pending" || hasRestarted,
    hasRestarted,
    isRunning: containers.length > 0 && stopped === undefined,
    unreadyMs:
      ready?.status === "True" && !isTerminating ? undefined : Date.now() - since.getTime(),
    problem: condition("PodScheduled")?.message ?? lastWords ?? culprit?.state?.waiting?.reason,
  };
}

/**
 * Asks the leader for the masters, the versions, and the workers that are the cluster's pods.
 * Counting a worker's unpersisted data is a scan, so it is done only for those that `counts` selects.
 */
export async function observeWeir(
  client: WeirClient,
  cluster: ClusterName,
  counts: (worker: WorkerState) => boolean,
): Promise<WeirState> {
  const limits = { deadlineMs: 5000, idempotent: true };
  const { clusterId, members } = await client.masters.call(masterApi.clusterMembers, {}, limits);
  const upgrade = await client.masters.call(masterApi.upgradeStatus, {}, limits);
  const ownHost = new RegExp(`^${cluster.name}-worker-(\\d+)(?=[.:])`);
  const own = (await client.replicas.workers()).flatMap(
    ({ id, address, state, draining, isSuspect }) => {
      const [pod, ordinal] = ownHost.exec(address) ?? [];
      if (pod === undefined) return [];
      return {
        id,
        pod,
        ordinal: Number(ordinal),
        isLive: state === "live" && !isSuspect,
        isDraining: !!draining,
      };
    },
  );
  // Count unpersisted data only after reading the list. A worker that was listed as draining
  // already accepted no new writes, so its count cannot rise afterwards.
  const withCount = async (worker: WorkerState) =>
    counts(worker)
      ? { ...worker, unpersisted: await client.replicas.unpersistedOn(worker.id) }
      : worker;
  return { clusterId, members, upgrade, workers: await pMap(own, withCount, { concurrency: 4 }) };
}
