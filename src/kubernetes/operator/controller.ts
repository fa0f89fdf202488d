/**
 * The reconciliation loop. It polls instead of watching: most of the state that matters, such as
 * Raft membership and cached bytes, is inside Weir, where no Kubernetes watch would see it change.
 *
 * 1. A resource has at most one pass at a time, which sees the status that the previous one saved.
 * 2. A slow or failing resource does not delay the others.
 */
import { sleepOn, systemClock } from "../../lib/clock.ts";
import { backoffMs } from "../../lib/retry/retry.ts";
import { kubernetesError } from "../client.ts";
import { finalizer, type OperatorContext, Pass, type Resource, weirApi } from "./resource.ts";

export const pollMs = 2000;
/** Also the longest pause after a failure: a user who has repaired the cause is waiting. */
const idleMs = 30_000;

/** If a method throws, the error becomes a false `Ready` condition and an event, and is retried. */
export interface Controller<Spec, Status> {
  readonly plural: string;
  /** Lists the resources to reconcile. Default: those in the watched namespaces. */
  readonly list?: () => Promise<Resource<Spec, Status>[]>;
  /** Takes a bounded step towards the spec. Returns the delay in milliseconds until the next. */
  reconcile(pass: Pass<Spec, Status>): Promise<number>;
  /** Runs repeatedly after deletion was requested. Returns true once the resource may go. */
  finalize?(pass: Pass<Spec, Status>): Promise<boolean>;
}

/** Lists the resources of one kind in the watched namespaces. */
export async function listResources<Spec, Status>(
  { kubernetes, namespaces }: OperatorContext,
  plural: string,
): Promise<Resource<Spec, Status>[]> {
  const api = kubernetes.custom;
  const kind = { ...weirApi, plural };
  const lists = (await Promise.all(
    namespaces.length === 0
      ? [api.listClusterCustomObject(kind)]
      : namespaces.map((namespace) => api.listNamespacedCustomObject({ ...kind, namespace })),
  )) as { items: Resource<Spec, Status>[] }[];
  return lists.flatMap(({ items }) => items);
}

/** The reconciliation of one object. */
export interface Task {
  /** Identifies the object from one listing to the next. */
  readonly key: string;
  /** The JSON values whose change starts a pass at once. */
  readonly inputs: readonly unknown[];
  /** Returns the delay until the next pass, or undefined if this one failed. Never rejects. */
  readonly run: () => Promise<number | undefined>;
}

interface Schedule {
  inputs: string;
  dueMs: number;
  /** When the last pass ended. Infinite while one runs. */
  endedMs: number;
  failures: number;
}

/** Reconciles all resources of one kind until `context.signal` fires. */
export function runController<Spec, Status>(
  context: OperatorContext,
  controller: Controller<Spec, Status>,
): Promise<void> {
  const { plural, list = () => listResources<Spec, Status>(context, plural) } = controller;
  return runTasks(context, { plural, everyMs: pollMs, maxStarts: Infinity }, async () =>
    (await list()).map((resource) => {
      const { uid, generation, deletionTimestamp, annotations } = resource.metadata;
      const run = () => runPass(controller, new Pass(context, plural, resource));
      return { key: uid, inputs: [generation, deletionTimestamp, annotations], run };
    }),
  );
}

/**
 * Calls `list` repeatedly until `signal` fires. Each time, starts up to `maxStarts` of the tasks
 * that are due, beginning with new and changed ones.
 */
export async function runTasks(
  { signal, logger }: Pick<OperatorContext, "signal" | "logger">,
  { plural, everyMs, maxStarts }: { plural: string; everyMs: number; maxStarts: number },
  list: () => Promise<Task[]>,
): Promise<void> {
  const schedules = new Map<string, Schedule>();
  const policy = { firstMs: everyMs, maxMs: idleMs };
  for (;;) {
    await sleepOn(systemClock, everyMs, signal);
    if (signal.aborted) return;
    const listedMs = performance.now();
    const tasks = await list().catch((err: unknown) =>
      logger.warn({ err, plural }, "cannot list resources"),
    );
    if (tasks === undefined) continue;
    const keys = new Set(tasks.map(({ key }) => key));
    for (const [key, { endedMs }] of schedules) {
      if (!keys.has(key) && endedMs !== Infinity) schedules.delete(key);
    }
    const due = tasks.flatMap((task) => {
      const inputs = JSON.stringify(task.inputs);
      const schedule = schedules.get(task.key) ?? { inputs, dueMs: 0, endedMs: 0, failures: 0 };
      schedules.set(task.key, schedule);
      if (schedule.endedMs > listedMs) return [];
      if (schedule.inputs !== inputs) Object.assign(schedule, { inputs, dueMs: 0 });
      return schedule.dueMs > listedMs + everyMs ? [] : [{ task, schedule }];
    });
    due.sort((a, b) => a.schedule.dueMs - b.schedule.dueMs);
    for (const { task, schedule } of due.slice(0, maxStarts)) {
      schedule.endedMs = Infinity;
      void task.run().then((delayMs) => {
        schedule.failures = delayMs === undefined ? schedule.failures + 1 : 0;
        schedule.endedMs = performance.now();
        schedule.dueMs = schedule.endedMs + (delayMs ?? backoffMs(policy, schedule.failures - 1));
      });
    }
  }
}

/** Returns the delay until the next pass, or undefined if this one failed. Never rejects. */
async function runPass<Spec, Status>(
  controller: Controller<Spec, Status>,
  pass: Pass<Spec, Status>,
): Promise<number | undefined> {
  const { name, deletionTimestamp, finalizers = [] } = pass.resource.metadata;
  const isHeld = finalizers.includes(finalizer);
  try {
    if (deletionTimestamp === undefined) {
      if (controller.finalize !== undefined && !isHeld) await pass.setFinalizer(true);
      const delayMs = await controller.reconcile(pass);
      await pass.save();
      return delayMs;
    }
    if (!isHeld) return idleMs;
    const isDone = await finalize(controller, pass);
    await (isDone ? pass.setFinalizer(false) : pass.save());
    return pollMs;
  } catch (thrown) {
    const { code, message } = kubernetesError(thrown, `Cannot reconcile "${name}"`);
    const old = pass.resource.status?.conditions?.find(({ type }) => type === "Ready");
    pass.condition("Ready", false, code, message);
    if (old?.reason !== code || old.observedGeneration !== pass.resource.metadata.generation) {
      await pass.event("Warning", code, message);
    }
    await pass
      .save()
      .catch((err: unknown) => pass.context.logger.warn({ err, name }, "cannot save a status"));
    return undefined;
  }
}

/**
 * Runs the finalizer, and ignores its errors if the namespace is being deleted. The operator loses
 * its permissions in such a namespace, so retrying would only block the deletion.
 */
async function finalize<Spec, Status>(
  controller: Controller<Spec, Status>,
  pass: Pass<Spec, Status>,
): Promise<boolean> {
  try {
    return (await controller.finalize?.(pass)) ?? true;
  } catch (thrown) {
    const name = pass.resource.metadata.namespace;
    const { status } = await pass.context.kubernetes.core.readNamespace({ name });
    if (status?.phase === "Terminating") return true;
    throw thrown;
  }
}
