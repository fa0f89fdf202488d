/**
 * Runs a recorded job once: copies its inputs to local files, runs it, and stores its outputs as
 * dirty block files. The outputs stay invisible until the leader commits this attempt.
 */
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { stageCode } from "../../lineage/code-tree.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { FileLayout, Job } from "../../rpc/protocol/namespace.ts";
import type { RunJobTask, TaskResult } from "../../rpc/protocol/tasks.ts";
import { attemptLeader } from "./attempt-leader.ts";
import { collectOutputs } from "./collect-outputs.ts";
import { type OutputStorage, OutputStore } from "./output-store.ts";
import { inputTime, stageInputs } from "./stage-inputs.ts";
import { type JobUsers, userFor } from "./job-user.ts";
import { createJobDirectories } from "./staging-paths.ts";
import { type JobTreeOptions, runInTree } from "./traced-job.ts";
import type { ScratchSweeper } from "./scratch-sweeper.ts";

export interface JobOptions extends JobTreeOptions, JobUsers, OutputStorage {
  readonly masters: Pick<MasterConnection, "call">;
  /** The path under which this worker can show a job its files as if Weir were mounted there. */
  readonly jobMountPoint?: string | undefined;
  /** Parent of the per-attempt directories. */
  readonly scratchDir: string;
  readonly sweeper: ScratchSweeper;
  readonly readFile: (layout: FileLayout, signal: AbortSignal) => AsyncIterable<Uint8Array>;
}

/**
 * Runs the job once.
 * @throws WeirError if fetching the inputs, starting the job or storing its outputs fails
 */
export async function runJob(
  task: RunJobTask,
  options: JobOptions,
  signal: AbortSignal,
): Promise<TaskResult> {
  const { job, owner } = task;
  const user = userFor(owner, options);
  requireMountPoint(job, options);
  const root = join(options.scratchDir, String(task.epoch));
  const beganMs = performance.now();
  try {
    const places = await createJobDirectories(root, task);
    const leader = attemptLeader(options.masters, task, signal);
    const inputs = await stageInputs(task.inputs, places.inputs, { ...options, leader, signal });
    const attempt = { job, user, ...places, inputs, signal };
    await stageCode(attempt, await leader.codeFiles(), inputTime);
    const hasChecksums = task.outputs.every(({ hash }) => hash !== undefined);
    const ran =
      job.mount === undefined
        ? await options.runner.run(attempt)
        : await runInTree(attempt, { ...options, owner, hasChecksums });
    const { taskId, lineage, epoch } = task;
    const answer = { kind: "jobDone", taskId, lineage, epoch, ...ran } as const;
    if (ran.exitCode !== 0) return { ...answer, outputs: undefined };
    const store = new OutputStore(options, epoch, signal);
    const collection = { ...attempt, store, leader, durationMs: ran.durationMs };
    return { ...answer, outputs: await collectOutputs(task.outputs, collection) };
  } finally {
    await options.sweeper.remove(root, performance.now() - beganMs);
  }
}

/**
 * Rejects any mount point but the configured one. Otherwise a job could mount its own files over
 * system programs that root runs.
 */
function requireMountPoint({ mount }: Job, { jobMountPoint }: JobOptions): void {
  if (mount === undefined || mount.point === jobMountPoint) return;
  const reason =
    jobMountPoint === undefined
      ? "this worker's job runner does not support mount points"
      : `this worker supports only "${jobMountPoint}" (fuse.mountPoint)`;
  throw new WeirError("NotSupported", `Cannot mount job files at "${mount.point}": ${reason}`);
}
