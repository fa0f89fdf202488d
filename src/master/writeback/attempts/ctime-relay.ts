/**
 * Passes the records of local files' ctimes (lib/own-ctimes.ts) between the metastore and write-back tasks.
 *
 * Operations on two names of a file may run at once. On two workers, each would take the other's ctime for
 * an outside change. So all tasks that may change a file with hard links go to one worker.
 *
 * If an election has lost a result, its worker still has the record, and so gets the retry.
 */
import { batchesOf } from "../../../lib/collections/batches.ts";
import type { WorkerId } from "../../../lib/ids.ts";
import type { CtimeRecord } from "../../../lib/own-ctimes.ts";
import { anyLayer } from "../../../lib/ufs-capabilities.ts";
import {
  actionsOf,
  basesOf,
  keepingOpsOf,
  localFilesOf,
} from "../../../rpc/protocol/worker/local-files.ts";
import type { TaskResult } from "../../../rpc/protocol/worker/task-results.ts";
import type { UfsAction } from "../../../rpc/protocol/worker/ufs-actions.ts";
import type { LeaderContext } from "../../runtime/leader-loop.ts";
import { clusterOf, mountOf, workersOf } from "../../state/core/queries.ts";
import { ctimeRecordOf } from "../../state/writeback/ctime-records.ts";
import type { NewTask, Placement, TaskDispatcher } from "../../workers/task-dispatcher.ts";

/** Kept small, because applying an entry blocks the event loop. */
const recordsPerEntry = 500;

type Options = LeaderContext & { readonly dispatcher: TaskDispatcher };
type WritebackTask = Extract<NewTask, { kind: "writebackOp" }>;

/**
 * Runs a write-back task, and returns its result once the records in it are committed. With `isUnpinned`,
 * any worker may run it, because the usual one may lack a disk.
 * @throws WeirError as `TaskDispatcher.run` and `propose`
 */
export async function runWriteback(
  options: Options,
  task: WritebackTask,
  placement: Placement,
  { isUnpinned = false } = {},
): Promise<TaskResult> {
  const { reader, dispatcher, leaderTerm } = options;
  const isLocal = anyLayer(mountOf(reader, task.mount.id), (can) => can.hasCtimeFingerprint);
  if (!isLocal || clusterOf(reader)!.version < 18)
    return dispatcher.run(task, placement, leaderTerm.signal);
  const ctimes = recordsFor(options, task);
  const isPinned = !isUnpinned && (ctimes.length > 0 || actionsOf(task).some(mayChangeLinks));
  const only = isPinned ? workerForLinks(options, task) : undefined;
  const former = isUnpinned ? undefined : dispatcher.formerWorkerOf(earlierOpsOf(task));
  const prefer = former !== undefined && { prefer: [former] };
  // While the task waits for a slot, another may change its file, and the worker may then be restarted.
  const refresh: Placement["refresh"] = ({ taskId }) => ({
    ...task,
    taskId,
    ctimes: recordsFor(options, task),
  });
  const result = await dispatcher.run(
    { ...task, ctimes },
    { ...placement, refresh, ...prefer, ...(only !== undefined && { only, prefer: [] }) },
    leaderTerm.signal,
  );
  if ("ctimes" in result && result.ctimes !== undefined) await store(options, result.ctimes);
  return result;
}

async function store({ propose, leaderTerm }: Options, all: readonly CtimeRecord[]): Promise<void> {
  for (const records of batchesOf(all, recordsPerEntry))
    await propose([{ kind: "recordCtimes", records }], leaderTerm.signal);
}

/** Returns the operations whose earlier attempt may have changed a ctime that the task compares. */
function earlierOpsOf(task: WritebackTask): number[] {
  const bases = actionsOf(task).flatMap(basesOf);
  const unconfirmed = bases.flatMap((base) => [
    base?.updateOp,
    ...(base?.uploads ?? []).map(({ op }) => op),
  ]);
  return [...keepingOpsOf(task), ...unconfirmed.filter((op) => op !== undefined)];
}

function recordsFor({ reader }: Options, task: WritebackTask): CtimeRecord[] {
  return localFilesOf(task).flatMap((file) => ctimeRecordOf(reader, file) ?? []);
}

function mayChangeLinks(action: UfsAction): boolean {
  if (action.kind === "persist" && action.layout.status.nlink > 1) return true;
  const bases = basesOf(action);
  // A hidden file has no base version, and may be a link of any other.
  const deletesFiles =
    action.kind === "deleteFiles" || (action.kind === "delete" && action.of === "file");
  return bases.some((base) =>
    base === undefined
      ? deletesFiles
      : (base.hasUnknownLinks ?? base.copyOf ?? base.linked ?? base.linkTo) !== undefined,
  );
}

function workerForLinks(
  { reader, dispatcher }: Options,
  task: WritebackTask,
): WorkerId | undefined {
  return workersOf(reader)
    .map(({ id }) => id)
    .sort((one, other) => one - other)
    .find((id) => dispatcher.isResponsive(id, task.mount.id));
}
