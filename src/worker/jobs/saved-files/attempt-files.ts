/** Runs an attempt with its checkpoint directory, and saves its files if it fails. */
import { join } from "node:path";
import { withTimeout } from "../../../lib/abort.ts";
import { sleepOn, systemClock } from "../../../lib/clock.ts";
import { hasCode, toWeirError } from "../../../lib/errors.ts";
import { writerTestFor } from "../../../lib/os/open-writers.ts";
import { savedPath } from "../../../lib/reserved-names.ts";
import { openFilesHere, openFilesOnNode } from "../../../lineage/open-files.ts";
import type { JobAttempt, JobOutcome, JobRunner } from "../../../lineage/runner.ts";
import type { MasterConnection } from "../../../rpc/leader-discovery/master-connection.ts";
import { lostInputCodes } from "../../../rpc/protocol/lineage/saved-files.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { RunJobTask } from "../../../rpc/protocol/tasks.ts";
import type { AttemptModules } from "../modules.ts";
import type { ScratchSpace } from "../scratch-space.ts";
import { CheckpointDirectory } from "./checkpoint-directory.ts";
import { saveFailureFiles } from "./failure-files.ts";
import type { SavedStore } from "./store.ts";

const pollMs = 1000;
/** A save that is running when the job ends, and the last one, get this long together. */
const lastSaveMs = 600_000;
const keepDeadlineMs = 60_000;

export interface SavingOptions {
  readonly masters: Pick<MasterConnection, "call">;
  readonly saved: SavedStore;
  readonly runner: JobRunner;
}

interface Run {
  readonly task: RunJobTask;
  readonly attempt: JobAttempt;
  readonly space: ScratchSpace;
  readonly imports: AttemptModules;
  /** Aborted with the error of a failed read of a mounted input, which also ends the attempt. */
  readonly reads: AbortSignal;
}

/**
 * Calls `run` with the attempt. A failure to save is noted in the job's log, and changes no result.
 * @throws as `run`; WeirError if the checkpoint cannot be restored now
 */
export async function withSavedFiles(
  parts: Run,
  options: SavingOptions,
  run: (attempt: JobAttempt) => Promise<JobOutcome>,
): Promise<JobOutcome> {
  const { task, attempt, reads } = parts;
  const { logPath, saving } = task;
  if (logPath === undefined || saving === undefined) return run(attempt);
  const saver = task.job.resumable ? await startSaver(parts, options) : undefined;
  const saveFiles = async () => {
    const index = savedPath(logPath, "failure");
    const target = { store: options.saved, index, maxBytes: saving.failureBytes };
    await saveFailureFiles(attempt, target).catch((error: unknown) =>
      note(attempt, `cannot keep the job's files (${toWeirError(error, "Cannot save").code})`),
    );
  };
  let lastSave: Promise<void> | undefined, files: Promise<void> | undefined;
  // The checkpoint is saved first, because a preempted host may not last for both.
  const saveCheckpoint = (exitCode: number | undefined) => (lastSave ??= saver?.finish(exitCode));
  const onFailure: NonNullable<JobAttempt["onFailure"]> = async (exitCode, error) => {
    await saveCheckpoint(exitCode);
    // The leader keeps no files of an attempt that was only interrupted.
    const isInterrupted = reads.aborted
      ? !hasCode(reads.reason, "JobFailed", ...lostInputCodes)
      : attempt.signal.aborted || hasCode(error, "Unavailable");
    if (!isInterrupted) await (files ??= saveFiles());
  };
  try {
    return await run({ ...attempt, checkpointDirectory: saver?.path, onFailure });
  } catch (error) {
    // A job that has exited with 0 can still have omitted an output.
    if (hasCode(error, "JobFailed")) await onFailure(0);
    // The leader's error will be about the input, and will not mention this attempt.
    if (hasCode(reads.reason, ...lostInputCodes)) {
      const hint = `weir lineage show ${task.lineage} --failed --save DIR fetches its log and files`;
      note(attempt, `stopped the job, because an input has changed or is gone. Hint: ${hint}`);
    }
    throw error;
  } finally {
    await saver?.stop();
  }
}

/** Restores the checkpoint directory, and saves it until `finish` or `stop` is called. */
async function startSaver(
  { task, attempt, space, imports }: Run,
  { masters, saved, runner }: SavingOptions,
) {
  const { lineage, epoch, owner, outputs } = task;
  const { checkpointBytes: maxBytes, resumesFrom: from } = task.saving!;
  const { root, user } = attempt;
  const path = join(root, "checkpoint");
  const place = { uid: owner.uid, isAdmin: owner.isAdmin, path: outputs[0]!.path };
  const keep = async (signal: AbortSignal) => {
    const limits = { deadlineMs: keepDeadlineMs, idempotent: true, signal };
    return (await masters.call(masterApi.keepCheckpoint, { lineage, epoch, place }, limits)).isKept;
  };
  const index = savedPath(task.logPath!, "checkpoint");
  // Even a local file system does not know the writers on the nodes to which it is exported.
  const writers = runner.showsMount
    ? { hasWriter: await writerTestFor(root), listOpenFiles: openFilesHere(path) }
    : { hasWriter: () => undefined, listOpenFiles: await openFilesOnNode(path, user) };
  const target = { store: saved, index, maxBytes, imports, keep };
  const directory = await CheckpointDirectory.create(
    { path, root, user, ...target, ...writers, note: (text) => note(attempt, text) },
    { from, space, signal: attempt.signal },
  );
  const [ended, stopped] = [new AbortController(), new AbortController()];
  const polling = (async () => {
    for (let pauseMs = pollMs; ;) {
      await sleepOn(systemClock, pauseMs, ended.signal);
      if (ended.signal.aborted) return;
      const beganMs = performance.now();
      await directory.save(stopped.signal);
      // A large directory takes at most half of the time.
      pauseMs = Math.max(pollMs, performance.now() - beganMs);
    }
  })();
  const stop = () => {
    ended.abort();
    stopped.abort();
    return polling;
  };
  const finish = (exitCode: number | undefined) =>
    withTimeout(lastSaveMs, undefined, async (signal) => {
      signal.addEventListener("abort", () => void stop());
      ended.abort();
      await polling;
      await directory.save(signal, { exitCode });
    });
  return { path, finish, stop };
}

function note({ log }: JobAttempt, text: string): void {
  log?.write("stderr", Buffer.from(`weir: ${text}\n`));
}
