/**
 * Runs a recorded job once: provides its inputs as local files, runs it, and stores its outputs as
 * dirty block files. The outputs stay invisible until the leader commits this attempt.
 */
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { allowInputAsProgram } from "../../lineage/attempt-steps.ts";
import { stageCode } from "../../lineage/code-tree.ts";
import { watchImports } from "../../lineage/import-report.ts";
import { hidesImports } from "../../lineage/isolated-python.ts";
import type { JobAttempt, OutputSink } from "../../lineage/runner.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import type { RunJobTask } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { textOf } from "../../ufs/paths.ts";
import { attemptLeader } from "./attempt-leader.ts";
import { collectOutputs } from "./collect-outputs.ts";
import { AttemptModules } from "./modules.ts";
import { OutputLinks } from "./output-links.ts";
import { type OutputStorage, OutputStore } from "./output-store.ts";
import { inputTime, stageInputs } from "./stage-inputs.ts";
import { type JobUsers, userFor } from "./job-user.ts";
import { baseOf, createJobDirectories } from "./staging-paths.ts";
import { type JobTreeOptions, runInTree } from "./traced-job.ts";
import { ScratchSpace } from "./scratch-space.ts";
import type { ScratchSweeper } from "./scratch-sweeper.ts";
import { copyOutputs, requireSameOutputs } from "./copy-outputs.ts";
import { type SavingOptions, withSavedFiles } from "./saved-files/attempt-files.ts";
import { readMetrics } from "./metrics-file.ts";
import { noteReadOnly } from "./inputs/input-mounts.ts";
import type { InputSources } from "./inputs/input-reader.ts";
import type { Logger } from "../../lib/logger.ts";
import { runtimeOf } from "./runtime.ts";
import type { Generations } from "../data-sets/generations.ts";

export interface JobOptions
  extends JobTreeOptions,
    JobUsers,
    OutputStorage,
    SavingOptions,
    Omit<InputSources, "leader" | "signal"> {
  readonly masters: Pick<MasterConnection, "call">;
  /** The path under which this worker can show a job its files as if Weir were mounted there. */
  readonly jobMountPoint?: string | undefined;
  /** Parent of the per-attempt directories. */
  readonly scratchDir: string;
  readonly sweeper: ScratchSweeper;
  readonly mountInputs: boolean;
  readonly logger: Logger;
  readonly log?: OutputSink | undefined;
  readonly generations: Pick<Generations, "with" | "read" | "select">;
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
  if (task.copies !== undefined) return copyRun(task, options, signal);
  const { job, owner } = task;
  const user = userFor(owner, options);
  requireMountPoint(job, options);
  const runtime = await runtimeOf(task, options);
  const root = join(options.scratchDir, String(task.epoch));
  const beganMs = performance.now();
  const ended = new AbortController();
  try {
    const locations = await createJobDirectories(root, task);
    const leader = attemptLeader(options.masters, task, signal);
    const space = new ScratchSpace(root, options.sweeper);
    const requireSpace = (bytes: number) => space.require(bytes);
    const weirPaths = {
      inputs: task.inputs.map((each) => textOf(baseOf(each))),
      outputs: task.outputs.map((each) => textOf(baseOf(each))),
    };
    const reads = new AbortController();
    const unstaged = {
      job: await watchImports({ job: { ...job, image: runtime?.image }, root, user }),
      user,
      ...locations,
      weirPaths,
      signal: AbortSignal.any([signal, reads.signal]),
      log: options.log,
    };
    const stagingMs = performance.now();
    let startedMs = stagingMs;
    const { copyable, tree, ...staged } = await stageInputs(task.inputs, unstaged, {
      ...options,
      leader,
      signal: AbortSignal.any([unstaged.signal, ended.signal]),
      requireSpace,
      mountProblem: mountProblemOf(options),
      onFailure: (error) => reads.abort(error),
    }).catch((error: unknown) => space.rethrow(error));
    const links = new OutputLinks({ ...unstaged, ...staged }, tree);
    const onSuccess = () =>
      links.copyLinkedFiles(requireSpace).catch((error: unknown) => space.rethrow(error));
    const attempt = { ...unstaged, ...staged, onSuccess };
    const code = await leader.codeFiles();
    await stageCode(attempt, code, inputTime);
    await allowInputAsProgram(attempt);
    const hasChecksums = task.outputs.every(({ hash }) => hash !== undefined);
    const run = (saving: JobAttempt) => {
      startedMs = performance.now();
      return job.mount === undefined
        ? options.runner.run(saving)
        : runInTree(saving, { ...options, owner, hasChecksums });
    };
    const imports = new AttemptModules(attempt, task.listsModules ? options.runner : undefined);
    if (task.listsModules && hidesImports(job, code)) imports.markIncomplete();
    const parts = { task, attempt, space, imports, reads: reads.signal };
    const running = withSavedFiles(parts, options, run);
    // A failed read of an input cancels the program, and is the real cause.
    const ran = await running.finally(() => reads.signal.throwIfAborted());
    const { taskId, lineage, epoch } = task;
    const { exitCode, durationMs } = ran;
    const answer = { kind: "jobDone", taskId, lineage, epoch, exitCode, durationMs } as const;
    const ioWith = (outputMs: number) => {
      if (task.reportsIo !== true) return undefined;
      // The kernel may have read ahead for a program that had ended.
      const readMs = Math.min(durationMs, Math.round(staged.inputMounts?.waited.totalMs ?? 0));
      return { inputMs: Math.round(startedMs - stagingMs), readMs, outputMs: Math.round(outputMs) };
    };
    if (exitCode !== 0) {
      await space.noteIfFull(options.log);
      noteReadOnly(copyable, exitCode, options.log);
      return { ...answer, outputs: undefined, io: ioWith(0) };
    }
    const store = new OutputStore(options, epoch, signal);
    const collection = { ...attempt, store, leader, durationMs, outerTarget: links.targetOf };
    const { modules, unrecordedCode } = await imports.summary();
    const storingMs = performance.now();
    const outputs = await collectOutputs(task.outputs, collection);
    const io = ioWith(performance.now() - storingMs);
    const metrics = await readMetrics(task, attempt);
    const software = modules && { image: runtime?.image, packages: runtime?.packages, modules };
    return { ...answer, unrecordedCode, outputs, metrics, runtime: software ?? runtime, io };
  } finally {
    ended.abort(new WeirError("Cancelled", "The job has ended"));
    await options.sweeper.remove(root, performance.now() - beganMs);
  }
}

function mountProblemOf({ runner, mountInputs }: JobOptions): string | undefined {
  if (runner.showsMount !== true) return "the job runs on another host";
  return mountInputs ? undefined : "worker.mountInputs is off";
}

/** Stores copies of an earlier run's outputs. No program runs, so nothing needs a sandbox. */
async function copyRun(
  task: RunJobTask,
  options: JobOptions,
  signal: AbortSignal,
): Promise<TaskResult> {
  const { taskId, lineage, epoch } = task;
  const root = join(options.scratchDir, String(epoch));
  const beganMs = performance.now();
  try {
    const job = { ...task.job, mount: undefined };
    const locations = { ...(await createJobDirectories(root, { ...task, job })), user: undefined };
    const leader = attemptLeader(options.masters, task, signal);
    await copyOutputs(locations.outputs, { ...options, leader, signal }).catch((error: unknown) =>
      new ScratchSpace(root, options.sweeper).rethrow(error),
    );
    const durationMs = Math.round(performance.now() - beganMs);
    const store = new OutputStore(options, epoch, signal);
    const outputs = await collectOutputs(task.outputs, {
      ...locations,
      signal,
      store,
      leader,
      durationMs,
      // These links were checked when the job made them.
      outerTarget: (_, link) => Promise.resolve(link),
    });
    requireSameOutputs(task, outputs);
    const result = {
      exitCode: 0,
      durationMs,
      stderrTail: "",
      outputs,
      metrics: await readMetrics(task, locations),
    };
    return { kind: "jobDone", taskId, lineage, epoch, ...result };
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
