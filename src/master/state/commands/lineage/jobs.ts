/**
 * Commands that record, update and delete jobs.
 *
 * Invariants
 * 1. The graph is acyclic, because a job's outputs are always newer inodes than its inputs.
 * 2. All versions of a job have the same owner, so a user's job gains no privileges when an admin
 *    updates it.
 * 3. A client command with no `caller` comes from an admin. auth/roles.ts rejects such commands
 *    from everyone else.
 */
import type { InodeId, LineageId } from "../../../../lib/ids.ts";
import { permission } from "../../../../rpc/inode-rules/access.ts";
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import { movedJob } from "../../../../rpc/protocol/lineage/job-location.ts";
import {
  validateDefinition,
  validateJob,
} from "../../../../rpc/protocol/lineage/job-validation.ts";
import type { JobOwner } from "../../../../rpc/protocol/lineage/jobs.ts";
import { requireRemovable, requireWriteIn, requireWriteOrOwn } from "../../access/permissions.ts";
import { accountOf } from "../../access/users.ts";
import {
  allocateId,
  type Context,
  refuse,
  requireInode,
  requireInTree,
  requireValid,
} from "../../context/context.ts";
import { jobNameKey, lineageKey, supersededKey } from "../../core/keys.ts";
import type { Inode } from "../../core/model.ts";
import type { Lineage } from "../../core/records/lineage.ts";
import { inodeOf, isInSubtree, linksOf, sessionOf } from "../../core/queries.ts";
import { releaseCode, retainCode } from "../../lineage/job-code.ts";
import { create, dropDirectory, requireWritableDirectory } from "../namespace/entries.ts";
import { dropFileLink, requireLoaded } from "../../namespace/links.ts";
import { ufsMayHave } from "../../writeback/queue-rows.ts";
import {
  attach,
  createHidden,
  createHiddenDirectory,
  discard,
  outputModes,
  removeHidden,
} from "./hidden-outputs.ts";
import {
  bindInputs,
  callerOf,
  releaseInputs,
  requireAccess,
} from "../../lineage/input-commands.ts";
import { releaseOutput } from "../../lineage/output-work.ts";
import {
  foreignFileReason,
  isHiddenOutput,
  isOfJob,
  occupantOf,
  originOf,
  reasonToKeep,
  versionsOf,
} from "../../lineage/outputs.ts";
import {
  dropLogs,
  ended,
  logPathsOf,
  putLineage,
  requireLineage,
  requireLive,
  setVersions,
} from "../../lineage/records.ts";
import {
  dropRun,
  initialHistory,
  requireNotCopied,
  requireTaggableByCopy,
  requireUntagged,
} from "./history.ts";
import { keptOutputsOf, runsOf } from "../../lineage/runs.ts";

type Declared = CommandOf<"recordLineage">["outputs"][number];

function ownerOf({ caller }: Context, { uid, gid }: CommandOf<"recordLineage">): JobOwner {
  if (caller === "superuser") return { uid, gid, groups: [], isAdmin: true };
  if (caller.uid === 0 || caller.gid === 0) {
    refuse("NotPermitted", "only an admin may record a job with uid 0 or gid 0");
  }
  return { uid: caller.uid, gid: caller.gid, groups: caller.groups, isAdmin: false };
}

/** Returns the name of the session's user, unless an admin records the job or acts as its owner. */
function userNameOf({ state, session }: Context, { uid, isAdmin }: JobOwner): string | undefined {
  const name = sessionOf(state, session)?.owner?.split(":")[1];
  const user = name === undefined ? undefined : accountOf(state, name)?.user;
  return !isAdmin && user?.uid === uid && user.role !== "admin" ? name : undefined;
}

/**
 * Records a job, or a new version of one, and creates empty placeholders for its outputs. The job's
 * owner must be able to read its inputs. Returns the new lineage's id.
 */
export function recordLineage(
  sent: Context,
  command: CommandOf<"recordLineage">,
): ResultOf<"recordLineage"> {
  const { inputs, outputs, job, tagsReplaced } = command;
  if (tagsReplaced !== undefined) requireTaggableByCopy(sent, command.checkout, tagsReplaced);
  const previous = command.replaces === undefined ? undefined : beginUpdate(sent, command.replaces);
  const isForUser = sent.caller === "superuser" && previous?.owner.isAdmin === false;
  const owner = isForUser ? previous.owner : ownerOf(sent, command);
  const userName = isForUser ? previous.userName : userNameOf(sent, owner);
  const context = { ...sent, caller: callerOf(sent.state, { owner, userName }) };
  requireValid(validateDefinition(command));
  const bound = command.checkout === undefined ? bindInputs(context, inputs) : [];
  const id = allocateId(context, "Lineage") as LineageId;
  const record: Lineage = {
    inputs: bound,
    outputs: [],
    owner,
    userName,
    name: command.name ?? previous?.name,
    job: retainCode(context, { job, owner }),
    state: "recorded",
    running: undefined,
    committed: false,
    attempts: [],
    failures: 0,
    replaces: previous?.current,
    origin: previous?.origin,
    places: outputs.map(({ parent, name }) => ({ parent, name })),
    ...initialHistory(context, command, previous?.origin),
  };
  putLineage(context, id, { ...record, ...createOutputs(context, id, record, outputs) });
  setVersions(context, id, { current: previous?.current ?? id, pending: previous && id });
  context.notes.events.push({ kind: "lineageRecorded", lineage: id });
  return { lineage: id };
}

/** Changes a job's name, settings and project directory in place, keeping its outputs. */
export function configureLineage(context: Context, command: CommandOf<"configureLineage">): void {
  const { lineage: id, name, labels, timeoutMs, attempts, checkpoint, keepRuns, keepMs } = command;
  const record = requireLineage(context, id);
  requireLive(id, record);
  const settings = { labels, timeoutMs, attempts, checkpoint, keepRuns, keepMs };
  const job = { ...movedJob(record.job, command.move), ...settings, partition: command.partition };
  requireValid(validateJob(job));
  if (record.name !== undefined) context.state.delete(jobNameKey(record.owner, record.name));
  putLineage(context, id, { ...record, name, job });
  setVersions(context, id, versionsOf(context.state, id, record));
}

/**
 * Prepares to record a new version of a job. Abandons any earlier update that has not published its
 * outputs yet, and returns the fields that the new version inherits.
 */
function beginUpdate(context: Context, id: LineageId) {
  const record = requireLineage(context, id);
  requireLive(id, record);
  const { current, pending } = versionsOf(context.state, id, record)!;
  if (pending !== undefined) {
    const abandoned = withdraw(context, pending, requireLineage(context, pending));
    putLineage(context, pending, ended(abandoned, { error: "a newer version replaced the job" }));
  }
  const { owner, userName, name } = record;
  return { current, origin: originOf(id, record), owner, userName, name };
}

/**
 * Creates an empty placeholder for each declared output. If the path is occupied, by an output of an
 * earlier version of the job or by files that the job may replace, the placeholder is created in the
 * lineage's hidden directory instead.
 */
function createOutputs(
  context: Context,
  id: LineageId,
  record: Lineage,
  declared: readonly Declared[],
): Pick<Lineage, "outputs" | "hidden"> {
  const { owner } = record;
  const replaced = new Set<InodeId>();
  let hidden: InodeId | undefined;
  const outputs = declared.map((output) => {
    const { path, name, kind = "file", existing } = output;
    requireAccess(context, { inode: output.parent, path }, permission.execute);
    const parent = requireWritableDirectory(context, output.parent);
    requireInTree(context, parent.id);
    if (parent.lineage?.producer !== undefined) {
      refuse("InvalidArgument", `output "${path}" is inside a directory that a job produces`);
    }
    const old = occupantOf(context.state, output);
    let inode: InodeId;
    if (old === undefined) {
      create(context, {
        kind: "create",
        parent: parent.id,
        name,
        fileKind: kind,
        target: undefined,
        mode: outputModes[kind],
        uid: owner.uid,
        gid: owner.gid,
        exclusive: true,
        lease: false,
        // A lost job output can be recomputed, so it stays in the cache until a user or a
        // checkpoint asks for it to be persisted.
        writeType: "MUST_CACHE",
      });
      inode = occupantOf(context.state, output)!.id;
    } else if (replaced.has(old.id)) {
      refuse("AlreadyExists", `"${path}" is declared twice`);
    } else if (isOfJob(context.state, id, record, old) || existing !== undefined) {
      if (!isOfJob(context.state, id, record, old))
        requireReplaceable(context, record, output, old);
      requireRemovable(context, parent, old);
      replaced.add(old.id);
      hidden ??= createHiddenDirectory(context);
      inode = createHidden(context, hidden, { kind, owner, parent });
    } else {
      requireEmptyDirectory(context, output, old);
      requireRemovable(context, parent, old);
      inode = old.id;
    }
    attach(context, id, inode);
    return { path, inode, size: undefined, hash: undefined, kind: output.kind, existing };
  });
  return { outputs, hidden };
}

/** Fails unless an entry that the job did not produce can give way to its output. */
function requireReplaceable(context: Context, record: Lineage, output: Declared, old: Inode): void {
  requireOrdinary(output, old);
  requireWriteOrOwn(context, old);
  if (record.inputs.some(({ inode }) => isInSubtree(context.state, inode, old.id))) {
    refuse("InvalidArgument", `output "${output.path}" would replace an input of the job`);
  }
}

function requireOrdinary(output: Declared, old: Inode): void {
  const { path } = output;
  const kind: string = output.kind ?? "file";
  if (old.lineage?.producer !== undefined) {
    refuse("AlreadyExists", `"${path}" exists already as the output of a job`);
  }
  if (old.kind !== kind) {
    const hint = old.kind === "directory" ? 'end a directory output with "/"' : "move it first";
    refuse("AlreadyExists", `"${path}" exists already, and is not a ${kind}; ${hint}`);
  }
  if (old.mountPoint) refuse("InvalidArgument", `"${path}" is a mount point; use a subdirectory`);
}

/** Fails unless an existing entry is an empty directory that can serve as the placeholder. */
function requireEmptyDirectory(context: Context, output: Declared, old: Inode): void {
  requireOrdinary(output, old);
  if (old.kind === "directory") requireWriteIn(context, old);
  if (old.kind !== "directory" || old.childCount > 0) {
    refuse("AlreadyExists", foreignFileReason(output.path));
  }
  requireLoaded(old);
}

/**
 * Deletes a lineage. Computed outputs become plain files. Uncomputed outputs are removed, since
 * they would read as empty. Fails with `NotEmpty` if an output is unpersisted, another job depends
 * on recomputing it, an update of the job is pending, or a tagged run would be deleted. Deleting
 * the current version deletes the job's history. Kept outputs are left to the reaper.
 */
export function deleteLineage(context: Context, command: CommandOf<"deleteLineage">): void {
  const { lineage: id } = command;
  const lineage = requireLineage(context, id);
  requireUntagged(context, id);
  if (lineage.isSuperseded === true) requireNotCopied(context, id, lineage);
  if (keptOutputsOf(context.state, lineage).length > 0) {
    dropRun(context, id);
    return;
  }
  requireDispensable(context, command.lineage, lineage);
  dropRun(context, id);
  if (lineage.isSuperseded !== true) {
    const { current, pending = id } = versionsOf(context.state, id, lineage)!;
    if (pending !== id) refuse("NotEmpty", `job ${pending} is a pending update; delete it first`);
    for (const run of current === id ? runsOf(context.state, id, lineage) : []) {
      requireUntagged(context, run);
      dropRun(context, run);
    }
    setVersions(context, id, current === id ? undefined : { current, pending: undefined });
  }
  withdraw(context, id, lineage);
  if (lineage.history?.isArchived !== true)
    for (const output of lineage.outputs) releaseOutput(context, id, output);
  releaseInputs(context, lineage);
  releaseCode(context, lineage);
  dropLogs(context, lineage, logPathsOf(lineage));
  context.state.delete(supersededKey(id));
  context.state.delete(lineageKey(id));
  context.notes.events.push({ kind: "lineageChanged", lineage: id });
}

function requireDispensable(context: Context, id: LineageId, lineage: Lineage): void {
  const reason = reasonToKeep(context.state, id, lineage);
  if (reason !== undefined) refuse("NotEmpty", reason);
}

/**
 * Removes a lineage's unpublished outputs and, if the job has not run successfully, its empty
 * output placeholders. Returns the updated record, which the caller must store.
 */
function withdraw(context: Context, id: LineageId, lineage: Lineage): Lineage {
  for (const output of lineage.committed ? [] : lineage.outputs) {
    const node = inodeOf(context.state, output.inode);
    if (isHiddenOutput(node)) removeHidden(context, output);
    else if (node?.lineage?.producer === id && !node.trash?.retained && isDisposable(node))
      dropLinks(context, node.id);
  }
  return discard(context, id, lineage, "staged", "diverged");
}

/**
 * Returns whether an output placeholder may be removed along with its job. A directory must stay if
 * a user has created, filled or configured it.
 */
function isDisposable(node: Inode): boolean {
  if (node.kind === "file") return true;
  return node.childCount === 0 && node.policies === undefined && !ufsMayHave(node);
}

/**
 * Removes all hard links of a file. The first (primary) link is removed last, because the file's
 * UFS object is stored under that name.
 */
function dropLinks(context: Context, inode: InodeId): void {
  for (const name of linksOf(context.state, inode).toReversed()) {
    const file = inodeOf(context.state, inode)!;
    if (context.caller !== "superuser") {
      requireRemovable(context, requireInode(context, name.parent), file);
    }
    if (file.kind === "directory") dropDirectory(context, file, name);
    else dropFileLink(context, file, name);
  }
}
