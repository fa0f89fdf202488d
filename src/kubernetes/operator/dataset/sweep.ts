/**
 * Revokes the access that a cluster's policy no longer allows, and cleans up after Datasets that
 * vanished. It starts from the PersistentVolumes, because a team can remove a Dataset's finalizer or
 * the operator's rights in its namespace, and so stop the Dataset's own reconciliation.
 */
import { isDeepStrictEqual } from "node:util";
import type { WeirClient } from "../../../client/client.ts";
import { queueOption } from "../../../lib/s3-limits.ts";
import { undefinedIfNotFound } from "../../client.ts";
import { withAdmin } from "../admin.ts";
import { runTasks, type Task } from "../controller.ts";
import { finalizer, isWatched, type OperatorContext, weirApi } from "../resource.ts";
import { ensureNamespaceShare, ensureShare } from "./cache-share.ts";
import { type Identity, identityOf, volumeNameOf } from "./identity.ts";
import { readPolicy } from "./lookup.ts";
import { findMount } from "./mount.ts";
import { refusalOf } from "./policy.ts";
import { cancelLoads, ensurePin } from "./preload.ts";
import { isInstalled, release } from "./release.ts";
import { type Dataset, datasetPlural, refreshMs, type Settings } from "./resource.ts";
import { revokeTokens } from "./token.ts";
import { type DatasetRecord, datasetLabel, findVolume, recordOf, removeClaim } from "./volume.ts";

const schedule = { plural: "persistentvolumes", everyMs: 5000, maxStarts: 64 };

/** Runs until the operator stops. */
export function runSweep(context: OperatorContext, settings: Settings): Promise<void> {
  return runTasks(context, schedule, async () => {
    const { core } = context.kubernetes;
    const { items } = await core.listPersistentVolume({ labelSelector: datasetLabel });
    return items.flatMap((volume): Task[] => {
      const record = recordOf(volume);
      if (record === undefined || !isWatched(context, record.dataset.cluster.namespace)) return [];
      const run = () => sweep(context, record, settings);
      return [{ key: volume.metadata!.uid!, inputs: [], run }];
    });
  });
}

async function sweep(context: OperatorContext, record: DatasetRecord, settings: Settings) {
  const volume = volumeNameOf(record.dataset);
  const log = (err: unknown) => context.logger.warn({ err, volume }, "cannot sweep a volume");
  await enforcePolicy(context, record).catch(log);
  await releaseOrphan(context, record.dataset, settings).catch(log);
  return refreshMs;
}

async function enforcePolicy(context: OperatorContext, { dataset, access = {} }: DatasetRecord) {
  const { cluster } = dataset;
  if (!(await isInstalled(context, cluster))) return;
  const policy = await readPolicy(context, cluster);
  const isRefused = refusalOf(policy, dataset, access) !== undefined;
  if (!isRefused && access.cacheBytes === undefined && access.isPinned !== true) return;
  await withAdmin(context, cluster, async ({ client }) => {
    if (isRefused) await suspend(client, dataset);
    // A team that stops its reconciliation must not keep a maximum that was lowered since.
    else await ensureNamespaceShare(client, policy, dataset);
  });
}

/** Ends all use of a Dataset. The mount stays, so that write-back finishes and nothing is lost. */
export async function suspend(client: WeirClient, dataset: Identity): Promise<void> {
  await revokeTokens(client, dataset);
  const mount = await findMount(client, dataset);
  if (mount === undefined) return;
  await cancelLoads(client, mount.path);
  await ensurePin(client, mount.path, undefined);
  await ensureShare(client, mount.path, undefined);
  if (mount.shared === true) await client.mounts.update(mount.path, { shared: false });
  // Polling would use the mount's credentials or role for ever. This comes last, because the masters
  // test changed options, which fails if the storage no longer accepts them.
  if (queueOption in mount.options)
    await client.mounts.update(mount.path, { unset: [queueOption] });
}

async function releaseOrphan(context: OperatorContext, dataset: Identity, settings: Settings) {
  if (await isReconciled(context, dataset)) return;
  // Read the volume again, because the Dataset may have been finalized since the listing.
  const volume = await findVolume(context, dataset);
  if (volume === undefined || volume.metadata!.deletionTimestamp !== undefined) return;
  if (await removeClaim(context, dataset)) await release(context, dataset, settings);
}

async function isReconciled({ kubernetes }: OperatorContext, dataset: Identity): Promise<boolean> {
  const { namespace, name } = dataset;
  const resource = (await kubernetes.custom
    .getNamespacedCustomObject({ ...weirApi, plural: datasetPlural, namespace, name })
    .catch(undefinedIfNotFound)) as Dataset | undefined;
  if (resource === undefined || !isDeepStrictEqual(identityOf(resource), dataset)) return false;
  const { deletionTimestamp, finalizers = [] } = resource.metadata;
  return deletionTimestamp === undefined || finalizers.includes(finalizer);
}
