/**
 * Creates, updates and removes the Kubernetes objects of a WeirCluster.
 *
 * A label marks them, not an owner reference: with references, a foreground deletion would stop the
 * pods without waiting for the finalizer. Volumes and Secrets are never deleted.
 */
import { parse } from "yaml";
import type { Config } from "../../../lib/config/config.ts";
import { WeirError } from "../../../lib/errors.ts";
import { type Kubernetes, kubernetesError, noPruning, undefinedIfNotFound } from "../../client.ts";
import type { ClusterName } from "../admin.ts";
import { type ClusterSpec, managedKinds, type Manifest } from "./render.ts";

export const ownerLabel = "weir.io/weircluster";
const fieldManager = "weir-operator";

const keyOf = ({ kind, metadata }: Manifest) => `${kind} "${metadata.name}"`;
const isKept = (kind: string) => kind === "PersistentVolumeClaim";

/**
 * Applies `manifests` and removes the cluster's other objects. Changes nothing if the API server
 * rejects an object in a dry run.
 * @throws WeirError `AlreadyExists` if an object has another owner; `ConfigInvalid`
 */
export async function applyObjects(
  kubernetes: Kubernetes,
  cluster: ClusterName,
  spec: ClusterSpec,
  manifests: readonly Manifest[],
): Promise<void> {
  const { objects } = kubernetes;
  const apply = (manifest: Manifest, options: { dryRun: boolean }) => {
    const owned = { [ownerLabel]: cluster.name, "app.kubernetes.io/managed-by": fieldManager };
    const metadata = {
      ...manifest.metadata,
      labels: { ...manifest.metadata.labels, ...owned },
      annotations: { ...manifest.metadata.annotations, ...noPruning },
    };
    return objects
      .apply({ ...manifest, metadata }, fieldManager, options)
      .catch((thrown: unknown) => {
        throw kubernetesError(thrown, `Cannot apply the ${keyOf(manifest)}`);
      });
  };
  const existing = new Map((await listOwned(kubernetes, cluster)).map((it) => [keyOf(it), it]));
  for (const manifest of manifests) {
    const old = existing.get(keyOf(manifest));
    existing.delete(keyOf(manifest));
    if (old !== undefined || isKept(manifest.kind)) {
      checkConfigChange(spec, { from: old?.data?.["weir.yaml"], to: manifest.data?.["weir.yaml"] });
      checkRootClaim({ from: old, to: manifest });
    } else if (await objects.read(manifest).catch(undefinedIfNotFound)) {
      throw new WeirError(
        "AlreadyExists",
        `Cannot create the ${keyOf(manifest)}: it exists, and is not part of this WeirCluster. ` +
          "Hint: choose another name, or uninstall the Helm release of this name",
      );
    }
    // The API server rejects a RoleBinding whose Role has not been created yet.
    if (old !== undefined || manifest.kind !== "RoleBinding")
      await apply(manifest, { dryRun: true });
  }
  for (const manifest of manifests) await apply(manifest, { dryRun: false });
  for (const surplus of existing.values()) await removeObject(kubernetes, surplus);
}

/**
 * Compares two versions of weir.yaml. The chart has the same checks, but they need `lookup`, which
 * finds nothing in `helm template`.
 * @throws WeirError `ConfigInvalid` for a change that a running cluster cannot follow
 */
export function checkConfigChange(
  spec: ClusterSpec,
  { from, to }: Record<"from" | "to", string | undefined>,
): void {
  if (from === undefined || to === undefined) return;
  const fixedPart = (text: string): Record<string, unknown> => {
    const { clusterName, master, masters } = parse(text) as Partial<Config>;
    return {
      "config.clusterName": clusterName,
      "root.uri": master?.rootUri,
      "master.replicas": spec.master?.allowResize ? undefined : masters?.length,
    };
  };
  const next = fixedPart(to);
  for (const [key, value] of Object.entries(fixedPart(from))) {
    if (value === undefined || value === next[key]) continue;
    const reason = `the cluster has ${JSON.stringify(value)}; see docs/operations/kubernetes.md#the-operator`;
    throw new WeirError("ConfigInvalid", `Cannot change ${key}: ${reason}`);
  }
}

/** @throws WeirError `ConfigInvalid` if the workers would get another volume as their root UFS */
export function checkRootClaim({ from, to }: Record<"from" | "to", Manifest | undefined>): void {
  const [old, next] = [from, to].map(
    (manifest) =>
      manifest?.spec?.template?.spec?.volumes?.find(({ name }) => name === "root")
        ?.persistentVolumeClaim?.claimName,
  );
  if (old === undefined || old === next) return;
  const reason = `the cluster's files are in the claim "${old}"`;
  throw new WeirError("ConfigInvalid", `Cannot change root.volume.existingClaim: ${reason}`);
}

/** Lists the objects that go away with the cluster. */
export async function listOwned(
  { objects }: Kubernetes,
  { name, namespace }: ClusterName,
): Promise<Manifest[]> {
  const found: Manifest[] = [];
  const unused = [undefined, undefined, undefined, undefined] as const;
  const selector = `${ownerLabel}=${name}`;
  for (const [kind, apiVersion] of Object.entries(managedKinds)) {
    if (isKept(kind)) continue;
    const list = await objects.list<Manifest>(apiVersion, kind, namespace, ...unused, selector);
    found.push(...list.items.map((item) => ({ ...item, apiVersion, kind })));
  }
  return found;
}

/** Deletes an object. Its pods, if it has any, stop gracefully afterwards. */
export async function removeObject({ objects }: Kubernetes, object: Manifest): Promise<void> {
  await objects
    .delete(object, undefined, undefined, undefined, undefined, "Background")
    .catch(undefinedIfNotFound);
}
