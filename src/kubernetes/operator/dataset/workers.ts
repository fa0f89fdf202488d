/** Matches a cluster's workers with their pods, to locate cached data and to notice its loss. */
import { createHash } from "node:crypto";
import type { V1Pod } from "@kubernetes/client-node";
import { shortNameOf } from "../../../client/admin/workers.ts";
import type { WeirClient } from "../../../client/client.ts";
import type { WorkerInfo } from "../../../rpc/protocol/types/workers.ts";
import type { ClusterName } from "../admin.ts";
import { selectorOf } from "../cluster/observe.ts";
import type { OperatorContext } from "../resource.ts";

export interface Worker extends WorkerInfo {
  readonly pod: V1Pod | undefined;
}

export async function observeWorkers(
  { kubernetes: { core } }: OperatorContext,
  client: WeirClient,
  cluster: ClusterName,
): Promise<Worker[]> {
  const labelSelector = selectorOf(cluster, "worker");
  const { items } = await core.listNamespacedPod({ namespace: cluster.namespace, labelSelector });
  const pods = new Map(items.map((pod) => [pod.metadata?.name, pod]));
  const workers = await client.replicas.workers();
  return workers.map((worker) => ({ ...worker, pod: pods.get(shortNameOf(worker)) }));
}

/**
 * Returns a value that changes when a worker joins, leaves or restarts. Ids would not be enough: a
 * new pod keeps its id, but not its memory tier. A pod counts once it is ready, because only then
 * have the masters learned which blocks it has.
 */
export function fingerprintOf(workers: readonly Worker[]): string {
  const lines = workers.filter(isServing).map(({ uuid, pod }) => {
    const restarts = pod?.status?.containerStatuses?.map(({ restartCount }) => restartCount);
    return JSON.stringify([uuid, pod?.metadata?.uid, restarts]);
  });
  return createHash("sha256").update(lines.sort().join()).digest("hex").slice(0, 16);
}

/** Returns false while a worker may be about to return with its cache, or if none serves. */
export function areSettled(workers: readonly Worker[]): boolean {
  const serving = new Set(workers.filter(isServing).map(({ address }) => address));
  const expected = workers.filter(({ state, mayReturn }) => state === "live" || mayReturn === true);
  return serving.size > 0 && expected.every(({ address }) => serving.has(address));
}

function isServing({ state, pod }: Worker): boolean {
  const ready = pod?.status?.conditions?.find(({ type }) => type === "Ready");
  return state === "live" && (pod === undefined || ready?.status === "True");
}
