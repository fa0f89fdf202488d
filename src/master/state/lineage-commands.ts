/**
 * Lineages: recorded jobs, their attempts, and the outputs that an attempt publishes, all or none.
 *
 * Invariants
 * 1. At most one attempt of a lineage is in flight; only it may commit. Its epoch is the write id of what it writes.
 * 2. An output's bytes are those of the first committed attempt for ever: a later one that differs is refused.
 * 3. The graph has no cycle: outputs are new inodes, inputs are older ones.
 * 4. `readers` of an inode is the number of lineages that have it as an input.
 */
import type { InodeId, LineageId, WriteId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { validateJob } from "../../rpc/protocol/job-validation.ts";
import type { LineageAttempt, LineageInput } from "../../rpc/protocol/namespace.ts";
import { retireInode, setHolders } from "./content/block-files.ts";
import { setContent } from "./content/content.ts";
import {
  type Context,
  makeInode,
  needDirectory,
  needInode,
  needMutable,
  needWritable,
  patchInode,
  patchUnseen,
  refuse,
  takeId,
} from "./core/context.ts";
import { validationErrorOf, reachOf } from "./content/extents.ts";
import { lineageKey } from "./core/keys.ts";
import { needNoOtherLease } from "./content/leases.ts";
import { addLink, dropFileLink, needFree } from "./namespace/links.ts";
import { type Lineage, lineage as lineageSchema } from "./core/model.ts";
import { needSuperuser } from "./access/permissions.ts";
import { persistFile } from "./writeback/queue.ts";
import { inodeOf, isReachable, lineageOf, linksOf, workerOf } from "./core/queries.ts";
import { needStorableName } from "./writeback/ufs-limits.ts";
import { finishStaging, stagingOf } from "./writeback/staging.ts";
import { withoutLineage } from "./without-lineage.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** Attempts that a lineage remembers. */
const keptAttempts = 8;
/** Most inputs and outputs of one lineage, each. */
export const maxLineageFiles = 1000;

function putLineage(context: Context, id: LineageId, value: Lineage): void {
  context.state.write(lineageSchema, lineageKey(id), value);
  context.notes.events.push({ kind: "lineageChanged", lineage: id });
}

function needLineage(context: Context, id: LineageId): Lineage {
  return lineageOf(context.state, id) ?? refuse("NotFound", `no lineage ${id} is recorded`);
}

/** Its job runs with the rights of the workers: that is the superuser's to say. Result: `id` is the lineage. */
export function recordLineage(context: Context, command: Of<"recordLineage">): CommandResult {
  needSuperuser(context);
  const { inputs, outputs, job, uid, gid } = command;
  if (outputs.length === 0) refuse("InvalidArgument", "a lineage has at least one output");
  if (outputs.length > maxLineageFiles || inputs.length > maxLineageFiles) {
    refuse("InvalidArgument", `a lineage has at most ${maxLineageFiles} inputs and outputs`);
  }
  if (job.argv.length === 0) refuse("InvalidArgument", "the job names no program");
  const validationError = validateJob(job);
  if (validationError !== undefined) refuse("InvalidArgument", validationError);
  for (const input of inputs) needReproducible(context, input);
  const id = takeId(context, "Lineage") as LineageId;
  const made = outputs.map((output) => {
    const parent = needDirectory(context, output.parent);
    needWritable(context, parent);
    needFree(context, parent, output.name);
    if (!isReachable(context.state, parent.id)) {
      refuse("NotFound", `directory ${parent.id} was removed`);
    }
    const file = makeInode(
      context,
      { kind: "file", mode: 0o644, uid, gid, mountId: parent.mountId },
      // What can be made again is not persisted unless someone asks.
      { lineageId: id, writeType: "MUST_CACHE" },
    );
    needStorableName(context.state, file, output);
    addLink(context, file, { parent: parent.id, name: output.name });
    return { path: output.path, inode: file.id, size: undefined, hash: undefined };
  });
  putLineage(context, id, {
    inputs,
    outputs: made,
    job,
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

/** One lineage more, or less, has these inputs. */
function countReader(context: Context, inputs: readonly LineageInput[], delta: 1 | -1): void {
  for (const id of new Set(inputs.map(({ inode }) => inode))) {
    const readers = (inodeOf(context.state, id)?.readers ?? 0) + delta;
    if (readers < 0) continue;
    patchUnseen(context, id, { readers: readers === 0 ? undefined : readers });
    if (readers === 0) retireInode(context, id);
  }
}

/** Refuses an input that changed since it was looked at, or that nothing could bring back. */
function needReproducible(context: Context, input: LineageInput): void {
  const inode = needInode(context, input.inode);
  if (inode.kind !== "file") refuse("InvalidArgument", `input "${input.path}" is a ${inode.kind}`);
  if (inode.nlink === 0) refuse("NotFound", `input "${input.path}" was removed`);
  if (inode.version !== input.version) {
    refuse(
      "VersionConflict",
      `input "${input.path}" has version ${inode.version}, wanted ${input.version}`,
    );
  }
  const isSafe = inode.persistence === "persisted";
  if (!isSafe && inode.lineageId === undefined) {
    refuse(
      "InvalidArgument",
      `input "${input.path}" is neither persisted nor derived, wanted one that survives a lost worker`,
    );
  }
}

/** Result: `writeId` is the epoch. `Busy` while an attempt is in flight, `JobFailed` after the leader gave up. */
export function startAttempt(context: Context, command: Of<"startAttempt">): CommandResult {
  const lineage = needLineage(context, command.lineage);
  if (lineage.running !== undefined) {
    refuse("Busy", `attempt ${lineage.running.epoch} is in flight`);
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

/** The lineage whose attempt `epoch` is in flight, or `Stale`. */
function needAttempt(
  context: Context,
  id: LineageId,
  epoch: WriteId,
): Lineage & { readonly running: NonNullable<Lineage["running"]> } {
  const lineage = needLineage(context, id);
  const { running } = lineage;
  if (running?.epoch !== epoch) refuse("Stale", `attempt ${epoch} is over`);
  return { ...lineage, running };
}

/** The lineage with its attempt ended. */
function ended(
  lineage: Lineage & { readonly running: NonNullable<Lineage["running"]> },
  how: Pick<LineageAttempt, "durationMs" | "exitCode" | "error" | "log">,
): Lineage {
  const attempts = [...lineage.attempts, { ...lineage.running, ...how }].slice(-keptAttempts);
  const state = lineage.committed ? "done" : "recorded";
  return { ...lineage, state, running: undefined, attempts };
}

/**
 * Publishes all outputs or none. Outputs that were removed or overwritten meanwhile are passed over. Outputs that differ
 * from those of the first committed attempt end this one: `Corrupt`. `LeaseConflict` while somebody writes one that was never made:
 * what he writes is to stay, and he is asked to publish it.
 */
export function commitAttempt(context: Context, command: Of<"commitAttempt">): CommandResult {
  const { epoch, durationMs, worker } = command;
  const lineage = needAttempt(context, command.lineage, epoch);
  // Nobody could make the same again.
  const areUnique = lineage.job.deterministic === false;
  const wanted = areUnique ? 2 : command.wanted;
  const byInode = needAllOutputs(context, lineage, command);
  for (const known of lineage.outputs) {
    const output = byInode.get(known.inode)!;
    if (!lineage.committed || (known.hash === output.hash && known.size === output.size)) continue;
    const detail = `output "${known.path}" differs from what the first attempt made`;
    const failed = ended(lineage, { durationMs, exitCode: 0, error: detail });
    putLineage(context, command.lineage, { ...failed, failures: lineage.failures + 1 });
    return { ok: false, code: "Corrupt", detail };
  }
  if (!lineage.committed) needUnwritten(context, command.lineage, lineage);
  for (const output of byInode.values()) {
    const file = inodeOf(context.state, output.inode);
    if (file?.lineageId !== command.lineage) continue;
    // The store has these bytes already; they need no holder. Of a file without names it may have lost them.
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
    // What was made before it was invalidated is in the store still, or was to come there.
    const isMeantForUfs = file.persistedVersion > 0 || file.persistOp !== undefined;
    const isOutdated = !lineage.committed && isMeantForUfs && file.nlink > 0;
    if (isOutdated) persistFile(context, inodeOf(context.state, file.id)!);
    if (areUnique && file.nlink > 0) persistFile(context, inodeOf(context.state, file.id)!);
    // One without names was made for other jobs alone.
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

/** Refuses while somebody writes an output, who is asked to let it go. */
function needUnwritten(context: Context, id: LineageId, lineage: Lineage): void {
  for (const { inode } of lineage.outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineageId === id) needNoOtherLease(context, file);
  }
}

/** The attempt's outputs by inode: exactly those of the lineage, well-formed. */
function needAllOutputs(
  context: Context,
  lineage: Lineage,
  command: Of<"commitAttempt">,
): Map<InodeId, Of<"commitAttempt">["outputs"][number]> {
  const byInode = new Map(command.outputs.map((output) => [output.inode, output]));
  const missing = lineage.outputs.find((known) => !byInode.has(known.inode));
  if (missing !== undefined) refuse("InvalidArgument", `output "${missing.path}" is missing`);
  if (
    byInode.size !== lineage.outputs.length ||
    command.outputs.length !== lineage.outputs.length
  ) {
    refuse("InvalidArgument", "there are outputs that the lineage does not have");
  }
  if (workerOf(context.state, command.worker) === undefined) {
    refuse("InvalidArgument", `no worker ${command.worker} is registered`);
  }
  const { blockSizeBytes } = context;
  for (const { extents, size } of command.outputs) {
    const validationError = validationErrorOf(extents, {
      writeId: command.epoch,
      size,
      blockSizeBytes,
    });
    if (validationError !== undefined) refuse("InvalidArgument", validationError);
  }
  return byInode;
}

export function failAttempt(context: Context, command: Of<"failAttempt">): CommandResult {
  const lineage = needAttempt(context, command.lineage, command.epoch);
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
 * Has the outputs made anew, and binds the job to its inputs as they are now. Until then who reads them waits; those that a store has
 * come there again. An attempt in flight is over.
 */
export function invalidateLineage(
  context: Context,
  { lineage: id, inputs, outputs, placeholders = [] }: Of<"invalidateLineage">,
): CommandResult {
  needSuperuser(context);
  const lineage = needLineage(context, id);
  const isOurs = new Set(outputs);
  if (
    !lineage.outputs.every(({ inode }) => isOurs.has(inode)) ||
    isOurs.size !== lineage.outputs.length
  ) {
    refuse("InvalidArgument", "these are not the outputs of the lineage");
  }
  if (inputs.length !== lineage.inputs.length) {
    refuse("InvalidArgument", `${inputs.length} inputs, wanted ${lineage.inputs.length} as before`);
  }
  for (const input of inputs) needEarlier(context, id, lineage, input);
  // It would be forgotten that a store is to have them.
  const isPending = (inode: InodeId) => inodeOf(context.state, inode)?.persistence === "pending";
  if (outputs.some(isPending))
    refuse("Busy", "an output is on its way to its store: wait for that");
  countReader(context, inputs, 1);
  countReader(context, lineage.inputs, -1);
  for (const inode of outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineageId !== id) continue;
    needMutable(context, file);
    setContent(context, file, { extents: [], size: 0, version: file.version + 1 });
    retireInode(context, inode);
  }
  const how = { durationMs: undefined, exitCode: undefined, error: "its lineage was invalidated" };
  const { running, job } = lineage;
  const mount = job.mount?.trace && { ...job.mount, trace: { ...job.mount.trace, placeholders } };
  putLineage(context, id, {
    ...(running === undefined ? lineage : ended({ ...lineage, running }, how)),
    ...{ inputs, state: "recorded", committed: false, failures: 0 },
    job: mount === undefined ? job : { ...job, mount },
    outputs: lineage.outputs.map((output) => ({ ...output, size: undefined, hash: undefined })),
  });
  return { ok: true };
}

/** Refuses an input that could not be one of a lineage which is recorded already. */
function needEarlier(context: Context, id: LineageId, lineage: Lineage, input: LineageInput): void {
  const maker = inodeOf(context.state, input.inode)?.lineageId;
  // One that was deleted is made again for the job.
  if (maker !== undefined && lineage.inputs.some(({ inode }) => inode === input.inode)) return;
  needReproducible(context, input);
  if (maker === undefined || maker < id) return;
  refuse("InvalidArgument", `input "${input.path}" is made by a later job: record this one anew`);
}

/** Lets a failed lineage try again; an attempt in flight goes on. */
export function resetLineage(context: Context, command: Of<"resetLineage">): CommandResult {
  const lineage = needLineage(context, command.lineage);
  const state =
    lineage.state === "failed" ? (lineage.committed ? "done" : "recorded") : lineage.state;
  putLineage(context, command.lineage, { ...lineage, state, failures: 0 });
  return { ok: true };
}

/**
 * Outputs that were made stay as plain files, without a way to make them again: `NotEmpty` where one is in no store yet. Those that
 * never were go with the lineage, since as plain files they would read as empty ones, which nobody wrote: `NotEmpty` where other
 * jobs wait for them.
 */
export function deleteLineage(context: Context, command: Of<"deleteLineage">): CommandResult {
  needSuperuser(context);
  const lineage = needLineage(context, command.lineage);
  needDispensable(context, command.lineage, lineage);
  for (const { inode } of lineage.outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineageId !== command.lineage) continue;
    if (!lineage.committed) dropNames(context, inode);
    if (inodeOf(context.state, inode) === undefined) continue;
    const madeVersion = file.version;
    patchInode(context, inode, { ...withoutLineage(file), madeVersion });
  }
  countReader(context, lineage.inputs, -1);
  context.state.delete(lineageKey(command.lineage));
  context.notes.events.push({ kind: "lineageChanged", lineage: command.lineage });
  return { ok: true };
}

/** Refuses where something that is wanted could not be made without the lineage. */
function needDispensable(context: Context, id: LineageId, lineage: Lineage): void {
  for (const { inode, path } of lineage.outputs) {
    const file = inodeOf(context.state, inode);
    if (file?.lineageId !== id) continue;
    const isSafe = lineage.committed && (file.size === 0 || file.persistence === "persisted");
    if (isSafe && file.nlink > 0) continue;
    if (file.readers !== undefined) {
      refuse("NotEmpty", `other recorded jobs need "${path}", which only this one can make`);
    }
    if (lineage.committed && file.nlink > 0) {
      refuse("NotEmpty", `"${path}" is in no store, and nothing else could make it again`);
    }
    // It was invalidated: with its name what the store has would go.
    if (file.persistedVersion > 0 && file.nlink > 0) {
      refuse("NotEmpty", `"${path}" is to be made anew: run the job, or remove the file first`);
    }
  }
}

/** Takes all names from a file, the first one last: until then the store's object keeps it. */
function dropNames(context: Context, inode: InodeId): void {
  for (const name of linksOf(context.state, inode).toReversed()) {
    dropFileLink(context, inodeOf(context.state, inode)!, name);
  }
}
