/** The Dataset resource and the names derived from it. The chart's crds/dataset.yaml defines it. */
import type { Pin } from "../../../rpc/protocol/path-policy.ts";
import type { Pass, Resource } from "../resource.ts";

export interface DatasetSpec {
  readonly cluster: string;
  readonly uri: string;
  readonly options?: Readonly<Record<string, string>>;
  readonly secretName?: string;
  readonly readOnly: boolean;
  readonly immutable?: boolean;
  readonly shared: boolean;
  readonly owner: { readonly uid: number; readonly gid: number };
  readonly preload?: { readonly pattern?: string; readonly bytesPerSecond?: number };
  readonly pin?: Pin;
  readonly mountOptions?: readonly string[];
}

export interface DatasetStatus {
  path: string;
  /** The mount's id, and the versions of the spec and the Secret that were last applied to it. */
  mount: { id: number; revision: string };
  /** The last load job, and the inputs whose change starts another. */
  preload: { job: number; revision: string; finished: boolean };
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
export const datasetsDirectory = "/datasets";

/** Returns the mount point in Weir. It follows from the name, so Datasets cannot collide. */
export function pathOf({ metadata }: Dataset): string {
  return `${datasetsDirectory}/${metadata.name}`;
}

/** Sets a condition to false, and records a warning if its reason is new. */
export async function warn(
  pass: DatasetPass,
  type: string,
  { code, message }: { readonly code: string; readonly message: string },
): Promise<void> {
  if (pass.condition(type, false, code, message)) await pass.event("Warning", code, message);
}

/** Returns whether the mount, the token and the claim are read-only. This never changes. */
export function isReadOnly(spec: Dataset["spec"]): boolean {
  return spec.readOnly || spec.immutable === true;
}
