/** Removes everything that was created for a Dataset. Does not need the Dataset itself. */
import { undefinedIfNotFound } from "../../client.ts";
import { type ClusterName, withAdmin } from "../admin.ts";
import type { OperatorContext } from "../resource.ts";
import { labelNodes } from "./cache.ts";
import type { Identity } from "./identity.ts";
import { removeMount } from "./mount.ts";
import type { Settings } from "./resource.ts";
import { removeSecret, removeUser } from "./token.ts";
import { namesOf } from "./volume.ts";

/** Returns false once a namespace is being deleted, which also ends the operator's rights there. */
export async function isActive({ kubernetes }: OperatorContext, name: string): Promise<boolean> {
  const namespace = await kubernetes.core.readNamespace({ name }).catch(undefinedIfNotFound);
  return namespace?.status?.phase === "Active";
}

export async function isInstalled(
  context: OperatorContext,
  { namespace, name }: ClusterName,
): Promise<boolean> {
  if (!(await isActive(context, namespace))) return false;
  const masters = await context.kubernetes.apps
    .readNamespacedStatefulSet({ namespace, name: `${name}-master` })
    .catch(undefinedIfNotFound);
  return masters !== undefined;
}

/** Call this once the claim is gone. @throws WeirError `Busy` until everything is persisted */
export async function release(
  context: OperatorContext,
  dataset: Identity,
  { hasLocality }: Settings,
): Promise<void> {
  if (await isInstalled(context, dataset.cluster)) {
    await withAdmin(context, dataset.cluster, async ({ client }) => {
      await removeMount(client, dataset);
      await removeUser(client, dataset);
    });
  }
  if (await isActive(context, dataset.cluster.namespace)) await removeSecret(context, dataset);
  if (hasLocality) await labelNodes(context, dataset, new Map());
  const { volume } = namesOf(dataset);
  await context.kubernetes.core.deletePersistentVolume(volume).catch(undefinedIfNotFound);
}
