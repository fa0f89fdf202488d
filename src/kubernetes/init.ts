/**
 * `weir kubernetes init` initializes the cluster of a Helm release or WeirCluster exactly once, and
 * records that in a ConfigMap. The ConfigMap has no owner, so it outlives the release, like the
 * volumes. A run that is interrupted before it records leaves the next one to find the cluster.
 */
import { parseArgs } from "node:util";
import { initializeCluster } from "../client/procedures/initialize.ts";
import { WeirError } from "../lib/errors.ts";
import { createLogger } from "../lib/logger.ts";
import { configOfProcess } from "../lib/os/process.ts";
import { connectKubernetes, kubernetesError, noPruning, undefinedIfNotFound } from "./client.ts";

const operation = "Cannot initialize the cluster";

export async function run(args: string[]): Promise<void> {
  const { release, config: path } = parseArgs({
    args,
    options: { release: { type: "string" }, config: { type: "string" } },
  }).values;
  if (release === undefined || path === undefined) {
    throw new WeirError("InvalidArgument", `${operation}: expected --release and --config`);
  }
  const logger = createLogger("init");
  const { core, objects, namespace } = connectKubernetes();
  const name = `${release}-initialized`;
  try {
    const record = await core
      .readNamespacedConfigMap({ namespace, name })
      .catch(undefinedIfNotFound);
    if (record !== undefined) {
      logger.info(
        { ...record.data, configMap: name },
        "the cluster was initialized before; if all masters have lost their volumes, restore a backup",
      );
      return;
    }
    // Wait without a limit, because the masters may wait for nodes or volumes for any time.
    const { clusterId, isNew } = await initializeCluster(await configOfProcess(path), {
      timeoutMs: Infinity,
      onWait: (reason) => logger.info({}, `waiting for ${reason}`),
    });
    const labels = {
      "app.kubernetes.io/name": "weir",
      "app.kubernetes.io/instance": release,
      "app.kubernetes.io/component": "init",
    };
    const metadata = { name, labels, annotations: noPruning };
    const manifest = { apiVersion: "v1", kind: "ConfigMap", metadata, data: { clusterId } };
    // RBAC can limit a server-side apply to one name, unlike a POST.
    await objects.apply(manifest, "weir-init");
    logger.info({ clusterId, isNew, configMap: name }, "the cluster is initialized");
  } catch (thrown) {
    throw kubernetesError(thrown, operation);
  }
}
