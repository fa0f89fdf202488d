/**
 * A Dataset's PersistentVolume and its claim. The volume also records the Dataset's identity and
 * access, out of reach of the Dataset's author.
 *
 * The objects carry a label instead of an owner reference. With one, a foreground deletion would
 * remove them while pods still write. Objects without the label are never changed.
 */
import { isDeepStrictEqual } from "node:util";
import type { KubernetesObject, V1PersistentVolume } from "@kubernetes/client-node";
import { WeirError } from "../../../lib/errors.ts";
import { mergePatch, undefinedIfNotFound } from "../../client.ts";
import type { OperatorContext } from "../resource.ts";
import { type Identity, identityOf, pathOf, volumeNameOf } from "./identity.ts";
import type { Access } from "./policy.ts";
import { type DatasetPass, explainForbidden } from "./resource.ts";

export const datasetLabel = "weir.io/dataset";
const recordAnnotation = "weir.io/dataset-record";
/** Kubernetes requires a size, which nothing enforces. It counts against storage quotas. */
const capacity = { storage: "1Gi" };

export interface DatasetRecord {
  readonly dataset: Identity;
  /** The access that was last applied to the mount. Absent until there is a mount. */
  readonly access?: Access;
}

export function namesOf(dataset: Identity) {
  const { namespace, name, cluster } = dataset;
  return {
    claim: { namespace, name },
    secret: { namespace: cluster.namespace, name: volumeNameOf(dataset) },
    volume: { name: volumeNameOf(dataset) },
    labels: { [datasetLabel]: name },
  };
}

export function isOwned(dataset: Identity, object: KubernetesObject | undefined): boolean {
  return object?.metadata?.labels?.[datasetLabel] === dataset.name;
}

export function requireOwned(dataset: Identity, object: KubernetesObject | undefined): void {
  if (object === undefined || isOwned(dataset, object)) return;
  throw nameTaken(`${object.kind} "${object.metadata?.name}"`);
}

export function nameTaken(what: string): WeirError {
  return new WeirError(
    "AlreadyExists",
    `Cannot create the ${what}: it exists and is not this Dataset's. Hint: give the Dataset another name`,
  );
}

/** Returns undefined unless `ensureVolume` made the volume. A copy under another name is not one. */
export function recordOf({ metadata }: V1PersistentVolume = {}): DatasetRecord | undefined {
  const text = metadata?.annotations?.[recordAnnotation];
  if (text === undefined) return undefined;
  const record = JSON.parse(text) as DatasetRecord;
  return volumeNameOf(record.dataset) === metadata!.name ? record : undefined;
}

/** Returns the Dataset's volume, but not one that a different Dataset of its name has left. */
export async function findVolume({ kubernetes: { core } }: OperatorContext, dataset: Identity) {
  const found = await core.readPersistentVolume(namesOf(dataset).volume).catch(undefinedIfNotFound);
  return isDeepStrictEqual(recordOf(found)?.dataset, dataset) ? found : undefined;
}

function commonSpecOf({ readOnly }: Identity) {
  return { accessModes: [readOnly ? "ReadOnlyMany" : "ReadWriteMany"], storageClassName: "" };
}

/** Creates a volume that only the Dataset's claim can bind. @throws WeirError `AlreadyExists`, `Busy` */
export async function ensureVolume(
  { kubernetes: { core }, driver }: OperatorContext,
  dataset: Identity,
): Promise<V1PersistentVolume> {
  const names = namesOf(dataset);
  const volume = await core.readPersistentVolume(names.volume).catch(undefinedIfNotFound);
  if (volume !== undefined) {
    const record = recordOf(volume);
    if (record === undefined) throw nameTaken(`PersistentVolume "${names.volume.name}"`);
    if (isDeepStrictEqual(record.dataset, dataset)) return volume;
    const message = `Cannot create the volume until an earlier Dataset "${dataset.name}" has no pods and is written back`;
    throw new WeirError("Busy", message);
  }
  const annotations = { [recordAnnotation]: JSON.stringify({ dataset }) };
  const body: V1PersistentVolume = {
    metadata: { ...names.volume, labels: names.labels, annotations },
    spec: {
      ...commonSpecOf(dataset),
      capacity,
      claimRef: names.claim,
      persistentVolumeReclaimPolicy: "Retain",
      csi: {
        driver,
        readOnly: dataset.readOnly,
        volumeHandle: names.volume.name,
        volumeAttributes: { path: pathOf(dataset) },
        nodePublishSecretRef: names.secret,
      },
    },
  };
  return await core.createPersistentVolume({ body });
}

/** Stores the access that the mount now has, and the Dataset's `mountOptions`, if they changed. */
export async function updateVolume(
  { context, resource }: DatasetPass,
  { metadata, spec }: V1PersistentVolume,
  access: Access,
): Promise<void> {
  const record = JSON.stringify({ dataset: identityOf(resource), access });
  const { mountOptions = [] } = resource.spec;
  const old = [metadata!.annotations![recordAnnotation], spec!.mountOptions ?? []];
  if (isDeepStrictEqual(old, [record, mountOptions])) return;
  const annotations = { [recordAnnotation]: record };
  const body = { metadata: { annotations }, spec: { mountOptions } };
  await context.kubernetes.core.patchPersistentVolume({ name: metadata!.name!, body }, mergePatch);
}

export function readClaim({ kubernetes: { core } }: OperatorContext, dataset: Identity) {
  const { claim } = namesOf(dataset);
  return core.readNamespacedPersistentVolumeClaim(claim).catch(undefinedIfNotFound);
}

/** Creates the claim. Returns whether it is bound. */
export async function ensureClaim(
  context: OperatorContext,
  dataset: Identity,
  volume: V1PersistentVolume,
): Promise<boolean> {
  const { core } = context.kubernetes;
  const names = namesOf(dataset);
  const claim = await readClaim(context, dataset);
  requireOwned(dataset, claim);
  if (claim?.metadata?.deletionTimestamp !== undefined) {
    throw new WeirError("Busy", "Cannot replace the deleted claim until no pod uses it");
  }
  const boundUid = volume.spec?.claimRef?.uid;
  if (boundUid !== undefined && boundUid !== claim?.metadata?.uid) {
    // Someone deleted the claim. The volume stays reserved for its name.
    const body = { spec: { claimRef: { uid: null, resourceVersion: null } } };
    await core.patchPersistentVolume({ ...names.volume, body }, mergePatch);
  }
  if (claim !== undefined) return claim.status?.phase === "Bound";
  const resources = { requests: capacity };
  const body = {
    metadata: { ...names.claim, labels: names.labels },
    spec: { ...commonSpecOf(dataset), volumeName: names.volume.name, resources },
  };
  await core
    .createNamespacedPersistentVolumeClaim({ namespace: dataset.namespace, body })
    .catch(explainForbidden("Cannot create the claim"));
  return false;
}

/** Returns true once the claim is gone. Kubernetes keeps a deleted claim while a pod uses it. */
export async function removeClaim(context: OperatorContext, dataset: Identity): Promise<boolean> {
  const claim = await readClaim(context, dataset);
  if (!isOwned(dataset, claim)) return true;
  if (claim?.metadata?.deletionTimestamp === undefined) {
    await context.kubernetes.core
      .deleteNamespacedPersistentVolumeClaim(namesOf(dataset).claim)
      .catch(undefinedIfNotFound)
      .catch(explainForbidden("Cannot delete the claim"));
  }
  return false;
}
