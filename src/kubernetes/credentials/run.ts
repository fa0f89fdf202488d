/**
 * `weir kubernetes credentials` creates and renews the Secrets of a Helm release. It can be
 * interrupted at any point, and several copies can run at once.
 *
 * Invariants
 * 1. The CA is stored before any certificate that it signed.
 * 2. The Secrets have no owner, so they outlive the release, like its volumes.
 */
import { parseArgs } from "node:util";
import type { V1Secret } from "@kubernetes/client-node";
import { WeirError } from "../../lib/errors.ts";
import { createLogger } from "../../lib/logger.ts";
import { duration } from "../../lib/units.ts";
import {
  connectKubernetes,
  hasStatus,
  type Kubernetes,
  kubernetesError,
  noPruning,
  secretText,
  undefinedIfNotFound,
} from "../client.ts";
import {
  type CredentialSettings,
  type Files,
  newAuthority,
  planSecrets,
  type RoleSecrets,
  type SecretRole,
  secretRoles,
} from "./plan.ts";

export interface ReleaseSettings extends CredentialSettings {
  readonly release: string;
  /** Whether the user supplies `caSecret`. It is then only read. */
  readonly isCaSupplied: boolean;
}

const operation = "Cannot issue credentials";
const fieldManager = "weir-credentials";

export async function run(args: string[]): Promise<void> {
  const updated = await ensureSecrets(connectKubernetes(), settingsOf(args));
  createLogger("credentials").info({ updated }, "credentials are up to date");
}

function settingsOf(args: string[]): ReleaseSettings {
  const { values } = parseArgs({
    args,
    options: {
      release: { type: "string" },
      "cluster-name": { type: "string" },
      "ca-secret": { type: "string" },
      lifetime: { type: "string", default: "365d" },
      "gateway-host": { type: "string", multiple: true, default: [] },
      "master-host": { type: "string", multiple: true, default: [] },
      "worker-host": { type: "string", multiple: true, default: [] },
    },
  });
  const { release, "cluster-name": clusterName, "ca-secret": supplied } = values;
  const lifetimeMs = duration.parse(values.lifetime);
  if (release === undefined || clusterName === undefined || !lifetimeMs) {
    throw new WeirError(
      "InvalidArgument",
      `${operation}: expected --release, --cluster-name and a --lifetime such as 365d`,
    );
  }
  return {
    release,
    clusterName,
    lifetimeMs,
    caSecret: supplied ?? `${release}-ca`,
    isCaSupplied: supplied !== undefined,
    hosts: {
      gateway: values["gateway-host"],
      master: values["master-host"],
      worker: values["worker-host"],
    },
  };
}

/**
 * Brings the release's Secrets up to date, and returns the roles whose Secrets changed. It creates
 * Secrets by server-side apply, because RBAC can limit that to given names, unlike a POST.
 * @throws WeirError as `newAuthority`, `planSecrets` and `kubernetesError`
 */
export async function ensureSecrets(
  api: Kubernetes,
  settings: ReleaseSettings,
): Promise<SecretRole[]> {
  try {
    // Read the other Secrets before the CA's. In the opposite order, a concurrent first run could
    // create all of them between the reads, and certificates without a CA would look like a lost
    // CA.
    const existing = new Map<SecretRole, Files>();
    for (const role of secretRoles) {
      const secret = await read(api, `${settings.release}-${role}`).catch(undefinedIfNotFound);
      if (secret !== undefined) existing.set(role, secretText(secret));
    }
    const authority = secretText(await ensureAuthority(api, settings, existing));
    const changes = await planSecrets(settings, authority, existing);
    for (const [role, files] of changes) {
      const data = Object.fromEntries(
        Object.entries(files).map(([key, text]) => [key, Buffer.from(text).toString("base64")]),
      );
      await api.objects.apply(Object.assign(emptySecret(settings, role), { data }), fieldManager);
    }
    return [...changes.keys()];
  } catch (error) {
    throw kubernetesError(error, operation);
  }
}

async function ensureAuthority(
  api: Kubernetes,
  settings: ReleaseSettings,
  existing: RoleSecrets,
): Promise<V1Secret> {
  const name = settings.caSecret;
  if (settings.isCaSupplied) return await read(api, name);
  const stored = await read(api, name).catch(undefinedIfNotFound);
  if (stored?.data !== undefined) return stored;
  const stringData = await newAuthority(settings, existing);
  // An apply would overwrite the CA of a concurrent run. So create an empty Secret, and fill it
  // only if its resourceVersion has not changed.
  const created = await api.objects.apply(emptySecret(settings, "ca"), fieldManager);
  if (created.data !== undefined) return created;
  try {
    const body = Object.assign(created, { stringData });
    return await api.core.replaceNamespacedSecret({ namespace: api.namespace, name, body });
  } catch (error) {
    if (!hasStatus(error, 409)) throw error;
    return await ensureAuthority(api, settings, existing);
  }
}

function read({ core, namespace }: Kubernetes, name: string): Promise<V1Secret> {
  return core.readNamespacedSecret({ namespace, name });
}

function emptySecret({ release }: ReleaseSettings, suffix: string): V1Secret {
  const labels = {
    "app.kubernetes.io/name": "weir",
    "app.kubernetes.io/instance": release,
    "app.kubernetes.io/component": "credentials",
  };
  const metadata = { name: `${release}-${suffix}`, labels, annotations: noPruning };
  return { apiVersion: "v1", kind: "Secret", metadata };
}
