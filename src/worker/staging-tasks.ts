/** Writes and deletes staging objects, which hold unpersisted containers in the UFS. */
import { type Task, type TaskResult, unmountedId } from "../rpc/tasks.ts";
import type { UnderFileSystem } from "../ufs/types.ts";
import type { Attempt, TaskOptions } from "./task-executor.ts";

/** Uploads a container, readable only by the worker's own user. Resolves when it is durable. */
export async function stage(
  { taskId, mount, path, layout }: Extract<Task, { kind: "stage" }>,
  { mounts, readFile }: Pick<TaskOptions, "mounts" | "readFile">,
  attempt: Attempt,
): Promise<TaskResult> {
  attempt.permit();
  const options = { size: layout.status.size, attributes: { mode: 0o600 }, ...attempt };
  const source = readFile(layout, attempt.signal);
  const fingerprint = await mounts.use(mount).write(path, source, options);
  return { kind: "staged", taskId, fingerprint };
}

/** Deletes a staging object if it exists, also from a UFS that is no longer mounted. */
export async function deleteStaging(
  { taskId, mount, path }: Extract<Task, { kind: "deleteStaging" }>,
  { mounts }: Pick<TaskOptions, "mounts">,
  attempt: Attempt,
): Promise<TaskResult> {
  const remove = (ufs: UnderFileSystem) => ufs.delete(path, { of: "file", ...attempt });
  await (mount.id === unmountedId ? mounts.useOnce(mount, remove) : remove(mounts.use(mount)));
  return { kind: "dropped", taskId };
}
