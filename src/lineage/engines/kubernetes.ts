/**
 * Runs each job as a Kubernetes Job with one unprivileged pod. The pod mounts only the attempt's
 * directory from the shared volume.
 *
 * Source: the batch/v1 Job and v1 Pod API references; the "restricted" Pod Security Standard.
 */
import { join, relative } from "node:path";
import type { V1Job, V1Pod } from "@kubernetes/client-node";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import type { ResourceOffer } from "../../rpc/protocol/lineage/job-resources.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import type { Engine, EngineJob, EngineOwner, EngineState } from "./engine.ts";
import { callApi } from "./kubernetes-api.ts";

export interface KubernetesSettings extends EngineConfig<"kubernetes"> {
  /** The directory at which the worker has mounted the PersistentVolumeClaim named by `claim`. */
  readonly claimDir: string;
}

interface Reasoned {
  readonly reason?: string;
  readonly message?: string;
}

const ownerLabel = "weir.io/worker";
const jobLabel = "weir.io/job";
const containerName = "job";

export class Kubernetes implements Engine {
  readonly title = "Kubernetes";
  readonly offer: ResourceOffer;
  readonly #settings: KubernetesSettings;
  readonly #owner: EngineOwner;

  constructor(settings: KubernetesSettings, owner: EngineOwner) {
    this.#settings = settings;
    this.#owner = owner;
    const { image: defaultImage, images } = settings;
    this.offer = { engine: "kubernetes", gpus: undefined, partitions: [], defaultImage, images };
  }

  /** Some device plugins mount the driver's libraries where only the image's variable finds them. */
  nodeVariablesOf({ gpus = 0, environment }: Job): readonly string[] {
    return gpus === 0 || "LD_LIBRARY_PATH" in environment ? [] : ["LD_LIBRARY_PATH"];
  }

  async open(): Promise<{ limitsJobs: boolean }> {
    await this.#delete(`${ownerLabel}=${this.#owner.name}`);
    const name = `${this.#owner.name}-trial`;
    const root = join(this.#settings.claimDir, "trial");
    await this.#create(
      { name, root, command: ["true"], limits: {}, lifetimeMs: 0 },
      { dryRun: "All" },
    );
    await this.stateOf(name);
    return { limitsJobs: true };
  }

  submit(job: EngineJob): Promise<void> {
    return this.#create(job);
  }

  async stateOf(name: string): Promise<EngineState> {
    const labelSelector = `${jobLabel}=${name}`;
    const pods = await callApi(this.#settings, ({ core, namespace }) =>
      core.listNamespacedPod({ namespace, labelSelector }),
    );
    if (pods.items[0] !== undefined) return stateOfPod(pods.items[0]);
    const jobs = await callApi(this.#settings, ({ batch, namespace }) =>
      batch.listNamespacedJob({ namespace, labelSelector }),
    );
    if (jobs.items[0] === undefined) return { kind: "lost", detail: "its Job was deleted" };
    const end = jobs.items[0].status?.conditions?.find(
      ({ type, status }) => status === "True" && (type === "Failed" || type === "Complete"),
    );
    if (end !== undefined) return { kind: "lost", detail: `its pod is gone${because(end)}` };
    return { kind: "inFlight", detail: `it has no pod; the events of the Job "${name}" say why` };
  }

  remove(name: string): Promise<void> {
    return this.#delete(`${jobLabel}=${name}`);
  }

  async #create(job: EngineJob, options: { dryRun?: "All" } = {}): Promise<void> {
    const body = manifestOf(job, this.#settings, this.#owner);
    // Without strict validation, the server could silently drop a limit that it does not know.
    const request = { ...options, body, fieldValidation: "Strict" };
    await callApi(
      this.#settings,
      ({ batch, namespace }) => batch.createNamespacedJob({ namespace, ...request }),
      // Treat a denial as temporary. Kubernetes also denies a Job when a resource quota is full,
      // which must not keep a worker from starting.
      "PermissionDenied",
    );
  }

  async #delete(labelSelector: string): Promise<void> {
    // Delete the Job's pod too. Without a propagation policy, Kubernetes leaves it running.
    const body = { propagationPolicy: "Background" };
    await callApi(this.#settings, ({ batch, namespace }) =>
      batch.deleteCollectionNamespacedJob({ namespace, labelSelector, body }),
    );
  }
}

function stateOfPod({ metadata, status: pod = {} }: V1Pod): EngineState {
  if (metadata?.deletionTimestamp !== undefined && pod.phase !== "Succeeded") {
    const disruption = pod.conditions?.find(({ type }) => type === "DisruptionTarget");
    return { kind: "lost", detail: `its pod was deleted${because(disruption)}` };
  }
  const { waiting, terminated } =
    pod.containerStatuses?.find(({ name }) => name === containerName)?.state ?? {};
  if (terminated?.reason === "OOMKilled") return { kind: "outOfMemory" };
  // `pod.reason` is set after an eviction or a node shutdown. The exit code is then not the job's
  // own result, so it is ignored.
  if (
    pod.reason === undefined &&
    (terminated?.reason === "Completed" || terminated?.reason === "Error")
  ) {
    return { kind: "exited", exitCode: terminated.exitCode };
  }
  const unmet = pod.conditions?.find(({ status }) => status === "False");
  const cause = [pod, terminated, waiting, unmet].find((each) => each?.reason !== undefined);
  const detail = `its pod is ${pod.phase ?? "Pending"}${because(cause)}`;
  return { kind: pod.phase === "Failed" ? "lost" : "inFlight", detail };
}

function because({ reason, message }: Reasoned = {}): string {
  if (reason === undefined) return "";
  return message === undefined ? ` (${reason})` : ` (${reason}: ${message})`;
}

function manifestOf(job: EngineJob, settings: KubernetesSettings, owner: EngineOwner): V1Job {
  const { gpuResource, claim, claimDir, queueTimeoutMs, heartbeatTimeoutMs } = settings;
  const { name, command, root, lifetimeMs, user = owner.user } = job;
  const { cpuMillis, memoryBytes, gpus = 0, image = settings.image } = job.limits;
  const taints = new Set([...settings.toleratedTaints, ...(gpus === 0 ? [] : [gpuResource])]);
  const labels = { ...settings.labels, [ownerLabel]: owner.name, [jobLabel]: name };
  const container = {
    name: containerName,
    image,
    // Escape `$`, because the kubelet expands $(NAME) and $$.
    command: command.map((word) => word.split("$").join("$$")),
    // CUDA images set this to "all", for which NVIDIA's runtime adds GPUs that were not requested.
    env: gpus === 0 ? [{ name: "NVIDIA_VISIBLE_DEVICES", value: "void" }] : [],
    volumeMounts: [{ name: "scratch", mountPath: root, subPath: relative(claimDir, root) }],
    resources: {
      limits: {
        ...(cpuMillis === undefined ? {} : { cpu: `${cpuMillis}m` }),
        ...(memoryBytes === undefined ? {} : { memory: String(memoryBytes) }),
        ...(gpus === 0 ? {} : { [gpuResource]: String(gpus) }),
      },
    },
    securityContext: {
      runAsUser: user.uid,
      runAsGroup: user.gid,
      runAsNonRoot: user.uid !== 0,
      allowPrivilegeEscalation: false,
      capabilities: { drop: ["ALL"] },
      seccompProfile: { type: "RuntimeDefault" },
    },
  };
  const pod = {
    containers: [container],
    volumes: [{ name: "scratch", persistentVolumeClaim: { claimName: claim } }],
    nodeSelector: settings.nodeSelector,
    tolerations: [...taints].map((key) => ({ key, operator: "Exists" })),
    imagePullSecrets: settings.pullSecrets.map((secret) => ({ name: secret })),
    restartPolicy: "Never",
    automountServiceAccountToken: false,
    enableServiceLinks: false,
    securityContext: {
      supplementalGroups: [...(user.groups ?? [])],
      // OpenShift gives every pod an fsGroup. Under the default policy, each pod start would then
      // change the modes of all jobs' files on the shared volume.
      fsGroupChangePolicy: "OnRootMismatch",
    },
    // Kill the pod quickly. By the time it is deleted, the job has already been told to stop and
    // has had its grace period.
    terminationGracePeriodSeconds: 1,
  };
  const spec = {
    template: { metadata: { labels }, spec: pod },
    // Kubernetes must not retry a failed pod, because the Weir leader retries jobs itself.
    backoffLimit: 0,
    // These two timeouts make Kubernetes stop and delete the Job even if the worker has died.
    // A job without a time limit stops when its lease expires.
    ...(lifetimeMs !== undefined && {
      activeDeadlineSeconds: Math.ceil((queueTimeoutMs + lifetimeMs) / 1000),
    }),
    ttlSecondsAfterFinished: Math.ceil((2 * heartbeatTimeoutMs) / 1000),
  };
  return { apiVersion: "batch/v1", kind: "Job", metadata: { name, labels }, spec };
}
