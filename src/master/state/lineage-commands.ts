/**
 * Commands for lineages (recorded jobs) and their attempts (individual runs). All outputs of an
 * attempt become visible atomically.
 *
 * Invariants
 * 1. A lineage has at most one running attempt, and only that attempt may commit. It is identified
 *    by its `epoch`, which is also the write id of its outputs.
 * 2. Later attempts must produce the same bytes as the first committed one, or they are rejected.
 * 3. The graph is acyclic, because outputs are new inodes and inputs are older ones.
 * 4. An inode's `readers` is the number of lineages that have it as an input.
 * 5. A client command with no `caller` comes from an admin. auth/roles.ts rejects such commands
 *    from everyone else.
 */
import type { InodeId, LineageId, WriteId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import { validateJob } from "../../rpc/protocol/job-validation.ts";
import { permission } from "../../rpc/posix/access.ts";
import {
  type JobOwner,
  type LineageAttempt,
  type LineageInput,
  ownsJob,
} from "../../rpc/protocol/namespace.ts";
import { requireHolders, retireInode, setHolders } from "./content/block-files.ts";
import { setContent, withoutLineage } from "./content/content.ts";
import {
  allocateId,
  type Context,
  patchInode,
  patchInternal,
  refuse,
  requireInode,
  requireMutable,
  requireValid,
} from "./core/context.ts";
import { validationErrorOf, reachOf } from "./content/extents.ts";
import { lineageKey } from "./core/keys.ts";
import { requireNoOtherLease } from "./content/leases.ts";
import { create } from "./namespace/commands.ts";
import { dropFileLink } from "./namespace/links.ts";
import { type Lineage, lineage as lineageSchema } from "./core/model.ts";
import { requireRemovable, requireWriteOrOwn } from "./access/permissions.ts";
import { persistFile } from "./writeback/queue.ts";
import { edgeOf, inodeOf, lineageOf, linksOf, may, mayReach, workerOf } from "./core/queries.ts";
import { finishStaging, stagingOf } from "./writeback/staging.ts";

/** Number of attempts retained in a lineage's history. */
const maxAttemptHistory = 8;
/** Maximum number of inputs, and of outputs, per lineage. */
export const maxLineageFiles = 1000;

function putLineage(context: Context, id: LineageId, value: Lineage): void {
  context.state.write(lineageSchema, lineageKey(id), value);
  context.notes.events.push({ kind: "lineageChanged", lineage: id });
}

function requireLineage(context: Context, id: LineageId): Lineage {
  const { state, caller } = context;
  const found = lineageOf(state, id);
  if (found !== undefined && (caller === undefined || ownsJob(caller, found.owner))) return found;
  return refuse("NotFound", `no lineage ${id} is recorded`);
}

function ownerOf({ caller }: Context, { uid, gid }: CommandOf<"recordLineage">): JobOwner {
  if (caller === undefined) return { uid, gid, groups: [], isAdmin: true };
  if (caller.uid === 0 || caller.gid === 0) {
    refuse("NotPermitted", "only an admin may record a job with uid 0 or gid 0");
  }
  return { ...caller, isAdmin: false };
}

/**
 * Fails with `PermissionDenied` unless the caller has the `wanted` permissions on the inode and can
 * reach it through at least one of its paths. The path check is skipped for an unlinked inode.
 */
function requireAccess(
  context: Context,
  { inode, path }: Pick<LineageInput, "inode" | "path">,
  wanted: number,
  caller = context.caller,
): void {
  const { state } = context;
  if (caller === undefined) return;
  const links = linksOf(state, inode);
  const hasPath = links.length === 0 || links.some((link) => mayReach(state, link, caller));
  if (hasPath && may(state, caller, requireInode(context, inode), wanted)) return;
  refuse("PermissionDenied", `user ${caller.uid} may not access "${path}"`);
}

/**
 * Records a job and creates its outputs as empty files. The caller becomes the job's owner and must
 * be able to read its inputs. Returns the new lineage's `id`.
 */
export function recordLineage(
  context: Context,
  command: CommandOf<"recordLineage">,
): CommandResult {
  const { inputs, outputs, job } = command;
  const owner = ownerOf(context, command);
  if (outputs.length === 0) refuse("InvalidArgument", "a lineage needs at least one output");
  if (outputs.length > maxLineageFiles || inputs.length > maxLineageFiles) {
    refuse("InvalidArgument", `a lineage has at most ${maxLineageFiles} inputs and outputs`);
  }
  if (job.argv.length === 0) refuse("InvalidArgument", "the job's command is empty");
  requireValid(validateJob(job));
  for (const input of inputs) {
    requireAccess(context, input, permission.read);
    requireReproducible(context, input);
  }
  const id = allocateId(context, "Lineage") as LineageId;
  const created = outputs.map(({ path, parent, name }) => {
    requireAccess(context, { inode: parent, path }, permission.execute);
    create(context, {
      ...{ kind: "create", parent, name, fileKind: "file", target: undefined },
      ...{ mode: 0o644, uid: owner.uid, gid: owner.gid, exclusive: true, lease: false },
      // A lost job output can be recomputed, so it stays in the cache until a user or a checkpoint
      // asks for it to be persisted.
      writeType: "MUST_CACHE",
    });
    const inode = edgeOf(context.state, parent, name)!.child;
    patchInode(context, inode, { lineageId: id });
    return { path, inode, size: undefined, hash: undefined };
  });
  putLineage(context, id, {
    inputs,
    outputs: created,
    job,
    owner,
    state: "recorded",
    running: undefined,
    committed: false,
    attempts: [],
    failures: 0,
  });
  countReader(context, inputs, 1);
  context.notes.events.push({ kind: "lineageRecorded", lineage: id });
  return { ok: true, id };
}

/** Adds `delta` to each input file's `readers`, the number of recorded jobs that read it. */
function countReader(context: Context, inputs: readonly LineageInput[], delta: 1 | -1): void {
  for (const id of new Set(inputs.map(({ inode }) => inode))) {
    const readers = (inodeOf(context.state, id)?.readers ?? 0) + delta;
    if (readers < 0) continue;
    patchInternal(context, id, { readers: readers === 0 ? undefined : readers });
    if (readers === 0) retireInode(context, id);
  }
}

/**
 * Fails unless the input file still has the given version and would survive a cache loss, because
 * it is in the UFS or a job can recompute it.
 */
function requireReproducible(context: Context, input: LineageInput): void {
  const inode = requireInode(context, input.inode);
  if (inode.kind !== "file") refuse("InvalidArgument", `input "${input.path}" is a ${inode.kind}`);
  if (inode.nlink === 0) refuse("NotFound", `input "${input.path}" was removed`);
  if (inode.version !== input.version) {
    refuse(
      "VersionConflict",
      `input "${input.path}" has version ${inode.version}, expected ${input.version}`,
    );
  }
  const isSafe = inode.persistence === "persisted";
  if (!isSafe && inode.lineageId === undefined) {
    refuse(
      "InvalidArgument",
      `input "${input.path}" is neither persisted nor derived by a job; persist it first`,
    );
  }
}

/**
 * Starts an attempt to run the job, and returns the attempt's id (`epoch`) in `writeId`. Fails with
 * `Busy` if an attempt is running, or with `JobFailed` if the job has failed permanently.
 */
export function startAttempt(context: Context, command: CommandOf<"startAttempt">): CommandResult {
  const lineage = requireLineage(context, command.lineage);
  if (lineage.running !== undefined) {
    refuse("Busy", `the job is already running (attempt ${lineage.running.epoch})`);
  }
  if (lineage.state === "failed") refuse("JobFailed", `it failed ${lineage.failures} times`);
  if (workerOf(context.state, command.worker) === undefined) {
    refuse("NotFound", `no worker ${command.worker} is registered`);
  }
  const epoch = context.position as number as WriteId;
  putLineage(context, command.lineage, {
    ...lineage,
    state: "running",
    running: { epoch, worker: command.worker, startedMs: context.clusterTimeMs },
  });
  return { ok: true, writeId: epoch };
}

/** Returns the lineage if attempt `epoch` is running. Otherwise fails with `Stale`. */
function requireAttempt(
  context: Context,
  id: LineageId,
  epoch: WriteId,
): Lineage & { readonly running: NonNullable<Lineage["running"]> } {
  const lineage = requireLineage(context, id);
  const { running } = lineage;
  if (running?.epoch !== epoch) refuse("Stale", `attempt ${epoch} is no longer running`);
  return { ...lineage, running };
}

/** Returns the lineage with its running attempt moved into the history. */
function ended(
  lineage: Lineage & { readonly running: NonNullable<Lineage["running"]> },
  outcome: Pick<LineageAttempt, "durationMs" | "exitCode" | "error" | "log">,
): Lineage {
  const attempts = [...lineage.attempts, { ...lineage.running, ...outcome }].slice(
    -maxAttemptHistory,
  );
  const state = lineage.committed ? "done" : "recorded";
  return { ...lineage, state, running: undefined, attempts };
}

/**
 * Makes all outputs of an attempt visible atomically, skipping files that were removed or
 * overwritten. Fails with `Corrupt` if an output differs from that of the first successful run. On
 * the first run, fails with `LeaseConflict` if a client is writing an output file, and asks that
 * client to release its lease.
 */
export function commitAttempt(
  context: Context,
  command: CommandOf<"commitAttempt">,
): CommandResult {
  const { epoch, durationMs, worker } = command;
  const lineage = requireAttempt(context, command.lineage, epoch);
  // Outputs of a nondeterministic job cannot be recomputed, so they get two replicas.
  const isNondeterministic = lineage.job.deterministic === false;
  const wanted = isNondeterministic ? 2 : command.wanted;
  const byInode = requireAllOutputs(context, lineage, command);
  for (const known of lineage.outputs) {
    const output = byInode.get(known.inode)!;
    if (!lineage.committed || (known.hash === output.hash && known.size === output.size)) continue;
    const detail = `output "${known.path}" differs from the output of the first attempt`;
    const failed = ended(lineage, { durationMs, exitCode: 0, error: detail });
    putLineage(context, command.lineage, { ...failed, failures: lineage.failures + 1 });
    return { ok: false, code: "Corrupt", detail };
  }
  if (!lineage.committed) requireUnwritten(context, command.lineage, lineage);
  for (const output of byInode.values()) {
    const file = inodeOf(context.state, output.inode);
    if (file?.lineageId !== command.lineage) continue;
    // On a rerun, leave an output alone if it is safely in the UFS. An unlinked file does not count
    // as safe, because its UFS object may have been deleted.
    const isInUfs = file.form === "source" && file.nlink > 0;
    if (lineage.committed && isInUfs) continue;
    if (output.extents.length > 0) {
      const size = reachOf(output.extents, context.blockSizeBytes);
      setHolders(context, { inode: file.id, writeId: epoch }, { holders: [worker], size, wanted });
    }
    const version = lineage.committed ? file.version : file.version + 1;
    setContent(context, file, { ...output, version });
    if (output.staged !== undefined) {
      const id = { inode: file.id, writeId: epoch };
      const path = stagingOf(context.state, id)?.path ?? "";
      finishStaging(context, { ...id, path, fingerprint: output.staged });
      if (file.nlink > 0) persistFile(context, inodeOf(context.state, file.id)!);
    }
    // If this output replaces an invalidated one that was in the UFS or queued for upload, upload
    // it too, so that the UFS does not keep the outdated content.
    const isMeantForUfs = file.persistedVersion > 0 || file.persistOp !== undefined;
    const isOutdated = !lineage.committed && isMeantForUfs && file.nlink > 0;
    if (isOutdated) persistFile(context, inodeOf(context.state, file.id)!);
    if (isNondeterministic && file.nlink > 0)
      persistFile(context, inodeOf(context.state, file.id)!);
    // If the output is unlinked, it was recomputed only as input for other jobs. Mark it as garbage
    // again, so that its data is reclaimed afterwards.
    retireInode(context, file.id);
  }
  putLineage(context, command.lineage, {
    ...ended(lineage, { durationMs, exitCode: 0, error: undefined, log: command.log }),
    outputs: lineage.outputs.map((known) => {
      const { size, hash } = byInode.get(known.inode)!;
      return { ...known, size, hash };
    }),
    state: "done",
    committed: true,
    failures: 0,
  });
  return { ok: true };
}

/**
 * If a client is writing one of the job's output files, asks it to release its lease and fails with
 * `LeaseConflict`.
 */
function requireUnwritten(context: Context, id: LineageId, lineage: Lineage): void {
  for (const { inode } of lineage.outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineageId === id) requireNoOtherLease(context, file);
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

export function failAttempt(context: Context, command: CommandOf<"failAttempt">): CommandResult {
  const lineage = requireAttempt(context, command.lineage, command.epoch);
  const { durationMs, exitCode, error } = command;
  const failed = ended(lineage, { durationMs, exitCode, error });
  putLineage(context, command.lineage, {
    ...failed,
    state: command.final === true ? "failed" : failed.state,
    failures: lineage.failures + (command.blameless ? 0 : 1),
  });
  return { ok: true };
}

/**
 * Marks a job's results as outdated: discards the content of its outputs, ends any running attempt
 * and records the current versions of its inputs. Readers then wait for the job to rerun. Outputs
 * that were in the UFS are uploaded again afterwards.
 */
export function invalidateLineage(
  context: Context,
  { lineage: id, inputs, outputs, placeholders = [] }: CommandOf<"invalidateLineage">,
): CommandResult {
  const lineage = requireLineage(context, id);
  const outputIds = new Set(outputs);
  if (
    !lineage.outputs.every(({ inode }) => outputIds.has(inode)) ||
    outputIds.size !== lineage.outputs.length
  ) {
    refuse("InvalidArgument", "the outputs differ from those recorded for the job");
  }
  if (inputs.length !== lineage.inputs.length) {
    refuse(
      "InvalidArgument",
      `got ${inputs.length} inputs, but the job was recorded with ${lineage.inputs.length}`,
    );
  }
  // Even when an admin sends the command, check the permissions of the job's owner, because the job
  // will expose the new inputs to that user.
  const reader = context.caller ?? (lineage.owner.isAdmin ? undefined : lineage.owner);
  const rebound = inputs.map((input) => {
    requireAccess(context, input, permission.read, reader);
    requireEarlier(context, id, lineage, input);
    // Take the version from the inode, because the client cannot look up a deleted input.
    return { ...input, version: requireInode(context, input.inode).version };
  });
  // Refuse while an output is queued for write-back, because clearing its content would discard
  // data that has yet to reach the UFS.
  const isPending = (inode: InodeId) => inodeOf(context.state, inode)?.persistence === "pending";
  if (outputs.some(isPending))
    refuse("Busy", "an output is being written to the UFS; retry when that has finished");
  countReader(context, inputs, 1);
  countReader(context, lineage.inputs, -1);
  for (const { inode, path } of lineage.outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineageId !== id) continue;
    requireAccess(context, { inode, path }, 0);
    requireWriteOrOwn(context, file);
    requireMutable(context, file);
    setContent(context, file, { extents: [], size: 0, version: file.version + 1 });
    retireInode(context, inode);
  }
  const outcome = {
    durationMs: undefined,
    exitCode: undefined,
    error: "its lineage was invalidated",
  };
  const { running, job } = lineage;
  const mount = job.mount?.trace && { ...job.mount, trace: { ...job.mount.trace, placeholders } };
  putLineage(context, id, {
    ...(running === undefined ? lineage : ended({ ...lineage, running }, outcome)),
    ...{ inputs: rebound, state: "recorded", committed: false, failures: 0 },
    job: mount === undefined ? job : { ...job, mount },
    outputs: lineage.outputs.map((output) => ({ ...output, size: undefined, hash: undefined })),
  });
  return { ok: true };
}

/**
 * Validates a replacement input for an existing job. It must be persisted or recomputable, and must
 * not be the output of a later job, which could create a cycle.
 */
function requireEarlier(
  context: Context,
  id: LineageId,
  lineage: Lineage,
  input: LineageInput,
): void {
  const producer = inodeOf(context.state, input.inode)?.lineageId;
  // If the job already had this input and another job produces it, accept it even if it was
  // deleted, because it can be recomputed.
  if (producer !== undefined && lineage.inputs.some(({ inode }) => inode === input.inode)) return;
  requireReproducible(context, input);
  if (producer === undefined || producer < id) return;
  refuse(
    "InvalidArgument",
    `input "${input.path}" is produced by a later job: record this job again`,
  );
}

/** Resets the failure count so that the job can be retried. A running attempt continues. */
export function resetLineage(context: Context, command: CommandOf<"resetLineage">): CommandResult {
  const lineage = requireLineage(context, command.lineage);
  const state =
    lineage.state === "failed" ? (lineage.committed ? "done" : "recorded") : lineage.state;
  putLineage(context, command.lineage, { ...lineage, state, failures: 0 });
  return { ok: true };
}

/**
 * Deletes a lineage. Computed outputs become plain files. Uncomputed outputs are removed, since
 * they would read as empty. Fails with `NotEmpty` if an output is unpersisted or another job
 * depends on recomputing it.
 */
export function deleteLineage(
  context: Context,
  command: CommandOf<"deleteLineage">,
): CommandResult {
  const lineage = requireLineage(context, command.lineage);
  requireDispensable(context, command.lineage, lineage);
  for (const { inode } of lineage.outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineageId !== command.lineage) continue;
    if (!lineage.committed) dropLinks(context, inode);
    if (inodeOf(context.state, inode) === undefined) continue;
    const producedVersion = file.version;
    patchInode(context, inode, { ...withoutLineage(file), producedVersion });
  }
  countReader(context, lineage.inputs, -1);
  context.state.delete(lineageKey(command.lineage));
  context.notes.events.push({ kind: "lineageChanged", lineage: command.lineage });
  return { ok: true };
}

/** Fails if a file that is still needed depends on this lineage for recovery. */
function requireDispensable(context: Context, id: LineageId, lineage: Lineage): void {
  for (const { inode, path } of lineage.outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineageId !== id) continue;
    const isSafe = lineage.committed && (file.size === 0 || file.persistence === "persisted");
    if (isSafe && file.nlink > 0) continue;
    if (file.readers !== undefined) {
      refuse("NotEmpty", `other recorded jobs need "${path}", which only this job can produce`);
    }
    if (lineage.committed && file.nlink > 0) {
      refuse("NotEmpty", `"${path}" is not persisted, and only this job can recompute it`);
    }
    // This output awaits recomputation, but an earlier version is in the UFS. Deleting the job
    // would remove the file, and that version with it.
    if (file.persistedVersion > 0 && file.nlink > 0) {
      refuse("NotEmpty", `"${path}" awaits recomputation: run the job, or remove the file first`);
    }
  }
}

/**
 * Removes all hard links of a file. The first (primary) link is removed last, because the file's
 * UFS object is stored under that name.
 */
function dropLinks(context: Context, inode: InodeId): void {
  for (const name of linksOf(context.state, inode).toReversed()) {
    const file = inodeOf(context.state, inode)!;
    if (context.caller !== undefined) {
      requireRemovable(context, requireInode(context, name.parent), file);
    }
    dropFileLink(context, file, name);
  }
}
