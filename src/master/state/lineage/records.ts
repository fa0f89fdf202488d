/**
 * Stores lineage records and tracks the versions and names of jobs.
 *
 * Invariants
 * 1. A job has one current version and at most one pending update. All others are superseded.
 * 2. A job has the name of its newest version. While an update is pending, the job also keeps the
 *    name of the current version, because the update may be deleted.
 */
import type { LineageId, WriteId } from "../../../lib/ids.ts";
import {
  type JobPlace,
  type KeptAttempt,
  keptAttempts,
} from "../../../rpc/protocol/lineage/saved-files.ts";
import { type LineageAttempt, ownsJob } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import {
  jobNameKey,
  jobVersionsKey,
  keptAttemptsKey,
  lineageKey,
  supersededKey,
} from "../core/keys.ts";
import { presence, storedId } from "../core/model.ts";
import { type Lineage, lineage } from "../core/records/lineage.ts";
import { lineageOf } from "../core/lineage-queries.ts";
import { type JobVersions, jobVersions } from "../core/output-rows.ts";
import { lineageByName, originOf, versionsOf } from "./outputs.ts";

/** Number of attempts retained in a lineage's history. */
const maxAttemptHistory = 8;
const maxNameLength = 255;

export function putLineage(context: Context, id: LineageId, value: Lineage): void {
  context.state.write(lineage, lineageKey(id), value);
  context.notes.events.push({ kind: "lineageChanged", lineage: id });
}

export function patchLineage(context: Context, id: LineageId, patch: Partial<Lineage>): void {
  putLineage(context, id, { ...lineageOf(context.state, id)!, ...patch });
}

export function requireLineage({ state, caller }: Context, id: LineageId): Lineage {
  const found = lineageOf(state, id);
  if (found !== undefined && (caller === "superuser" || ownsJob(caller, found.owner))) return found;
  return refuse("NotFound", `no lineage ${id} is recorded`);
}

export function requireLive(id: LineageId, { isSuperseded }: Lineage): void {
  if (isSuperseded === true) refuse("VersionConflict", `job ${id} was replaced by a newer version`);
}

/** Returns the lineage if attempt `epoch` is running. Otherwise fails with `Stale`. */
export function requireAttempt(context: Context, id: LineageId, epoch: WriteId): Lineage {
  const record = requireLineage(context, id);
  if (record.running?.epoch !== epoch) refuse("Stale", `attempt ${epoch} is no longer running`);
  return record;
}

/** Returns the UFS paths of the logs of a lineage's attempts. */
export function logPathsOf(record: Lineage | undefined): string[] {
  return [...(record?.attempts ?? []), record?.running].flatMap((each) => each?.logPath ?? []);
}

export function jobPlaceOf({ owner, outputs }: Pick<Lineage, "owner" | "outputs">): JobPlace {
  return { uid: owner.uid, isAdmin: owner.isAdmin, path: outputs[0]?.path ?? "" };
}

export function keptAttemptsOf(reader: PointReader, place: JobPlace): readonly KeptAttempt[] {
  return reader.read(keptAttempts, keptAttemptsKey(place))?.attempts ?? [];
}

/**
 * Asks the leader to delete logs of a job, except those of kept attempts. If it fails to, the sweep
 * for leftovers finds them.
 */
export function dropLogs(context: Context, record: Lineage, logs: readonly string[]): void {
  if (logs.length === 0) return;
  const kept = keptAttemptsOf(context.state, jobPlaceOf(record));
  const paths = logs.filter((path) => !kept.some(({ logPath }) => logPath === path));
  if (paths.length > 0) context.notes.events.push({ kind: "logsDropped", paths });
}

/** Returns the attempts that stay in the history when another one starts, and drops the others. */
export function trimAttempts(context: Context, record: Lineage): Lineage["attempts"] {
  const { attempts } = record;
  const count = Math.max(0, attempts.length + 1 - maxAttemptHistory);
  dropLogs(
    context,
    record,
    attempts.slice(0, count).flatMap(({ logPath }) => logPath ?? []),
  );
  return attempts.slice(count);
}

/** Returns the lineage with its running attempt, if any, moved into the history. */
export function ended(
  record: Lineage,
  { durationMs, exitCode, error, io }: Partial<LineageAttempt>,
): Lineage {
  if (record.running === undefined) return record;
  const attempt = { ...record.running, durationMs, exitCode, error, ...(io && { io }) };
  const attempts = [...record.attempts, attempt];
  return { ...record, state: record.committed ? "done" : "recorded", running: undefined, attempts };
}

/**
 * Sets the current and pending versions of the job to which lineage `id` belongs, or removes the
 * job if `now` is undefined. Marks the versions that are no longer listed as superseded.
 */
export function setVersions(context: Context, id: LineageId, now: JobVersions | undefined): void {
  const { state } = context;
  const record = lineageOf(state, id)!;
  const origin = originOf(id, record);
  const live = idsOf(now);
  for (const each of idsOf(versionsOf(state, id, record))) {
    const { name, replacedBy } = lineageOf(state, each)!;
    // Delete the name's index row only if it points to this job. When a job is being renamed, its
    // record already has the new name, which may belong to another job.
    if (name !== undefined && state.read(storedId, jobNameKey(record.owner, name)) === origin) {
      state.delete(jobNameKey(record.owner, name));
    }
    const successor = each === live.at(-1) ? undefined : live.at(-1);
    if (successor !== replacedBy) patchLineage(context, each, { replacedBy: successor });
    if (live.includes(each)) continue;
    patchLineage(context, each, { isSuperseded: true });
    state.put(supersededKey(each), presence);
  }
  for (const name of new Set(live.map((each) => lineageOf(state, each)!.name))) {
    if (name === undefined) continue;
    requireFreeName(context, record, name);
    state.write(storedId, jobNameKey(record.owner, name), origin);
  }
  const runs = versionsOf(state, id, record)?.runs;
  if (now === undefined) state.delete(jobVersionsKey(origin));
  else state.write(jobVersions, jobVersionsKey(origin), { ...now, runs });
}

function idsOf(versions: JobVersions | undefined): LineageId[] {
  return [versions?.current, versions?.pending].filter((id) => id !== undefined);
}

function requireFreeName({ state }: Context, { owner }: Lineage, name: string): void {
  if (name.length > maxNameLength || /^\d*$|^\/|\p{Cc}/u.test(name)) {
    const expected = `up to ${maxNameLength} printable characters that are neither a number nor an absolute path`;
    refuse("InvalidArgument", `the job's name is invalid, expected ${expected}`);
  }
  const other = lineageByName(state, owner, name);
  if (other !== undefined) refuse("AlreadyExists", `job ${other} is already named "${name}"`);
}
