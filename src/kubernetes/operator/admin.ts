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
import { type DatasetPolicy, datasetPolicyOf } from "./dataset/policy.ts";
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
  readonly datasets: DatasetPolicy;
}

/**
 * Runs `use` with an administrator's client, then closes the client.
 * @throws WeirError `NotFound` if the cluster's ConfigMap or admin Secret does not exist
 */
export async function withAdmin<T>(
  { kubernetes: { core } }: OperatorContext,
  { namespace, name }: ClusterName,
  use: (admin: Admin) => Promise<T>,
): Promise<T> {
  const missing = (what: string) =>
    new WeirError("NotFound", `Cannot reach the cluster "${name}": there is no ${what}`);
  const configMap = await core
    .readNamespacedConfigMap({ namespace, name: `${name}-config` })
    .catch(undefinedIfNotFound);
  const text = configMap?.data?.["weir.yaml"];
  if (text === undefined) throw missing(`ConfigMap "${name}-config" with weir.yaml`);
  const secretName = `${name}-admin`;
  const secret = await core
    .readNamespacedSecret({ namespace, name: secretName })
    .catch(undefinedIfNotFound);
  const { "ca.crt": caCert, "admin.pem": adminPem } = secretText(secret ?? {});
  if (!caCert || !adminPem) throw missing(`Secret "${secretName}" with ca.crt and admin.pem`);

  const certsDir = await mkdtemp(join(tmpdir(), "weir-admin-"));
  try {
    await writeFile(join(certsDir, "ca.crt"), caCert);
    await writeFile(join(certsDir, "admin.pem"), adminPem, { mode: 0o600 });
    const config = adminConfig(text, certsDir);
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "operator" });
    try {
      return await use({ client, config, caCert, datasets: datasetPolicyOf(configMap?.data) });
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
