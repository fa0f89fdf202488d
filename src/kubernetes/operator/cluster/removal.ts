/** Shuts down a deleted WeirCluster in an order that keeps its data. */
import { listDatasets } from "../dataset/lookup.ts";
import { asAdmin } from "./actions.ts";
import { listOwned, removeObject } from "./objects.ts";
import { observeWeir, selectorOf } from "./observe.ts";
import type { Activity, ClusterPass } from "./status.ts";

const keepAnnotation = "weir.io/keep-unpersisted";

/** Takes the next step, and returns true once only volumes and Secrets are left. */
export async function removeCluster(pass: ClusterPass): Promise<boolean> {
  const { kubernetes } = pass.context;
  const cluster = pass.resource.metadata;
  const owned = await listOwned(kubernetes, cluster);
  if (owned.length === 0) return true;
  const workers = owned.find(
    ({ kind, metadata }) => kind === "StatefulSet" && metadata.name === `${cluster.name}-worker`,
  );
  if (workers !== undefined) {
    const obstacle = (await datasetsInUse(pass)) ?? (await unpersistedData(pass));
    if (obstacle !== undefined) {
      const { reason, message } = obstacle;
      const isNew = pass.condition("Ready", false, reason, message);
      if (isNew) await pass.event("Warning", reason, message);
      return false;
    }
    await removeObject(kubernetes, workers);
  }
  // Remove the masters only after the workers, which need them to finish write-back.
  pass.condition("Ready", false, "Deleting", "Waiting for the workers to stop");
  const { items } = await kubernetes.core.listNamespacedPod({
    namespace: cluster.namespace,
    labelSelector: selectorOf(cluster, "worker"),
  });
  if (items.length > 0) return false;
  for (const object of owned.reverse()) await removeObject(kubernetes, object);
  return true;
}

async function datasetsInUse({ context, resource }: ClusterPass): Promise<Activity | undefined> {
  const { name, namespace } = resource.metadata;
  const scope = { ...context, namespaces: [namespace] };
  // Only mounted Datasets count, or any namespace could block the deletion by naming the cluster.
  const names = (await listDatasets(scope))
    .filter(({ spec, status }) => spec.cluster === name && status?.mount !== undefined)
    .map(({ metadata }) => `${metadata.namespace}/${metadata.name}`);
  if (names.length === 0) return undefined;
  return { reason: "InUse", message: `Delete these Datasets first: ${names.join(", ")}` };
}

async function unpersistedData(pass: ClusterPass): Promise<Activity | undefined> {
  const cluster = pass.resource.metadata;
  if (cluster.annotations?.[keepAnnotation] === "true") return undefined;
  const reason = "UnpersistedData";
  const hint = `To leave it on the workers' volumes, set the annotation ${keepAnnotation}=true`;
  try {
    const { workers } = await asAdmin(pass, ({ client }) =>
      observeWeir(client, cluster, () => true),
    );
    if (workers.every(({ unpersisted }) => unpersisted!.blockFiles === 0)) return undefined;
    return { reason, message: `Some data is not in the UFS; run "weir fs persist /". ${hint}` };
  } catch (thrown) {
    if (pass.status.clusterId === undefined) return undefined;
    const { message } = thrown as Error;
    return { reason, message: `There may be unpersisted data. ${hint}. ${message}` };
  }
}
