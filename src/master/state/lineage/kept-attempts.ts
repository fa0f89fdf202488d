/**
 * Keeps the failed attempts of jobs and those with a checkpoint, and with them their logs and saved
 * files (worker/jobs/saved-files/). They outlast their job's record.
 *
 * Invariants
 * 1. Only a running attempt can make its checkpoint the job's, so a late one displaces nothing.
 * 2. A log is deleted once neither its job's record nor a kept attempt refers to it.
 */
import type { LineageId, WriteId } from "../../../lib/ids.ts";
import { savedPath } from "../../../lib/reserved-names.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import {
  type JobPlace,
  type KeptAttempt,
  keptAttempts,
} from "../../../rpc/protocol/lineage/saved-files.ts";
import { ownsJob } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { keptAttemptsKey } from "../core/keys.ts";
import type { Lineage } from "../core/records/lineage.ts";
import { lineageOf } from "../core/lineage-queries.ts";
import { jobPlaceOf, keptAttemptsOf, logPathsOf, requireAttempt } from "./records.ts";

const maxKeptAttempts = 8;

/** Returns the attempt whose checkpoint the job's next attempt restores. */
export function checkpointOf(reader: PointReader, record: Lineage): KeptAttempt | undefined {
  return keptAttemptsOf(reader, jobPlaceOf(record)).find(
    (each) => each.hasCheckpoint && each.resumeKey === record.resumeKey,
  );
}

/** Makes the running attempt's checkpoint replace that of an earlier attempt. */
export function keepCheckpoint(context: Context, command: CommandOf<"keepCheckpoint">): void {
  const record = requireAttempt(context, command.lineage, command.epoch);
  if (record.resumeKey === undefined) refuse("InvalidArgument", "the job is not resumable");
  const others = withoutCheckpoint(context, record);
  keepRunning(context, { id: command.lineage, record, others }, { hasCheckpoint: true });
}

/**
 * Keeps the running attempt, which is ending without success. `failure` is undefined if it was
 * only interrupted. Either way, the age of the job's checkpoint counts from now.
 */
export function keepFailure(
  context: Context,
  { id, record }: { readonly id: LineageId; readonly record: Lineage },
  failure: KeptAttempt["failure"],
): void {
  const source = checkpointOf(context.state, record);
  if (source === undefined && failure === undefined) return;
  const others = keptAttemptsOf(context.state, jobPlaceOf(record)).map((each) =>
    each.epoch === source?.epoch ? { ...each, keptMs: context.clusterTimeMs } : each,
  );
  const hasCheckpoint = source?.epoch === record.running!.epoch;
  keepRunning(context, { id, record, others }, { hasCheckpoint, failure });
}

/** Drops the checkpoint of a job that has succeeded. */
export function dropCheckpoint(context: Context, record: Lineage): void {
  if (checkpointOf(context.state, record) === undefined) return;
  store(context, jobPlaceOf(record), withoutCheckpoint(context, record));
}

/** Drops kept attempts with their files. Ignores those that are gone. */
export function dropAttempts(context: Context, { place, epochs }: CommandOf<"dropAttempts">): void {
  const { caller, state } = context;
  if (caller !== "superuser" && (caller.uid === 0 || !ownsJob(caller, place)))
    refuse("NotFound", "the job belongs to another user");
  const dropped = new Set<WriteId>(epochs);
  const rest = keptAttemptsOf(state, place).filter(({ epoch }) => !dropped.has(epoch));
  store(context, place, rest);
}

function withoutCheckpoint({ state }: Context, record: Lineage): KeptAttempt[] {
  return keptAttemptsOf(state, jobPlaceOf(record)).map((each) =>
    each.resumeKey === record.resumeKey ? { ...each, hasCheckpoint: false } : each,
  );
}

function keepRunning(
  context: Context,
  { id, record, others }: { id: LineageId; record: Lineage; others: readonly KeptAttempt[] },
  { hasCheckpoint, failure }: Pick<KeptAttempt, "hasCheckpoint"> & Partial<KeptAttempt>,
): void {
  const { name, resumeKey, running } = record;
  const { epoch, worker, logPath, startedWallMs = 0 } = running!;
  // A copy of an earlier run's outputs has neither a log nor files.
  if (logPath === undefined) return;
  const about = { lineage: id, epoch, worker, name, logPath, resumeKey, startedWallMs };
  const attempt = { ...about, hasCheckpoint, failure, keptMs: context.clusterTimeMs };
  store(context, jobPlaceOf(record), [...others.filter((each) => each.epoch !== epoch), attempt]);
}

/** Replaces a job's kept attempts, and has the leader delete the files that they no longer need. */
function store({ state, notes }: Context, place: JobPlace, wanted: readonly KeptAttempt[]): void {
  const before = keptAttemptsOf(state, place);
  const attempts = wanted.filter((each) => each.hasCheckpoint || each.failure !== undefined);
  if (attempts.length > maxKeptAttempts) {
    // A checkpoint may stand for days of work, so failures go first.
    const oldestFailure = attempts.slice(0, -1).findIndex((each) => !each.hasCheckpoint);
    attempts.splice(Math.max(0, oldestFailure), 1);
  }
  if (attempts.length > 0) state.write(keptAttempts, keptAttemptsKey(place), { place, attempts });
  else if (before.length > 0) state.delete(keptAttemptsKey(place));
  const needed = new Set(attempts.flatMap(pathsOf));
  for (const { lineage } of before)
    for (const path of logPathsOf(lineageOf(state, lineage))) needed.add(path);
  const paths = before.flatMap(pathsOf).filter((path) => !needed.has(path));
  if (paths.length > 0) notes.events.push({ kind: "logsDropped", paths });
}

/** Returns the UFS paths of an attempt's log and of the indexes of its saved files. */
export function pathsOf({ logPath, hasCheckpoint, failure }: KeptAttempt): string[] {
  return [
    logPath,
    ...(hasCheckpoint ? [savedPath(logPath, "checkpoint")] : []),
    ...(failure === undefined ? [] : [savedPath(logPath, "failure")]),
  ];
}
