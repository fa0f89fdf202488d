/**
 * `weir kubernetes csi`: the CSI node plugin. It implements the Identity and Node services, and
 * registers with kubelet without a sidecar. Instead of a Controller service, operator/provisioner/
 * creates volumes.
 *
 * 1. kubelet calls `NodePublishVolume` with a volume's attributes, its Secret and a target
 *    directory.
 * 2. The request shares a running mount if the volume, the pod's namespace, the mount pod's
 *    template and the credentials all match. Otherwise the driver starts a mount pod. When that
 *    answers, it binds the mount to the target.
 * 3. kubelet repeats the call about once a minute, which brings renewed tokens and CAs.
 * 4. `NodeUnpublishVolume` unmounts the target. For the last one, it deletes the mount pod and
 *    waits until that has committed its writes. An unclean stop is recorded as a `FailedFlush`
 *    event.
 *
 * There is no staging step, because only `NodePublishVolume` receives renewed Secrets and serves
 * inline volumes. Credentials are files on the node, so the driver needs no access to Secrets.
 * Copies in its namespace would be readable from every node.
 */
import { writeFileSync } from "node:fs";
import { parseArgs } from "node:util";
import type { V1Pod } from "@kubernetes/client-node";
import { sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { createLogger, type Logger } from "../../lib/logger.ts";
import { makePrivateDirectory } from "../../lib/os/private-files.ts";
import { die } from "../../lib/os/process.ts";
import { connectKubernetes, kubernetesError } from "../client.ts";
import { MountPods } from "./mount-pods.ts";
import { Mounts } from "./mounts.ts";
import type { RegistrationStatus } from "./protocol.ts";
import { serveDriver } from "./server.ts";

const operation = "Cannot run the CSI driver";
const rebindEveryMs = 2000;
/** Repairs run less often than rebinds, because each repair on each node queries the API server. */
const repairEveryMs = 20_000;

const optionNames = [
  "driver-name",
  "node-name",
  "kubelet-dir",
  "state-dir",
  "ready-file",
  "max-mounts-per-namespace",
  "mount-pod",
] as const;

export async function run(args: string[]): Promise<void> {
  const options = parseOptions(args);
  const { "driver-name": driverName, "node-name": nodeName } = options;
  const { "kubelet-dir": kubeletDir, "state-dir": stateDir } = options;
  const logger = createLogger("csi");
  makePrivateDirectory(stateDir);
  const template = JSON.parse(options["mount-pod"]) as V1Pod;
  const pods = new MountPods(connectKubernetes(), { driverName, nodeName, template });
  const maxMountsPerNamespace = Number(options["max-mounts-per-namespace"]);
  const mounts = new Mounts({ stateDir, maxMountsPerNamespace, pods, logger });
  const onRegistration = ({ pluginRegistered, error }: RegistrationStatus) => {
    if (!pluginRegistered) die(`kubelet refused it: ${error}`, operation);
    logger.info({ driverName }, "registered with kubelet");
    writeFileSync(options["ready-file"], "");
  };
  const close = await serveDriver({
    driverName,
    nodeName,
    kubeletDir,
    mounts,
    logger,
    onRegistration,
  });
  // Calls in flight need not finish, because kubelet repeats them.
  process.on("SIGTERM", () => {
    close();
    process.exit(0);
  });
  void repeat(() => mounts.rebind(), rebindEveryMs, logger);
  void repeat(() => mounts.repair(), repairEveryMs, logger);
}

function parseOptions(args: string[]): Record<(typeof optionNames)[number], string> {
  const options = optionNames.map((name) => [name, { type: "string" }] as const);
  const { values } = parseArgs({ args, options: Object.fromEntries(options) });
  const missing = optionNames.find((name) => values[name] === undefined);
  if (missing === undefined) return values as ReturnType<typeof parseOptions>;
  const hint = "install the Helm chart with csi.enabled=true";
  throw new WeirError("InvalidArgument", `${operation}: --${missing} is missing. Hint: ${hint}`);
}

async function repeat(step: () => unknown, everyMs: number, logger: Logger): Promise<never> {
  for (;;) {
    try {
      await step();
    } catch (thrown) {
      const { message } = kubernetesError(thrown, "Cannot check the mounts");
      logger.warn({ error: message }, "the check will be repeated");
    }
    await sleep(everyMs);
  }
}
