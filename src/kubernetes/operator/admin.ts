/** Connects to a Weir cluster as its administrator, whether Helm or the operator installed it. */
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parse } from "yaml";
import { WeirClient } from "../../client/client.ts";
import { type Config, loadConfig } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import { silentLogger } from "../../lib/logger.ts";
import { secretText, undefinedIfNotFound } from "../client.ts";
import type { OperatorContext } from "./resource.ts";

/** The namespace and the name of a WeirCluster or Helm release. */
export interface ClusterName {
  readonly namespace: string;
  readonly name: string;
}

export interface Admin {
  readonly client: WeirClient;
  readonly config: Config;
  /** The cluster's trusted CAs, in PEM format. */
  readonly caCert: string;
}

function missing({ namespace, name }: ClusterName, what: string): WeirError {
  const operation = `Cannot reach the cluster "${name}" in the namespace "${namespace}"`;
  return new WeirError("NotFound", `${operation}: there is no ${what}`);
}

/** Returns the data of a cluster's ConfigMap. @throws WeirError `NotFound` */
export async function readClusterConfig(
  { kubernetes: { core } }: OperatorContext,
  cluster: ClusterName,
): Promise<Record<string, string>> {
  const name = `${cluster.name}-config`;
  const configMap = await core
    .readNamespacedConfigMap({ namespace: cluster.namespace, name })
    .catch(undefinedIfNotFound);
  if (configMap?.data?.["weir.yaml"] !== undefined) return configMap.data;
  const hint = 'check "cluster" and "clusterNamespace"';
  throw missing(cluster, `ConfigMap "${name}" with weir.yaml. Hint: ${hint}`);
}

/**
 * Runs `use` with an administrator's client, then closes the client.
 * @throws WeirError `NotFound` if the cluster's ConfigMap or admin Secret does not exist
 */
export async function withAdmin<T>(
  context: OperatorContext,
  cluster: ClusterName,
  use: (admin: Admin) => Promise<T>,
): Promise<T> {
  const { namespace, name } = cluster;
  const text = (await readClusterConfig(context, cluster))["weir.yaml"]!;
  const secretName = `${name}-admin`;
  const secret = await context.kubernetes.core
    .readNamespacedSecret({ namespace, name: secretName })
    .catch(undefinedIfNotFound);
  const { "ca.crt": caCert, "admin.pem": adminPem } = secretText(secret ?? {});
  if (!caCert || !adminPem)
    throw missing(cluster, `Secret "${secretName}" with ca.crt and admin.pem`);

  const certsDir = await mkdtemp(join(tmpdir(), "weir-admin-"));
  try {
    await writeFile(join(certsDir, "ca.crt"), caCert);
    await writeFile(join(certsDir, "admin.pem"), adminPem, { mode: 0o600 });
    const config = adminConfig(text, certsDir);
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "operator" });
    try {
      return await use({ client, config, caCert });
    } finally {
      await client.close();
    }
  } finally {
    await rm(certsDir, { recursive: true, force: true });
  }
}

/**
 * Takes only the name and the addresses from a cluster's weir.yaml. A tenant can write that file,
 * and a setting such as `security.tokenFile` would send the operator's own files to the tenant.
 */
export function adminConfig(text: string, certsDir: string): Config {
  const { clusterName, masters } = (parse(text) ?? {}) as Partial<Config>;
  return loadConfig({
    flags: {
      clusterName,
      masters,
      "security.certsDir": certsDir,
      "client.shortCircuit": false,
      "client.operationTimeoutMs": 15_000,
    },
  });
}
