/**
 * The parts of a Dataset that never change, and the names derived from them. Pure.
 *
 * Invariant: Datasets that differ in namespace or name share no path, user, volume or Secret. The
 * separator is a dot, which a namespace's name cannot contain.
 */
import { createHash } from "node:crypto";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { User } from "../../../rpc/protocol/users.ts";
import type { ClusterName } from "../admin.ts";
import type { Dataset, DatasetSpec, Owner } from "./resource.ts";

export interface Identity {
  readonly namespace: string;
  readonly name: string;
  readonly cluster: ClusterName;
  readonly uri: string;
  /** The value of the mount option of that name. */
  readonly asOf?: string;
  /** Applies to the mount, the token and the claim. */
  readonly readOnly: boolean;
  readonly owner: Owner;
}

export type Name = Pick<Identity, "namespace" | "name">;

/** Above the default range of SSSD, and below the uids of provisioned volumes. */
const uids = { from: 2_001_000_000, to: 2_100_000_000 };
const clusterNamespaceUid = 20_000;
const userPrefix = "dataset.";

export function identityOf({ metadata: { namespace, name }, spec }: Dataset): Identity {
  const cluster = { namespace: spec.clusterNamespace ?? namespace, name: spec.cluster };
  const uid = namespace === cluster.namespace ? clusterNamespaceUid : uidOf(namespace);
  const { uri, owner = { uid, gid: uid } } = spec;
  const readOnly = spec.readOnly || isDataSet(spec);
  // This must not throw. The mount is refused if Kubernetes has accepted an invalid time.
  const time = spec.asOf !== undefined && { asOf: new Date(spec.asOf).toJSON() ?? spec.asOf };
  return { namespace, name, cluster, uri, ...time, readOnly, owner };
}

export function isDataSet(spec: DatasetSpec): boolean {
  return spec.immutable === true || spec.asOf !== undefined || capabilitiesOf(spec).hasCommits;
}

/** Returns a namespace's own uid. Objects record it, so it must survive a new installation. */
export function uidOf(namespace: string): number {
  return uids.from + (sha256(namespace).readUIntBE(0, 6) % (uids.to - uids.from));
}

/** Returns the mount point in Weir. */
export function pathOf({ namespace, name }: Name): string {
  return `/datasets/${namespace}/${name}`;
}

/** Returns the name of the PersistentVolume, and of the Secret with its token. */
export function volumeNameOf({ namespace, name }: Name): string {
  return `weir-dataset.${namespace}.${name}`;
}

/** Returns the volume's Weir user, whose name has at most 64 characters. */
export function userOf({ namespace, name, readOnly, owner }: Identity): User {
  const role = readOnly ? "read-only" : "user";
  return { name: userPrefixOf(namespace) + shorten(name, 27), role, ...owner, groups: [] };
}

/** Returns whether a user belongs to a Dataset outside `namespace`. */
export function isForeignUser({ name }: User, namespace: string): boolean {
  return name.startsWith(userPrefix) && !name.startsWith(userPrefixOf(namespace));
}

function userPrefixOf(namespace: string): string {
  return `${userPrefix}${shorten(namespace, 28)}.`;
}

/** Kubernetes names have no "_", so a short name cannot imitate a shortened one. */
function shorten(name: string, maxLength: number): string {
  if (name.length <= maxLength) return name;
  const suffix = `_${sha256(name).toString("base64url", 0, 12)}`;
  return name.slice(0, maxLength - suffix.length) + suffix;
}

function sha256(text: string): Buffer {
  return createHash("sha256").update(text).digest();
}
