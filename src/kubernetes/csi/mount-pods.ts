/**
 * Starts and stops the mount pods of one node. Their template is in the chart's csi/_mount.tpl.
 *
 * The Node owns them, so they outlive the driver. A sidecar would change every user's pod. A
 * `preStop` hook waits for the pods that use the mount, because a disruption budget ignores
 * deletion and blocks autoscalers. An admission policy confines the driver to its node, because
 * RBAC cannot restrict the content of a pod.
 */
import { createHash } from "node:crypto";
import { join } from "node:path";
import type { V1Pod } from "@kubernetes/client-node";
import { WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { type Kubernetes, undefinedIfNotFound } from "../client.ts";
import { isServing } from "./binds.ts";
import { type MountState, sharedDirectories } from "./mount-state.ts";
import type { Volume } from "./volume.ts";

const driverLabel = "weir.io/csi-driver";
const zoneLabel = "topology.kubernetes.io/zone";
/**
 * How long to wait for a mount pod. This must be below kubelet's own timeout of two minutes, or the
 * pod's events would not show why the mount failed.
 */
const startTimeoutMs = 90_000;
/**
 * A mount pod's grace period. It exceeds the time that a stopping mount spends committing writes.
 */
const stopSeconds = 150;

export interface MountPodOptions {
  readonly driverName: string;
  readonly nodeName: string;
  readonly template: V1Pod;
}

/**
 * Returns a name that is unique to the volume and its credentials. It also depends on the pod
 * template, so that new pods get a mount with the upgraded image.
 */
export function mountName(volume: Volume, options: MountPodOptions): string {
  const hash = createHash("sha256").update(JSON.stringify([volume, options]));
  return `weir-mount-${hash.digest("hex").slice(0, 32)}`;
}

export class MountPods {
  readonly #kubernetes: Kubernetes;
  readonly #options: MountPodOptions;

  constructor(kubernetes: Kubernetes, options: MountPodOptions) {
    this.#kubernetes = kubernetes;
    this.#options = options;
  }

  nameOf(volume: Volume): string {
    return mountName(volume, this.#options);
  }

  /** Returns this node's mount pods by name. The API server's cache answers, and may be stale. */
  async list(): Promise<Map<string, V1Pod>> {
    const { core, namespace } = this.#kubernetes;
    const { items } = await core.listNamespacedPod({
      namespace,
      labelSelector: `${driverLabel}=${this.#options.driverName}`,
      fieldSelector: `spec.nodeName=${this.#options.nodeName}`,
      resourceVersion: "0",
    });
    return new Map(items.map((pod) => [pod.metadata!.name!, pod]));
  }

  /** Creates the mount's pod if it is missing, and replaces it if it has ended. */
  async start(mount: MountState): Promise<void> {
    const pod = await this.#read(mount);
    if (pod !== undefined && !hasEnded(pod)) return;
    await this.stop(mount);
    const { core, namespace } = this.#kubernetes;
    await core.createNamespacedPod({ namespace, body: await this.#manifest(mount) });
  }

  /** @throws WeirError `Unavailable`, with the pod's own error message if it failed */
  async awaitServing(mount: MountState): Promise<void> {
    const retry = new Retry(policies.slow, { timeoutMs: startTimeoutMs });
    while (!(await isServing(mount.mountPoint))) {
      const pod = await this.#read(mount);
      const reason = failureOf(pod) ?? (retry.isLate ? delayOf(pod!) : undefined);
      if (reason !== undefined) {
        throw new WeirError("Unavailable", `Cannot mount "${mount.volume().path}": ${reason}`);
      }
      await retry.pause();
    }
  }

  /** Deletes the mount's pod, and waits until it has committed its writes and is gone. */
  async stop(mount: MountState): Promise<void> {
    const { core, namespace } = this.#kubernetes;
    const { name } = mount;
    const retry = new Retry(policies.slow, { timeoutMs: 2 * stopSeconds * 1000 });
    await core
      .deleteNamespacedPod({ namespace, name, gracePeriodSeconds: stopSeconds })
      .catch(undefinedIfNotFound);
    while ((await this.#read(mount)) !== undefined) {
      if (!(await retry.again())) {
        throw new WeirError(
          "Unavailable",
          `Cannot stop the pod "${name}": it is still terminating`,
        );
      }
    }
  }

  /** Records a warning event, because the pod's own log is deleted with it. */
  async reportFailedFlush(mount: MountState): Promise<void> {
    const { core, namespace } = this.#kubernetes;
    const { path, namespace: tenant } = mount.volume();
    const body = {
      metadata: { generateName: `${mount.name}-` },
      involvedObject: { apiVersion: "v1", kind: "Pod", name: mount.name, namespace },
      source: { component: this.#options.driverName, host: this.#options.nodeName },
      type: "Warning",
      reason: "FailedFlush",
      message: `The mount of "${path}" for the namespace "${tenant}" did not stop cleanly. Writes that were not synced may be lost`,
      lastTimestamp: new Date(),
    };
    await core.createNamespacedEvent({ namespace, body });
  }

  #read({ name }: MountState): Promise<V1Pod | undefined> {
    const { core, namespace } = this.#kubernetes;
    return core.readNamespacedPod({ namespace, name }).catch(undefinedIfNotFound);
  }

  async #manifest(mount: MountState): Promise<V1Pod> {
    const { driverName, nodeName, template } = this.#options;
    const { metadata, spec } = template;
    const { id, namespace, path } = mount.volume();
    const node = (await this.#kubernetes.core.readNode({ name: nodeName })).metadata!;
    const zone = node.labels?.[zoneLabel];
    const env = zone ? [{ name: "WEIR_CLIENT_ZONE", value: zone }] : [];
    const containers = spec!.containers.map((each) =>
      Object.assign({}, each, { env: [...env, ...(each.env ?? [])] }),
    );
    const volumes = sharedDirectories.map((name) => ({
      name,
      hostPath: { path: join(mount.directory, name), type: "Directory" },
    }));
    return {
      metadata: {
        name: mount.name,
        labels: { ...metadata?.labels, [driverLabel]: driverName, "weir.io/namespace": namespace },
        annotations: { ...metadata?.annotations, "weir.io/volume": id, "weir.io/path": path },
        // `kubectl drain` refuses a pod without a controller. The DaemonSet cannot be the owner,
        // because uninstalling the driver would then delete the mounts.
        ownerReferences: [
          { apiVersion: "v1", kind: "Node", name: nodeName, uid: node.uid!, controller: true },
        ],
      },
      spec: Object.assign({}, spec!, { nodeName, containers, volumes }),
    };
  }
}

/** Returns whether kubelet has rejected or evicted the pod, and so will not restart it. */
export function hasEnded({ status }: V1Pod): boolean {
  return status?.phase === "Failed" || status?.phase === "Succeeded";
}

/** Returns why a mount pod failed, or undefined if it may still be starting. */
function failureOf(pod: V1Pod | undefined): string | undefined {
  if (pod === undefined) return "its mount pod was deleted";
  if (hasEnded(pod)) return pod.status?.message ?? "its mount pod has ended";
  const { state, lastState } = pod.status?.containerStatuses?.[0] ?? {};
  const exit = state?.terminated ?? lastState?.terminated;
  if (exit === undefined) return undefined;
  // The message is the end of the log. The log is JSON, except for a fatal error.
  const fatal = exit.message?.split("\n").findLast((line) => line.startsWith("Cannot "));
  if (fatal !== undefined || state?.running !== undefined) return fatal;
  const detail = [exit.reason, exit.message?.slice(-600)].filter(Boolean).join(": ");
  return `its mount pod exited with status ${exit.exitCode} (${detail})`;
}

function delayOf({ status }: V1Pod): string {
  const { running, waiting } = status?.containerStatuses?.[0]?.state ?? {};
  return running === undefined
    ? `its mount pod does not start (${waiting?.message ?? waiting?.reason ?? "Pending"})`
    : "the cluster does not answer. Hint: check the Secret's addresses, and network policies";
}
