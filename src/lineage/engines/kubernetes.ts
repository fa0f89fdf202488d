/**
 * Kubernetes: a job is a Job of one pod, which has no rights and sees nothing of the shared volume but the directory of its attempt.
 *
 * Source: batch/v1 Job and v1 Pod in the reference of its API; the "restricted" profile of its Pod Security Standards.
 */
import { join, relative } from "node:path";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import type { Engine, EngineJob, EngineOwner, EngineState } from "./engine.ts";
import { type ApiCall, callApi } from "./kubernetes-api.ts";

export interface KubernetesSettings extends EngineConfig<"kubernetes"> {
  /** Where the worker has the root of the volume of `claim`. */
  readonly claimDir: string;
}

interface Reasoned {
  readonly reason?: string;
  readonly message?: string;
}

/** What is looked at of the status of a Job or a pod. */
interface Status extends Reasoned {
  readonly phase?: string;
  readonly conditions?: readonly (Reasoned & { readonly type: string; readonly status: string })[];
  readonly containerStatuses?: readonly {
    readonly name: string;
    readonly state?: {
      readonly waiting?: Reasoned;
      readonly terminated?: Reasoned & { readonly exitCode: number };
    };
  }[];
}

const ownerLabel = "weir/worker";
const jobLabel = "weir/job";
const containerName = "job";

export class Kubernetes implements Engine {
  readonly title = "Kubernetes";
  readonly #settings: KubernetesSettings;
  readonly #owner: EngineOwner;

  constructor(settings: KubernetesSettings, owner: EngineOwner) {
    this.#settings = settings;
    this.#owner = owner;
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
    const pod = await this.#statusOf("pods", name);
    if (pod !== undefined) return stateOfPod(pod);
    const job = await this.#statusOf("jobs", name);
    if (job === undefined) return { kind: "lost", detail: "its Job was deleted" };
    const end = job.conditions?.find(({ type, status }) => status === "True" && type === "Failed");
    if (end !== undefined) return { kind: "lost", detail: `its pod is gone${because(end)}` };
    return { kind: "inFlight", detail: `it has no pod; the events of the Job "${name}" say why` };
  }

  remove(name: string): Promise<void> {
    return this.#delete(`${jobLabel}=${name}`);
  }

  async #create(job: EngineJob, how: ApiCall["query"] = {}): Promise<void> {
    // Else a field that the server does not know is dropped, and may be a limit.
    const query = { ...how, fieldValidation: "Strict" };
    const body = manifestOf(job, this.#settings, this.#owner);
    await callApi(this.#settings, { method: "POST", resource: "jobs", query, body });
  }

  async #delete(labelSelector: string): Promise<void> {
    // By default the pod of a Job that is deleted runs on.
    const query = { labelSelector, propagationPolicy: "Background" };
    await callApi(this.#settings, { method: "DELETE", resource: "jobs", query });
  }

  async #statusOf(resource: ApiCall["resource"], name: string): Promise<Status | undefined> {
    const query = { labelSelector: `${jobLabel}=${name}` };
    const list = await callApi(this.#settings, { method: "GET", resource, query });
    return (list as { items: { status: Status }[] }).items[0]?.status;
  }
}

function stateOfPod(pod: Status): EngineState {
  const { waiting, terminated } =
    pod.containerStatuses?.find(({ name }) => name === containerName)?.state ?? {};
  if (terminated?.reason === "OOMKilled") return { kind: "outOfMemory" };
  // A pod has a reason of its own when it was evicted, or its node was shut down.
  if (
    pod.reason === undefined &&
    (terminated?.reason === "Completed" || terminated?.reason === "Error")
  ) {
    return { kind: "exited", exitCode: terminated.exitCode };
  }
  const unmet = pod.conditions?.find(({ status }) => status === "False");
  const why = [pod, terminated, waiting, unmet].find((each) => each?.reason !== undefined);
  const detail = `its pod is ${pod.phase ?? "Pending"}${because(why)}`;
  return { kind: pod.phase === "Failed" ? "lost" : "inFlight", detail };
}

function because({ reason, message }: Reasoned = {}): string {
  if (reason === undefined) return "";
  return message === undefined ? ` (${reason})` : ` (${reason}: ${message})`;
}

function manifestOf(
  { name, command, root, limits: { cpuMillis, memoryBytes }, lifetimeMs }: EngineJob,
  { image, claim, claimDir, nodeSelector, queueMs, silenceMs }: KubernetesSettings,
  { name: owner, user }: EngineOwner,
): object {
  const labels = { [ownerLabel]: owner, [jobLabel]: name };
  const container = {
    name: containerName,
    image,
    // The kubelet puts variables in the place of $(NAME), and $ in that of $$.
    command: command.map((word) => word.split("$").join("$$")),
    volumeMounts: [{ name: "scratch", mountPath: root, subPath: relative(claimDir, root) }],
    resources: {
      limits: {
        cpu: cpuMillis === undefined ? undefined : `${cpuMillis}m`,
        memory: memoryBytes?.toString(),
      },
    },
    securityContext: {
      ...{ runAsUser: user.uid, runAsGroup: user.gid, runAsNonRoot: user.uid !== 0 },
      allowPrivilegeEscalation: false,
      capabilities: { drop: ["ALL"] },
      seccompProfile: { type: "RuntimeDefault" },
    },
  };
  const pod = {
    containers: [container],
    volumes: [{ name: "scratch", persistentVolumeClaim: { claimName: claim } }],
    nodeSelector,
    restartPolicy: "Never",
    automountServiceAccountToken: false,
    // The job has had its grace when its lease ended.
    terminationGracePeriodSeconds: 1,
  };
  const spec = {
    template: { metadata: { labels }, spec: pod },
    // Attempts are the leader's to count.
    backoffLimit: 0,
    // These two take away the Jobs of a worker that never comes back.
    activeDeadlineSeconds: Math.ceil((queueMs + lifetimeMs) / 1000),
    ttlSecondsAfterFinished: Math.ceil((2 * silenceMs) / 1000),
  };
  return { apiVersion: "batch/v1", kind: "Job", metadata: { name, labels }, spec };
}
