/**
 * Commands for attempts, the individual runs of a job. All outputs become visible atomically.
 *
 * Invariants
 * 1. A lineage has at most one running attempt, and only that attempt may commit. It is identified
 *    by its `epoch`, which is also the write id of its outputs.
 * 2. A rerun restores an output only if its bytes equal those recorded. An output that differs (has
 *    "diverged") stays hidden until the user accepts it, and then replaces the recorded output as a
 *    new inode.
 */
import type { InodeId, LineageId, WriteId } from "../../../../lib/ids.ts";
import type { Failure } from "../../../../rpc/protocol/command-result.ts";
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import type { LineageOutput } from "../../../../rpc/protocol/lineage/jobs.ts";
import { requireHolders } from "../../extents/block-files.ts";
import { validationErrorOf } from "../../extents/extents.ts";
import { requireNoOtherLease } from "../../content/leases.ts";
import { type Context, refuse, requireValid } from "../../context/context.ts";
import type { Lineage } from "../../core/records/lineage.ts";
import { inodeOf, isReachable, workerOf } from "../../core/queries.ts";
import { isRepeatable } from "../../core/lineage-queries.ts";
import { persistFile } from "../../writeback/queue.ts";
import { discard, removeHidden } from "./hidden-outputs.ts";
import { requireExpanded } from "../../lineage/input-commands.ts";
import { attemptInputsOf } from "../../lineage/inputs.ts";
import { dropCheckpoint, keepFailure } from "../../lineage/kept-attempts.ts";
import { releaseOutput } from "../../lineage/output-work.ts";
import {
  isHiddenOutput,
  needsContent,
  outputsToPublish,
  outputLinkOf,
  stagedOutputOf,
  versionsOf,
} from "../../lineage/outputs.ts";
import {
  ended,
  putLineage,
  requireAttempt,
  requireLineage,
  requireLive,
  setVersions,
  trimAttempts,
} from "../../lineage/records.ts";
import { requireFilled, storeContent } from "./staging.ts";
import { requireUnchanged, switchOutput } from "./switch.ts";
import { addRun, tagReplaced } from "./history.ts";
import { inheritRights } from "./output-rights.ts";
import { noHistory } from "../../../../rpc/protocol/lineage/history.ts";
import { uploadOpOf } from "../../core/file-states.ts";

type Commit = CommandOf<"commitAttempt">;

/**
 * Starts an attempt to run the job, and returns the attempt's id (`epoch`) in `writeId`. Fails with
 * `Busy` if an attempt is running, or with `JobFailed` if the job has failed permanently.
 */
export function startAttempt(
  context: Context,
  command: CommandOf<"startAttempt">,
): ResultOf<"startAttempt"> {
  const lineage = requireLineage(context, command.lineage);
  if (lineage.running !== undefined) {
    refuse("Busy", `the job is already running (attempt ${lineage.running.epoch})`);
  }
  if (lineage.state === "failed") refuse("JobFailed", `it failed ${lineage.failures} times`);
  if (workerOf(context.state, command.worker) === undefined) {
    refuse("NotFound", `no worker ${command.worker} is registered`);
  }
  requireExpanded(lineage);
  requireUnarchived(command.lineage, lineage);
  const epoch = context.position as number as WriteId;
  const { worker, logPath } = command;
  const { sec, nsec } = context.wallTime;
  const startedWallMs = sec * 1000 + Math.floor(nsec / 1e6);
  const { inputDigests, source, isRerun } = command;
  const run = source && requireLineage(context, source);
  if (run && isRerun !== true) requireUnarchived(source, run);
  const history = { ...(lineage.history ?? noHistory), inputDigests, source, isRerun };
  putLineage(context, command.lineage, {
    ...lineage,
    ...(!lineage.committed && { history, inputs: attemptInputsOf(context.state, lineage) }),
    state: "running",
    resumeKey: command.resumeKey,
    attempts: trimAttempts(context, lineage),
    running: { epoch, worker, startedMs: context.clusterTimeMs, logPath, startedWallMs },
  });
  return { writeId: epoch };
}

/** A run may be archived while an attempt that would rerun or copy it waits for a worker. */
function requireUnarchived(id: LineageId, { history }: Lineage): void {
  if (history?.isArchived === true) refuse("Stale", `the outputs of run ${id} are no longer kept`);
}

/**
 * Makes all outputs of an attempt visible atomically, skipping files that were removed or
 * overwritten. Fails with `Corrupt` if an output differs from that of the first successful run. On
 * the first run, fails with `LeaseConflict` if a client is writing an output file, and asks that
 * client to release its lease.
 */
export function commitAttempt(context: Context, command: Commit): Failure | undefined {
  const { lineage: id, epoch, durationMs } = command;
  const lineage = requireAttempt(context, id, epoch);
  const byInode = requireAllOutputs(context, lineage, command);
  if (!lineage.committed) requireUnwritten(context, id, lineage);
  const differing: number[] = [];
  const results = lineage.outputs.map((known, index) => {
    const output = byInode.get(known.inode)!;
    const { size, hash } = output;
    const staged = stagedOutputOf(lineage, index);
    if (staged !== undefined) requireFilled(context, staged);
    else if (known.kind === "directory" && !lineage.committed) {
      refuse("InvalidArgument", `output "${known.path}" is missing`);
    }
    const differs = staged !== undefined || known.hash !== hash || known.size !== size;
    if (lineage.committed && differs) differing.push(index);
    else if (known.kind === undefined) storeFile(context, command, lineage, output);
    return { ...(staged ?? known), size, hash, ...(known.existing && { existing: undefined }) };
  });
  if (differing.length > 0) return keepDiverged(context, command, lineage, { results, differing });
  requireUnchanged(context, command);
  const tag = lineage.committed ? undefined : lineage.history?.tagsReplaced;
  const keeps = command.keeps === true || tag !== undefined;
  for (const each of outputsToPublish(context.state, lineage)) {
    const { mode } = byInode.get(lineage.outputs[each.index]!.inode)!;
    switchOutput(context, { ...command, keeps }, lineage, { ...each, mode });
  }
  if (tag !== undefined) tagReplaced(context, lineage, tag);
  const { unrecordedCode } = command;
  const { runtime } = lineage.committed ? lineage : command;
  const ran = { ...lineage, unrecordedCode, runtime };
  finish(context, id, ended(ran, { durationMs, exitCode: 0, io: command.io }), results);
  if (versionsOf(context.state, id, lineage)?.pending === id) {
    setVersions(context, id, { current: id, pending: undefined });
  }
  if (!lineage.committed) addRun(context, command);
  if (lineage.resumeKey !== undefined) dropCheckpoint(context, lineage);
  return undefined;
}

/** Sets the content of a declared output file. */
function storeFile(
  context: Context,
  command: Commit,
  lineage: Lineage,
  output: Commit["outputs"][number],
): void {
  const { lineage: id, epoch: writeId, worker } = command;
  const file = inodeOf(context.state, output.inode);
  if (file?.lineage?.producer !== id || (lineage.committed && !needsContent(file, id))) return;
  // Outputs that cannot be recomputed get two replicas.
  const isUnique = !isRepeatable(lineage);
  const wanted = isUnique ? 2 : command.wanted;
  const version = lineage.committed ? file.version : file.version + 1;
  storeContent(context, file, output, { writeId, worker, wanted, version });
  if (file.nlink === 0) return;
  // A placeholder that has a path is filled in place, so it replaces itself.
  if (!lineage.committed && !isHiddenOutput(file))
    inheritRights(context, file.id, file, { given: output.mode });
  // If the placeholder was in the UFS or queued for upload, upload the output too.
  const isMeantForUfs = file.persistedVersion > 0 || uploadOpOf(file) !== undefined;
  const isOutdated = !lineage.committed && isMeantForUfs;
  if (isOutdated) persistFile(context, inodeOf(context.state, file.id)!);
  if (isUnique) persistFile(context, inodeOf(context.state, file.id)!);
}

/**
 * Marks the job as done and records `outputs` as its result. The previous outputs that they replace
 * are detached from the job.
 */
function finish(
  context: Context,
  id: LineageId,
  lineage: Lineage,
  outputs: readonly LineageOutput[],
): void {
  for (const [index, before] of lineage.outputs.entries()) {
    if (before.inode === outputs[index]!.inode) continue;
    removeHidden(context, before);
    releaseOutput(context, id, before);
    // Normally the new output has been published, and this call leaves it alone. If a newer version
    // of the job has superseded this one, the output may still be hidden, and is deleted.
    removeHidden(context, outputs[index]!);
  }
  putLineage(context, id, {
    ...discard(context, id, lineage, "diverged"),
    outputs,
    staged: undefined,
    state: "done",
    committed: true,
    failures: 0,
  });
}

/**
 * Ends a rerun whose outputs differ from the recorded ones, and returns `Corrupt`. If the rerun
 * stored all the differing outputs, they are kept hidden for the user to accept, in place of any
 * kept from an earlier rerun.
 */
function keepDiverged(
  context: Context,
  { lineage: id, epoch, durationMs, io }: Commit,
  lineage: Lineage,
  { results, differing }: { results: readonly LineageOutput[]; differing: readonly number[] },
): Failure {
  const outputs = differing.map((index) => ({ index, output: results[index]! }));
  const detail = `output "${outputs[0]!.output.path}" differs from the output of the first attempt`;
  const isKept = lineage.staged?.outputs.length === outputs.length;
  const rest = discard(context, id, lineage, isKept ? "diverged" : "staged");
  putLineage(context, id, {
    ...ended(rest, { durationMs, exitCode: 0, error: detail, io }),
    ...(isKept && { state: "failed", staged: undefined, diverged: { epoch, outputs } }),
    failures: lineage.failures + 1,
  });
  return { ok: false, code: "Corrupt", detail };
}

/**
 * Replaces a job's recorded outputs with the differing outputs of a rerun. Also queues their
 * upload, because another rerun might not reproduce them.
 */
export function acceptOutputs(context: Context, command: CommandOf<"acceptOutputs">): void {
  const { lineage: id, epoch } = command;
  const lineage = requireLineage(context, id);
  if (lineage.diverged?.epoch !== epoch) refuse("Stale", `the result of attempt ${epoch} is gone`);
  if (lineage.running !== undefined) refuse("Busy", "the job is running");
  requireLive(id, lineage);
  const outputs = [...lineage.outputs];
  for (const each of lineage.diverged.outputs) {
    requireUnmoved(context, lineage, each.index);
    switchOutput(context, command, lineage, each);
    outputs[each.index] = each.output;
  }
  finish(context, id, { ...lineage, diverged: undefined }, outputs);
}

/**
 * Fails if an output was moved from its declared path. The user may have moved it to save the files
 * that were not lost, and replacing the output would delete them.
 */
function requireUnmoved({ state }: Context, lineage: Lineage, index: number): void {
  const { inode, path } = lineage.outputs[index]!;
  if (!isReachable(state, inode)) return;
  const { parent, name } = outputLinkOf(state, lineage, index);
  const declaredName = path.split("/").findLast((each) => each !== "");
  if (parent === lineage.places![index]!.parent && name === declaredName) return;
  refuse(
    "InvalidArgument",
    `output "${path}" was moved; copy the files that you want to keep, then move it back or remove it`,
  );
}

/**
 * If a client is writing one of the job's output files, asks it to release its lease and fails with
 * `LeaseConflict`.
 */
function requireUnwritten(context: Context, id: LineageId, lineage: Lineage): void {
  for (const { inode } of lineage.outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineage?.producer === id) requireNoOtherLease(context, file);
  }
}

/** Validates the attempt's outputs against the lineage and returns them by inode. */
function requireAllOutputs(
  context: Context,
  lineage: Lineage,
  command: CommandOf<"commitAttempt">,
): Map<InodeId, CommandOf<"commitAttempt">["outputs"][number]> {
  const byInode = new Map(command.outputs.map((output) => [output.inode, output]));
  const missing = lineage.outputs.find((known) => !byInode.has(known.inode));
  if (missing !== undefined) refuse("InvalidArgument", `output "${missing.path}" is missing`);
  if (
    byInode.size !== lineage.outputs.length ||
    command.outputs.length !== lineage.outputs.length
  ) {
    refuse("InvalidArgument", "the run reported more outputs than were recorded for the job");
  }
  requireHolders(context, [command.worker]);
  const { blockSizeBytes } = context;
  for (const { extents, size } of command.outputs) {
    requireValid(validationErrorOf(extents, { writeId: command.epoch, size, blockSizeBytes }));
  }
  return byInode;
}

export function failAttempt(context: Context, command: CommandOf<"failAttempt">): void {
  const lineage = requireAttempt(context, command.lineage, command.epoch);
  const { durationMs, exitCode, error, io } = command;
  const isInterrupted = command.blameless && command.lostInput !== true;
  const failure = isInterrupted ? undefined : { error, exitCode, durationMs, ...(io && { io }) };
  keepFailure(context, { id: command.lineage, record: lineage }, failure);
  const failed = ended(discard(context, command.lineage, lineage, "staged"), {
    durationMs,
    exitCode,
    error,
    io,
  });
  putLineage(context, command.lineage, {
    ...failed,
    state: command.final === true ? "failed" : failed.state,
    failures: lineage.failures + (command.blameless ? 0 : 1),
  });
}

/** Resets the failure count so that the job can be retried. A running attempt continues. */
export function resetLineage(context: Context, command: CommandOf<"resetLineage">): void {
  const lineage = requireLineage(context, command.lineage);
  const state =
    lineage.state === "failed" ? (lineage.committed ? "done" : "recorded") : lineage.state;
  putLineage(context, command.lineage, { ...lineage, state, failures: 0 });
}
