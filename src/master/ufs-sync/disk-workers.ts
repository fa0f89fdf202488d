/** Lists a UFS through a worker that has its disks, when some workers may lack them. */
import { timeoutSignal, waitAtMost } from "../../lib/clock.ts";
import { rootMountId, type WorkerId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { LocalDisks } from "../../rpc/protocol/disks.ts";
import { type Task, unmountedId } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { StateReader } from "../metastore/types.ts";
import { type MountTimers, withMountTimeout } from "../rate-limits/mount-timeout.ts";
import type { Propose } from "../runtime/leader-loop.ts";
import { mountOf, mountTargetOf, workersOf } from "../state/core/queries.ts";
import { disksWith } from "../state/mounts/disks.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

type ListTask = Omit<Extract<Task, { kind: "listDirectory" }>, "taskId">;
export type Leader = MountTimers & {
  readonly reader: StateReader;
  readonly dispatcher: TaskDispatcher;
};

/** How long to wait for a worker to say which disks it has. It may be down. */
const surveyTimeoutMs = 3000;
const rootWaitMs = 2000;
const maxSurveyed = 16;

/**
 * Runs a listing. It is urgent even for a prefetch, because a client may start waiting for it.
 * The caller must record the `disks` of the result.
 * @throws as `TaskDispatcher.run`
 */
export async function runListing(
  leader: Leader,
  task: ListTask,
  signal: AbortSignal,
): Promise<TaskResult> {
  const first = await runWithFailover(leader, task, signal);
  if (first.kind !== "listed" || !first.disks?.some(({ path }) => path === "")) return first;
  // This is the first listing of the UFS. Suppose that it is /mnt/nfs/data, and one worker has not
  // mounted /mnt/nfs. That worker sees a bare directory on "/", and the UFS would look empty. So the
  // workers are surveyed, the deepest mount point is believed, and the listing is repeated.
  const answers = await Promise.allSettled(survey(leader, task, signal));
  const disks = answers
    .flatMap((answer) => (answer.status === "fulfilled" ? answer.value.disks : []))
    .concat(first.disks)
    .sort((a, b) => b.mountPoint.length - a.mountPoint.length);
  const mount = { ...task.mount, disks: disksWith(task.mount, disks) };
  const result = await runWithFailover(leader, { ...task, mount }, signal);
  return result.kind === "listed" ? { ...result, disks: mount.disks } : result;
}

/**
 * Records the disks of a local root UFS that has not been listed yet. Unlike other mounts, the root
 * is not checked when it is created, because no worker exists then.
 * Waits only briefly and never rejects: the first listing records the disks too.
 */
export async function recordRootDisks(leader: Leader, propose: Propose): Promise<void> {
  await waitAtMost(
    rootWaitMs,
    findAndRecordRootDisks(leader, propose).catch(() => undefined),
  );
}

async function findAndRecordRootDisks(leader: Leader, propose: Propose): Promise<void> {
  const root = mountOf(leader.reader, rootMountId);
  if (root === undefined || !capabilitiesOf(root).isHostDirectory || root.disks !== undefined)
    return;
  const signal = timeoutSignal(10 * surveyTimeoutMs);
  const mount = mountTargetOf(root);
  const task = { kind: "listDirectory", mount, path: "", after: undefined, limit: 0 } as const;
  const result = await runListing(leader, { ...task, findsDisks: "all" }, signal);
  const disks = (result.kind === "listed" && result.disks) || [];
  // "/" cannot be unmounted, and a worker that starts later may have the real disk.
  if (disks.every(({ mountPoint }) => mountPoint === "/")) return;
  await propose([{ kind: "recordDisks", mount: root.id, disks }], signal);
}

async function runWithFailover(
  leader: Leader,
  task: ListTask,
  signal: AbortSignal,
): Promise<TaskResult> {
  const result = await leader.dispatcher.run(task, { urgent: true }, signal);
  const isUnavailable = result.kind === "failed" && result.code === "Unavailable";
  if (!isUnavailable || task.mount.disks === undefined) return result;
  const able = await Promise.any(survey(leader, task, signal)).catch(() => undefined);
  if (able === undefined) return result;
  return leader.dispatcher.run(task, { urgent: true, only: able.worker }, signal);
}

/** Asks workers to open the task's directory. The promise of a worker that cannot is rejected. */
function survey(
  leader: Leader,
  { kind, mount, path, findsDisks }: ListTask,
  signal: AbortSignal,
): Promise<{ worker: WorkerId; disks: LocalDisks }>[] {
  const { reader, dispatcher } = leader;
  // Leave out the test write of a new mount.
  const target = mount.id === unmountedId ? { ...mount, readOnly: true } : mount;
  const probe = { kind, mount: target, path, after: undefined, limit: 0, findsDisks };
  const timeout = { mount: mount.id, timeoutMs: surveyTimeoutMs };
  const live = workersOf(reader).filter(({ state }) => state === "live");
  return (live.length < 2 ? [] : live.slice(0, maxSurveyed)).map(async ({ id: worker }) => {
    const result = await withMountTimeout(leader, timeout, signal, (limit) =>
      dispatcher.run(probe, { urgent: true, only: worker }, limit),
    );
    if (result.kind === "listed") return { worker, disks: result.disks ?? [] };
    if (result.kind === "failed" && result.code === "NotFound") return { worker, disks: [] };
    throw new Error(`Worker ${worker} cannot list the directory`);
  });
}
