/**
 * Reconciles Datasets.
 *
 * 1. Nothing is created for a Dataset that the cluster's policy refuses.
 * 2. The volume is created first and deleted last, so sweep.ts finds everything that is left over.
 * 3. The token and the claim exist only while the mount does, so pods never use a bare path.
 * 4. Unmounting is never forced. The masters refuse it while anything is unpersisted.
 * 5. The token is renewed while the policy allows the mount, even if the UFS or its Secret fails.
 */
import { kubernetesError } from "../../client.ts";
import { type Admin, withAdmin } from "../admin.ts";
import { pollMs, runController } from "../controller.ts";
import type { OperatorContext } from "../resource.ts";
import { ensureDatasetShare, ensureNamespaceShare } from "./cache-share.ts";
import { labelNodes, measureCache } from "./cache.ts";
import { identityOf, pathOf } from "./identity.ts";
import { listDatasets, readPolicy } from "./lookup.ts";
import { ensureMount, findMount, readOptions, reportWriteback, requireHealthy } from "./mount.ts";
import {
  type Access,
  accessOf,
  cacheShareOf,
  type DatasetPolicy,
  refusalOf,
  requireAllowed,
  skipsRights,
} from "./policy.ts";
import { ensurePin, ensurePreload } from "./preload.ts";
import { isActive, isInstalled, release } from "./release.ts";
import { type DatasetPass, datasetPlural, refreshMs, type Settings, warn } from "./resource.ts";
import { runSweep } from "./sweep.ts";
import { ensureToken, ensureUser, revokeTokens } from "./token.ts";
import {
  ensureClaim,
  ensureVolume,
  findVolume,
  recordOf,
  removeClaim,
  updateVolume,
} from "./volume.ts";
import { runWebhook } from "./webhook.ts";
import { observeWorkers } from "./workers.ts";

/** Runs the controller, and the webhook if the chart enables locality, until the operator stops. */
export async function runDatasets(context: OperatorContext): Promise<void> {
  const { LOCALITY_WEBHOOK: webhook, LOCALITY_CERTS_DIR: certsDir } = process.env;
  const settings = { hasLocality: webhook !== undefined };
  await Promise.all([
    runController(context, {
      plural: datasetPlural,
      list: () => listDatasets(context),
      reconcile: (pass: DatasetPass) => reconcile(pass, settings),
      finalize: (pass: DatasetPass) => finalize(pass, settings),
    }),
    runSweep(context, settings),
    webhook === undefined ? Promise.resolve() : runWebhook(context, webhook, certsDir),
  ]);
}

/** Returns a rejection handler that reports the error as a false condition. */
function reportAs(pass: DatasetPass, type: string) {
  const operation = `Cannot reconcile "${pass.resource.metadata.name}"`;
  return (thrown: unknown) => warn(pass, type, kubernetesError(thrown, operation));
}

async function reconcile(pass: DatasetPass, settings: Settings): Promise<number> {
  const { context, resource } = pass;
  const dataset = identityOf(resource);
  const policy = await readPolicy(context, dataset.cluster);
  // A namespace that is not listed must not even cost the cluster a connection.
  requireAllowed(policy, dataset, {});
  return await withAdmin(context, dataset.cluster, async (admin) => {
    const { client } = admin;
    await reportWriteback(pass, client);
    const volume = await applySpec(pass, admin, policy);
    const isBound = await ensureClaim(context, dataset, volume);
    const workers = await observeWorkers(context, client, dataset.cluster);
    await ensurePreload(pass, client, workers).catch(reportAs(pass, "Preloaded"));
    const levels = await measureCache(pass, client, workers);
    if (levels !== undefined && settings.hasLocality) await labelNodes(context, dataset, levels);
    const claim = `the PersistentVolumeClaim "${dataset.name}"`;
    if (isBound) pass.condition("Ready", true, "Bound", `Pods can use ${claim}`);
    else pass.condition("Ready", false, "Binding", `Waiting for Kubernetes to bind ${claim}`);
    return isBound ? refreshMs : pollMs;
  });
}

/** Applies the spec and the Secret to the mount, and renews the token. Returns the volume. */
async function applySpec(pass: DatasetPass, admin: Admin, policy: DatasetPolicy) {
  const { context, resource } = pass;
  const { client } = admin;
  const dataset = identityOf(resource);
  try {
    const chosen = await readOptions(pass);
    const access = accessOf(resource.spec, chosen.options);
    requireAllowed(policy, dataset, access);
    const volume = await ensureVolume(context, dataset);
    await ensureUser(client, dataset);
    const mount = await ensureMount(pass, client, chosen);
    await updateVolume(pass, volume, access);
    await ensureNamespaceShare(client, policy, dataset);
    await ensureDatasetShare(client, policy, dataset, cacheShareOf(resource.spec));
    await ensurePin(client, mount.path, resource.spec.pin);
    requireHealthy(mount);
    return volume;
  } finally {
    const applied = recordOf(await findVolume(context, dataset))?.access;
    // The record lags if the operator stopped after it had changed the mount, or if a backup was
    // restored. The sweep would then miss the removal of the mount's role from the policy.
    const mount = await findMount(client, dataset);
    const allows = (access: Access) => refusalOf(policy, dataset, access) === undefined;
    const hasOtherRole = mount !== undefined && mount.options["roleArn"] !== applied?.role?.arn;
    // Nor does the record tell if an administrator has made the mount a data set.
    const isExposed = mount && skipsRights(mount) && !allows({ ...applied, skipsRights: true });
    if (hasOtherRole || isExposed === true) await revokeTokens(client, dataset);
    else if (applied !== undefined && allows(applied)) await ensureToken(context, admin, dataset);
  }
}

async function finalize(pass: DatasetPass, settings: Settings): Promise<boolean> {
  const { context } = pass;
  const dataset = identityOf(pass.resource);
  // Do not delay the deletion of a namespace. The sweep waits for the pods and for write-back.
  if (!(await isActive(context, dataset.namespace))) return true;
  if ((await findVolume(context, dataset)) === undefined)
    return await removeClaim(context, dataset);
  const isUnused = await removeClaim(context, dataset);
  const hasCluster = await isInstalled(context, dataset.cluster);
  if (hasCluster) await withAdmin(context, dataset.cluster, (admin) => keepServing(pass, admin));
  if (!isUnused) {
    const message = `Waiting until no pod uses the claim. Hint: kubectl describe pvc ${dataset.name}`;
    pass.condition("Ready", false, "InUse", message);
    return false;
  }
  await release(context, dataset, settings);
  if (!hasCluster && pass.status.mount !== undefined) {
    const message = `The cluster "${dataset.cluster.name}" is not installed. Its volumes keep ${pathOf(dataset)} and any unpersisted data`;
    await pass.event("Warning", "MountKept", message);
  }
  return true;
}

/**
 * During the deletion, write-back may need new credentials, and pods a new token. But the Secret is
 * often deleted together with the Dataset, so a failure must not block the deletion.
 */
async function keepServing(pass: DatasetPass, admin: Admin): Promise<void> {
  const dataset = identityOf(pass.resource);
  if ((await findMount(admin.client, dataset)) === undefined) return;
  await applySpec(pass, admin, await readPolicy(pass.context, dataset.cluster)).then(
    () => pass.condition("MountUpdated", true, "Updated"),
    reportAs(pass, "MountUpdated"),
  );
  await reportWriteback(pass, admin.client);
}
