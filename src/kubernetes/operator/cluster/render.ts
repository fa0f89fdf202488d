/** Turns a WeirCluster into manifests, by running Helm on the chart in the operator's image. */
import { execFile } from "node:child_process";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { KubernetesObject, V1ObjectMeta, V1PodTemplateSpec } from "@kubernetes/client-node";
import { parseAllDocuments } from "yaml";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import { packageRoot } from "../../../lib/package.ts";
import type { Kubernetes } from "../../client.ts";
import type { ClusterName } from "../admin.ts";

/** The chart's values. Helm validates them against the chart's schema. */
export interface ClusterSpec {
  /** The version to which the operator finalizes upgrades. It is not a value of the chart. */
  readonly clusterVersion?: number | undefined;
  readonly image?: object;
  readonly cluster?: object;
  readonly master?: { readonly allowResize?: boolean; readonly maintenance?: boolean };
  readonly [key: string]: unknown;
}

export interface Manifest extends KubernetesObject {
  readonly kind: string;
  readonly metadata: Pick<V1ObjectMeta, "namespace" | "labels" | "annotations"> & { name: string };
  readonly spec?: { readonly replicas?: number; readonly template?: V1PodTemplateSpec };
  readonly data?: Readonly<Record<string, string>>;
}

/** The kinds that a WeirCluster may create, in the order of creation, with their API versions. */
export const managedKinds: Readonly<Record<string, string>> = {
  NetworkPolicy: "networking.k8s.io/v1",
  PodDisruptionBudget: "policy/v1",
  ServiceAccount: "v1",
  Role: "rbac.authorization.k8s.io/v1",
  RoleBinding: "rbac.authorization.k8s.io/v1",
  ConfigMap: "v1",
  PersistentVolumeClaim: "v1",
  Service: "v1",
  Job: "batch/v1",
  CronJob: "batch/v1",
  StatefulSet: "apps/v1",
  Deployment: "apps/v1",
};

const invalid = (reason: string) =>
  new WeirError("ConfigInvalid", `Cannot use the spec: ${reason}`);

/** Serializes the runs of Helm, which bounds memory when the operator starts with many clusters. */
let lastRun: Promise<unknown> = Promise.resolve();

/** Returns a cluster's objects in the order of creation. @throws WeirError `ConfigInvalid` */
export async function renderCluster(
  kubernetes: Kubernetes,
  cluster: ClusterName,
  spec: ClusterSpec,
  defaults: ClusterSpec,
): Promise<Manifest[]> {
  const values = valuesOf(spec, defaults);
  const args = [
    ...["template", cluster.name, join(packageRoot, "deploy/helm/weir")],
    ...[`--namespace=${cluster.namespace}`, "--values=-", "--no-hooks"],
    ...(await capabilitiesOf(kubernetes)),
  ];
  const run = lastRun.then(() => helm(args, JSON.stringify(values)));
  lastRun = run.catch(() => undefined);
  // Kubernetes reads YAML 1.1, in which a file mode such as 0440 is octal.
  const manifests = parseAllDocuments(await run, { version: "1.1" }).flatMap(
    (document) => (document.toJS() as Manifest | null) ?? [],
  );
  for (const manifest of manifests) checkConfined(cluster, manifest);
  const kinds = Object.keys(managedKinds);
  return manifests.sort((a, b) => kinds.indexOf(a.kind) - kinds.indexOf(b.kind));
}

/** Returns the options of `helm template` that describe the API server, such as OpenShift's. */
async function capabilitiesOf(kubernetes: Kubernetes): Promise<string[]> {
  const { gitVersion } = await kubernetes.version.getCode();
  const { groups } = await kubernetes.groups.getAPIVersions();
  const served = groups.flatMap(({ versions }) => versions.map((each) => each.groupVersion));
  return [`--kube-version=${gitVersion}`, `--api-versions=${served.join()}`];
}

/** Returns the chart's values for a spec. @throws WeirError `ConfigInvalid` */
export function valuesOf(spec: ClusterSpec, defaults: ClusterSpec): ClusterSpec {
  const reserved = ["csi", "operator"].find((key) => key in spec);
  if (reserved !== undefined) throw invalid(`remove "${reserved}", which only Helm can install`);
  if (spec.master?.maintenance === true) {
    throw invalid(
      "remove master.maintenance; see docs/operations/kubernetes.md#restoring-a-backup",
    );
  }
  return {
    ...defaults,
    ...spec,
    clusterVersion: undefined,
    image: { ...defaults.image, ...spec.image },
    cluster: { ...spec.cluster, enabled: true, updateStrategy: "OnDelete" },
  };
}

/**
 * Rejects an object that reaches beyond the cluster's namespace. The check is on Helm's output, so
 * that it also holds for a value that injects YAML into a template.
 * @throws WeirError `ConfigInvalid`
 */
export function checkConfined({ name, namespace }: ClusterName, manifest: Manifest): void {
  const { apiVersion, kind, metadata } = manifest;
  const refuse = (reason: string) => invalid(`the ${kind} "${metadata.name}" ${reason}`);
  if (apiVersion === undefined || managedKinds[kind] !== apiVersion) {
    throw refuse("is of a kind that the operator does not create");
  }
  if (metadata.namespace !== namespace) throw refuse(`is outside the namespace "${namespace}"`);
  if (!metadata.name.startsWith(`${name}-`)) throw refuse("is not named after the cluster");
  if (JSON.stringify(manifest).includes('"hostPath":{')) {
    throw refuse("has a hostPath volume; use a PersistentVolumeClaim");
  }
}

function helm(args: readonly string[], input: string): Promise<string> {
  // Withhold the pod's environment variables, so that Helm cannot find and contact the API server.
  const env = { PATH: process.env["PATH"], HOME: tmpdir() };
  const options = { env, timeout: 60_000, maxBuffer: 4 * 2 ** 20 };
  return new Promise((resolve, reject) => {
    const child = execFile("helm", args, options, (error, stdout, stderr) => {
      const reason = stderr.replace(/^Error: |Use --debug.*/g, "").replace(/\s+/g, " ");
      if (error === null) resolve(stdout);
      else if (error.code !== 1) reject(toWeirError(error, "Cannot run Helm"));
      else reject(invalid(reason.trim()));
    });
    child.stdin?.on("error", () => {}).end(input);
  });
}
