/** The Dataset resource, which the chart's crds/dataset.yaml defines, and its error reports. */
import { WeirError } from "../../../lib/errors.ts";
import type { Pin } from "../../../rpc/protocol/path-policy.ts";
import { hasStatus, kubernetesError } from "../../client.ts";
import type { Pass, Resource } from "../resource.ts";

export interface Owner {
  readonly uid: number;
  readonly gid: number;
}

export interface DatasetSpec {
  readonly cluster: string;
  readonly clusterNamespace?: string;
  readonly uri: string;
  readonly options?: Readonly<Record<string, string>>;
  readonly secretName?: string;
  readonly readOnly: boolean;
  readonly immutable?: boolean;
  /** An RFC 3339 time. */
  readonly asOf?: string;
  readonly shared: boolean;
  readonly owner?: Owner;
  readonly preload?: { readonly pattern?: string; readonly bytesPerSecond?: number };
  readonly pin?: Pin;
  /** Quantities, such as `200Gi`. */
  readonly cacheShare?: { readonly min?: string | number; readonly max?: string | number };
  readonly mountOptions?: readonly string[];
}

export interface DatasetStatus {
  path: string;
  /** `UID:GID`. */
  owner: string;
  /** The mount's id, and the versions of the spec and the Secret that were last applied to it. */
  mount: { id: number; revision: string };
  /** The last load job, and the inputs whose change starts another. */
  preload: {
    job: number;
    revision: string;
    finished: boolean;
    /** The fingerprint of the workers when the job started. */
    workers: string;
    /** How many jobs in a row ended with other workers than they began with. */
    interruptions: number;
    /** The Unix time before which a change of the workers starts no job. */
    notBeforeMs: number;
  };
  bytes: number;
  cachedBytes: number;
  /** `bytes` and the cached share as text, for `kubectl get`. */
  size: string;
  cached: string;
  nodes: number;
}

export type Dataset = Resource<DatasetSpec, DatasetStatus>;
export type DatasetPass = Pass<DatasetSpec, DatasetStatus>;

export const datasetPlural = "datasets";
export const refreshMs = 15_000;

export interface Settings {
  readonly hasLocality: boolean;
}

/** Sets a condition to false, and records a warning if its reason is new. */
export async function warn(
  pass: DatasetPass,
  type: string,
  { code, message }: { readonly code: string; readonly message: string },
): Promise<void> {
  if (pass.condition(type, false, code, message)) await pass.event("Warning", code, message);
}

/** Returns a rejection handler for a request in a Dataset's namespace, which may lack a role. */
export function explainForbidden(operation: string) {
  return (thrown: unknown): never => {
    if (!hasStatus(thrown, 403)) throw thrown;
    const { code, message } = kubernetesError(thrown, operation);
    const hint = "if the operator lacks rights, add the namespace to operator.datasetNamespaces";
    throw new WeirError(code, `${message}. Hint: ${hint}`, { cause: thrown });
  };
}
