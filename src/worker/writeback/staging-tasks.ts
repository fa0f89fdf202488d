/**
 * Writes and deletes staging objects: temporary copies of dirty block files in the UFS, which let
 * workers free the space before the file is written back.
 */
import { randomUUID } from "node:crypto";
import { stagingPath } from "../../lib/reserved-names.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { type Task, unmountedId } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import type { Attempt } from "../mounts/attempt.ts";
import type { UfsMounts } from "../mounts/ufs-mounts.ts";
import type { FileSources } from "./actions.ts";
import type { StageOutput } from "../jobs/output-store.ts";

/** Only the worker's own user may read a staging object. */
const attributes = { mode: 0o600 };
const masterDeadlineMs = 30_000;

interface StagingOptions extends Pick<FileSources, "readFile"> {
  readonly mounts: Pick<UfsMounts, "use" | "useOnce">;
}

export function outputStager(
  masters: MasterConnection,
  mounts: StagingOptions["mounts"],
  clusterId: () => string,
): StageOutput {
  return async (output, source, { size, signal }) => {
    const path = stagingPath(randomUUID(), clusterId());
    const limits = { deadlineMs: masterDeadlineMs, idempotent: true, signal };
    const { mount } = await masters.call(masterApi.stageOutput, { ...output, path }, limits);
    return mounts.use(mount, "writeback").write(path, source, { size, attributes, signal });
  };
}

/** Uploads a block file. Resolves when it is durable. */
export async function stage(
  { taskId, mount, path, layout }: Extract<Task, { kind: "stage" }>,
  { mounts, readFile }: StagingOptions,
  attempt: Attempt,
): Promise<TaskResult> {
  attempt.permit();
  const options = { size: layout.status.size, attributes, ...attempt };
  const source = readFile(layout, attempt.signal);
  const fingerprint = await mounts.use(mount, "writeback").write(path, source, options);
  return { kind: "staged", taskId, fingerprint };
}

/** Deletes a staging object if it exists, also from a UFS that is no longer mounted. */
export async function deleteStaging(
  { taskId, mount, path }: Extract<Task, { kind: "deleteStaging" }>,
  { mounts }: Pick<StagingOptions, "mounts">,
  attempt: Attempt,
): Promise<TaskResult> {
  const remove = (ufs: UnderFileSystem) => ufs.delete(path, { of: "file", ...attempt });
  await (mount.id === unmountedId
    ? mounts.useOnce(mount, remove)
    : remove(mounts.use(mount, "writeback")));
  return { kind: "dropped", taskId };
}
