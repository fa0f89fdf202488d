/** The parts that Weir's custom resources share: status conditions, events and the finalizer. */
import { isDeepStrictEqual } from "node:util";
import {
  PatchStrategy,
  setHeaderOptions,
  type V1ObjectReference,
  type V1OwnerReference,
} from "@kubernetes/client-node";
import type { Logger } from "../../lib/logger.ts";
import { type Kubernetes, mergePatch } from "../client.ts";

export const weirApi = { group: "weir.io", version: "v1alpha1" } as const;
export const finalizer = "weir.io/operator";
const maxMessageLength = 1000;
const jsonPatch = setHeaderOptions("Content-Type", PatchStrategy.JsonPatch);

export interface Condition {
  readonly type: string;
  readonly status: "True" | "False";
  readonly reason: string;
  readonly message: string;
  readonly observedGeneration: number;
  readonly lastTransitionTime: string;
}

interface CommonStatus {
  observedGeneration: number;
  conditions: readonly Condition[];
}

export interface Resource<Spec = unknown, Status = object> {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: {
    readonly name: string;
    readonly namespace: string;
    readonly uid: string;
    readonly generation: number;
    readonly resourceVersion: string;
    readonly creationTimestamp: string;
    readonly deletionTimestamp?: string;
    readonly finalizers?: readonly string[];
    readonly labels?: Readonly<Record<string, string>>;
    readonly annotations?: Readonly<Record<string, string>>;
  };
  readonly spec: Spec;
  readonly status?: Partial<Status & CommonStatus>;
}

export interface OperatorContext {
  readonly kubernetes: Kubernetes;
  readonly logger: Logger;
  /** The namespaces to watch. Empty means all. */
  readonly namespaces: readonly string[];
  /** The name of the CSI driver. */
  readonly driver: string;
  /** Fires when the operator is asked to stop. */
  readonly signal: AbortSignal;
}

export function isWatched({ namespaces }: OperatorContext, namespace: string): boolean {
  return namespaces.length === 0 || namespaces.includes(namespace);
}

interface Event {
  readonly type: "Normal" | "Warning";
  readonly reason: string;
  readonly message: string;
}

/** Logs an event and records it for `kubectl describe`. Never rejects. */
export async function recordEvent(
  { kubernetes, logger }: OperatorContext,
  involvedObject: V1ObjectReference,
  { type, reason, message }: Event,
): Promise<void> {
  // Kubernetes keeps the events of cluster-wide objects in the default namespace.
  const { kind, name, namespace = "default" } = involvedObject;
  logger[type === "Normal" ? "info" : "warn"]({ kind, namespace, name, reason }, message);
  const now = new Date();
  const body = {
    metadata: { generateName: `${name}-` },
    involvedObject,
    source: { component: "weir-operator" },
    type,
    reason,
    message: message.slice(0, maxMessageLength),
    count: 1,
    firstTimestamp: now,
    lastTimestamp: now,
  };
  await kubernetes.core
    .createNamespacedEvent({ namespace, body })
    .catch((err: unknown) => logger.warn({ err }, "cannot record an event"));
}

/** One reconciliation of one resource. It collects status changes, which the controller saves. */
export class Pass<Spec, Status> {
  readonly context: OperatorContext;
  readonly resource: Resource<Spec, Status>;
  /** The next status, initially a copy of the current one. */
  readonly status: Partial<Status & CommonStatus>;
  readonly #plural: string;
  #saved: unknown;

  constructor(context: OperatorContext, plural: string, resource: Resource<Spec, Status>) {
    this.context = context;
    this.resource = resource;
    this.status = structuredClone(resource.status ?? {});
    this.#plural = plural;
    this.#saved = resource.status;
  }

  /** The reference that makes Kubernetes delete an object together with this resource. */
  get owner(): V1OwnerReference {
    const { apiVersion, kind, metadata } = this.resource;
    return { apiVersion, kind, name: metadata.name, uid: metadata.uid, controller: true };
  }

  /** Sets a condition. `reason` is one PascalCase word. Returns whether that or `isTrue` changed. */
  condition(type: string, isTrue: boolean, reason: string, message = ""): boolean {
    const common: Partial<CommonStatus> = this.status;
    const all = common.conditions ?? [];
    const old = all.find((each) => each.type === type);
    const status = isTrue ? "True" : "False";
    const next: Condition = {
      type,
      status,
      reason,
      message: message.slice(0, maxMessageLength),
      observedGeneration: this.resource.metadata.generation,
      lastTransitionTime:
        old?.status === status ? old.lastTransitionTime : new Date().toISOString(),
    };
    common.conditions = old ? all.map((each) => (each === old ? next : each)) : [...all, next];
    return old?.status !== status || old.reason !== reason;
  }

  /** Calls `recordEvent` for this resource. */
  event(type: Event["type"], reason: string, message: string): Promise<void> {
    const { apiVersion, kind, metadata } = this.resource;
    const { name, namespace, uid } = metadata;
    const subject = { apiVersion, kind, name, namespace, uid };
    return recordEvent(this.context, subject, { type, reason, message });
  }

  /** Writes the status if it changed. Call it to record an intent before acting on it. */
  async save(): Promise<void> {
    const { uid, generation } = this.resource.metadata;
    const value: unknown = JSON.parse(
      JSON.stringify({ ...this.status, observedGeneration: generation }),
    );
    if (isDeepStrictEqual(value, this.#saved)) return;
    const body = [
      { op: "test", path: "/metadata/uid", value: uid },
      { op: "add", path: "/status", value },
    ];
    await this.#api.patchNamespacedCustomObjectStatus({ ...this.#target, body }, jsonPatch);
    this.#saved = value;
  }

  /** Adds or removes the operator's finalizer, and leaves the others alone. */
  async setFinalizer(isPresent: boolean): Promise<void> {
    const { metadata } = (await this.#api.getNamespacedCustomObject(this.#target)) as Resource;
    const finalizers = (metadata.finalizers ?? []).filter((each) => each !== finalizer);
    if (isPresent) finalizers.push(finalizer);
    const { resourceVersion } = metadata;
    const body = { metadata: { uid: this.resource.metadata.uid, resourceVersion, finalizers } };
    await this.#api.patchNamespacedCustomObject({ ...this.#target, body }, mergePatch);
  }

  get #api() {
    return this.context.kubernetes.custom;
  }

  get #target() {
    const { name, namespace } = this.resource.metadata;
    return { ...weirApi, plural: this.#plural, name, namespace };
  }
}
