/** Mounts a Dataset's UFS in Weir, keeps its options current, and unmounts it without loss. */
import { dirname } from "node:path/posix";
import type { WeirClient } from "../../../client/client.ts";
import { asOfOption } from "../../../lib/as-of.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { WritebackOpId } from "../../../lib/ids.ts";
import { queueOption } from "../../../lib/s3-limits.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { MountInfo } from "../../../rpc/protocol/types/mounts.ts";
import { secretText, undefinedIfNotFound } from "../../client.ts";
import { type Identity, identityOf, isDataSet, pathOf } from "./identity.ts";
import { cancelLoads, runningJobs } from "./preload.ts";
import { type DatasetPass, explainForbidden, warn } from "./resource.ts";

interface ChosenOptions {
  readonly options: Readonly<Record<string, string>>;
  /** The version of the Secret, or "" without one. */
  readonly version: string;
}

/**
 * Only Secrets of this type are used. Otherwise the right to create a Dataset would be enough to
 * have any Secret of the namespace sent to a server of one's choice.
 */
const secretType = "weir.io/ufs-credentials";

/**
 * Mount options that the masters never report. The operator cannot see whether they are set, so an
 * update must explicitly unset those that are no longer wanted.
 */
export const hiddenOptions = [
  ...["accessKey", "secretKey", "sessionToken", "accountKey", "sasToken", "serviceAccountKey"],
  ...["user", "password", "token", "delegation", "externalId", "maxHoleBytes"],
];

/** Returns the Dataset's mount. Other storage at the same path is never changed or unmounted. */
export async function findMount(
  client: WeirClient,
  dataset: Identity,
): Promise<MountInfo | undefined> {
  const mounts = await client.mounts.all();
  return mounts.find(
    ({ path, uri, options }) =>
      path === pathOf(dataset) && uri === dataset.uri && options[asOfOption] === dataset.asOf,
  );
}

/**
 * Creates or updates the mount. Masters test new options first, so bad ones change nothing.
 * @throws WeirError the error of the UFS
 */
export async function ensureMount(
  pass: DatasetPass,
  client: WeirClient,
  { options: chosen, version }: ChosenOptions,
): Promise<MountInfo> {
  const { resource, status } = pass;
  const { shared } = resource.spec;
  const dataset = identityOf(resource);
  const { uri, asOf, readOnly, owner } = dataset;
  let immutable = isDataSet(resource.spec);
  const path = pathOf(dataset);
  // Objects that other programs wrote would otherwise be root's, and pods could not change them.
  const hasDefaultOwner = capabilitiesOf({ uri }).ownership === "metadata";
  const ids = hasDefaultOwner && { uid: String(owner.uid), gid: String(owner.gid) };
  const options: ChosenOptions["options"] = {
    ...chosen,
    ...ids,
    ...(asOf !== undefined && { [asOfOption]: asOf }),
    // The audit log of the role's account shows this name, so a team must not choose it.
    ...("roleArn" in chosen && { roleSessionName: `weir-${dataset.namespace}`.slice(0, 64) }),
  };
  let mount = await findMount(client, dataset);
  if (mount === undefined) {
    await client.mkdir(dirname(path), { parents: true });
    // Create the mount as private, because only a private mount accepts an owner. It keeps that
    // owner if the update below makes it shared.
    await client.mounts.add(path, uri, { readOnly, immutable, options, shared: false, owner });
    await pass.event("Normal", "Mounted", `Mounted ${uri} at ${path}`);
    delete status.preload;
    mount = await client.mounts.get(path);
  }
  const revision = `${resource.metadata.generation}/${version}`;
  const [trouble] = mount.unhealthy ?? [];
  const isCurrent = status.mount?.id === mount.id && status.mount.revision === revision;
  // Also update an unhealthy mount, because its credentials may be outdated, for example after a
  // backup was restored.
  const applied = mount.options;
  // A shared data set admits everybody to all of its files. A conversion from an old format, or an
  // administrator, may have made it an ordinary mount to keep some private. Only an edit undoes that.
  const isUnedited =
    status.mount?.id === mount.id &&
    status.mount.revision.startsWith(`${resource.metadata.generation}/`);
  if (isUnedited && shared && mount.immutable !== true) immutable = false;
  const hasDrifted =
    mount.shared !== shared ||
    (mount.immutable ?? false) !== immutable ||
    ["roleArn", queueOption].some((key) => applied[key] !== options[key]);
  if (!isCurrent || trouble !== undefined || hasDrifted) {
    const unset = [...hiddenOptions, ...Object.keys(mount.options)].filter(
      (key) => !(key in options),
    );
    await client.mounts.update(path, { readOnly, immutable, shared, set: options, unset });
    status.mount = { id: mount.id, revision };
    status.path = path;
    status.owner = `${owner.uid}:${owner.gid}`;
  }
  return mount;
}

/** @throws WeirError `Unavailable` if a worker cannot reach the UFS */
export function requireHealthy({ uri, unhealthy: [trouble] = [] }: MountInfo): void {
  if (trouble === undefined) return;
  const message = `Cannot reach ${uri} from worker ${trouble.worker}: ${trouble.reason}`;
  throw new WeirError("Unavailable", message);
}

/**
 * Returns the mount options from the spec, and from the Secret in the Dataset's own namespace.
 * @throws WeirError `NotFound` without the Secret
 */
export async function readOptions({ context, resource }: DatasetPass): Promise<ChosenOptions> {
  const { uri, secretName: name } = resource.spec;
  const { flag } = capabilitiesOf({ uri }).identityOptions;
  const options = { ...(flag === "confined" && { confined: "true" }), ...resource.spec.options };
  if (name === undefined) return { options, version: "" };
  const secret = await context.kubernetes.core
    .readNamespacedSecret({ namespace: resource.metadata.namespace, name })
    .catch(undefinedIfNotFound)
    .catch(explainForbidden("Cannot read the Secret"));
  if (secret?.type !== secretType) {
    throw new WeirError(
      "NotFound",
      `Cannot find a Secret "${name}" of type ${secretType}. Hint: kubectl create secret generic ${name} --type ${secretType} --from-env-file FILE`,
    );
  }
  // `kubectl create secret` keeps a file's final newline, and the spaces and quotes of a .env file.
  const entries = Object.entries(secretText(secret)).map(([key, text]) => {
    const value = text.trim();
    if (!/^(["']).*\1$/s.test(value)) return [key, value] as const;
    const reason = "kubectl has kept the quotes around the value. Hint: remove them";
    throw new WeirError(
      "InvalidArgument",
      `Cannot use "${key}" of the Secret "${name}": ${reason}`,
    );
  });
  const version = secret.metadata!.resourceVersion!;
  return { options: { ...options, ...Object.fromEntries(entries) }, version };
}

/**
 * Sets the condition `WritebackHealthy`. Checks only the oldest write-back operations, because
 * stuck ones end up at the front of the queue.
 */
export async function reportWriteback(pass: DatasetPass, client: WeirClient): Promise<void> {
  const mount = await findMount(client, identityOf(pass.resource));
  if (mount === undefined || mount.readOnly) return;
  const after = { mountId: mount.id, op: 0 as WritebackOpId };
  const { writeback } = await client.writeback.page({ after, onlyFailed: false, limit: 100 });
  const message = writeback.find(
    ({ mountId, error }) => mountId === mount.id && error !== undefined,
  )?.error;
  if (message === undefined) pass.condition("WritebackHealthy", true, "NoErrors");
  else await warn(pass, "WritebackHealthy", { code: "WritebackFailing", message });
}

/**
 * Unmounts the UFS, which keeps its files. Starts write-back of files that are only in the cache.
 * @throws WeirError `Busy` until everything is persisted
 */
export async function removeMount(client: WeirClient, dataset: Identity): Promise<void> {
  const mount = await findMount(client, dataset);
  if (mount === undefined) return;
  const { path, pendingOps = 0 } = mount;
  await cancelLoads(client, path);
  const { usage } = await client.policies.usage(path);
  const isIdle = pendingOps === 0 && (await runningJobs(client, path, "persist")).length === 0;
  if (isIdle && usage.unpersistedInodes > 0) {
    const job = { what: "persist", pattern: undefined, bytesPerSecond: undefined } as const;
    await client.treeOps.startDataJob(path, job);
  }
  await client.mounts.remove(path);
}
