/**
 * Validates a job's inputs, and counts the jobs that read each file. The files that directory and
 * glob inputs select are recorded in a paged list, the input manifest.
 *
 * Invariants
 * 1. An inode's `readers` is the number of lineage records and manifest pages that list it,
 *    apart from those that an archived run has released.
 * 2. A manifest is complete before an attempt starts, and its files do not change once the job has
 *    committed.
 * 3. Every input is persisted or is the output of an earlier job, so the graph is acyclic.
 * 4. A manifest either belongs to one job, or is marked as garbage (`inputGarbageKey`) until all
 *    its pages are deleted. That of an archived run has the mark until all its pages are released.
 */
import { compileGlob } from "../../../lib/glob.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import { inputPageFiles, splitGlob } from "../../../rpc/protocol/lineage/inputs.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import type { JobOwner, LineageInput } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { accountOf } from "../access/users.ts";
import { retireInode } from "../extents/block-files.ts";
import { type Context, patchInternal, refuse, requireInode } from "../context/context.ts";
import { inputGarbageKey, inputPageKey, lineageKey } from "../core/keys.ts";
import { type Lineage, lineage as lineageSchema } from "../core/records/lineage.ts";
import { inodeOf, isDeleted, linksOf, may, mayReach } from "../core/queries.ts";
import { lineageOf } from "../core/lineage-queries.ts";
import { withHash } from "./input-hashes.ts";
import {
  fileInputsOf,
  filesAmong,
  hasTreeInputs,
  inputGarbage,
  inputPage,
  retainedAmong,
  withMode,
} from "./inputs.ts";
import { isPersisted } from "../core/file-states.ts";
import type { IndexedInput } from "../../../rpc/protocol/data-sets.ts";
import { generationWith, seesGeneration } from "../core/data-sets.ts";

/**
 * Maximum number of different jobs that may have produced the files in one input manifest. It is
 * limited because all their ids are stored in the lineage record.
 */
const maxProducers = 10_000;

/**
 * Validates a new job's inputs, which the caller must be able to read, and increments their
 * `readers` counts. Returns the inputs to store in the lineage record.
 */
export function bindInputs(context: Context, inputs: readonly LineageInput[]): LineageInput[] {
  for (const input of inputs) {
    if (input.indexed !== undefined) requireGeneration(context, input, input.indexed);
    else if (input.kind === undefined) {
      requireAccess(context, input, permission.read, context.caller);
      requireReproducible(context, input);
    } else requireTree(context, input, context.caller);
  }
  countReader(context, fileInputsOf({ inputs }), 1);
  return inputs.map((input) => withHash(context.state, withProducer(context, input)));
}

function withProducer({ state }: Context, input: LineageInput): LineageInput {
  return { ...input, producer: input.kind && inodeOf(state, input.inode)?.lineage?.producer };
}

/**
 * Decrements the `readers` counts of a job's inputs, and deletes its manifest unless `isKept`. Only
 * one page is handled here; the leader proposes `dropInputs` for the others.
 */
export function releaseInputs(context: Context, record: Lineage, { isKept = false } = {}): void {
  countReader(context, fileInputsOf(record), -1);
  if (record.expansion !== undefined) dropLastPage(context, record.expansion, isKept);
}

export type Owned = Pick<Lineage, "owner" | "userName">;

/**
 * Returns a job's owner with the groups that the user has now. A job may first run, and list its input
 * directories, long after it was recorded. The job of a removed user keeps the recorded groups.
 */
export function currentOwnerOf(reader: PointReader, { owner, userName }: Owned): JobOwner {
  const user = userName === undefined ? undefined : accountOf(reader, userName)?.user;
  if (user?.uid !== owner.uid) return owner;
  // As when it is recorded, a user's job never gets gid 0.
  return { ...owner, gid: user.gid === 0 ? owner.gid : user.gid, groups: user.groups };
}

/** Returns the user whose permissions apply to a job's inputs. */
export function callerOf(reader: PointReader, record: Owned): Actor {
  return record.owner.isAdmin ? "superuser" : currentOwnerOf(reader, record);
}

/** Returns who reads a job's inputs for `caller`. An admin acts as the owner, who will see them. */
export function readerOf(reader: PointReader, record: Lineage, caller: Actor): Actor {
  return caller === "superuser" ? callerOf(reader, record) : caller;
}

/**
 * Fails with `Stale` if the leader has not finished listing the job's directory and glob inputs.
 */
export function requireExpanded(record: Lineage): void {
  if (hasTreeInputs(record) && record.expansion?.isComplete !== true) {
    refuse("Stale", "the job's input directories have not been listed");
  }
}

/** Appends a page to a job's input manifest, or begins a new manifest. Returns its id. */
export function expandInputs(
  context: Context,
  command: CommandOf<"expandInputs">,
): ResultOf<"expandInputs"> {
  const { state } = context;
  const { lineage: id, isLast } = command;
  const files = filesAmong(command.files);
  const record = lineageOf(state, id) ?? refuse("NotFound", `no lineage ${id} is recorded`);
  if (record.committed || record.running !== undefined) refuse("Stale", "the job has started");
  const isFirst = command.manifest === undefined;
  const manifest: number = command.manifest ?? context.position;
  const before = isFirst ? undefined : record.expansion;
  if (!isFirst && (before?.manifest !== manifest || before.isComplete)) {
    refuse("Stale", "the job's inputs were replaced while they were listed");
  }
  if (command.files.length > inputPageFiles) {
    refuse("InvalidArgument", `a page has at most ${inputPageFiles} files`);
  }
  const producers = new Set(before?.producers);
  for (const file of files) {
    requireAccess(context, file, permission.read, callerOf(state, record));
    requireReproducible(context, file);
    requireEarlier(context, id, file);
    const producer = inodeOf(state, file.inode)?.lineage?.producer;
    if (producer !== undefined) producers.add(producer);
  }
  if (producers.size > maxProducers) {
    refuse("TooLarge", `the inputs are outputs of more than ${maxProducers} jobs`);
  }
  const expansion = {
    manifest,
    pages: (before?.pages ?? 0) + 1,
    files: (before?.files ?? 0) + files.length,
    producers: [...producers],
    isComplete: isLast,
  };
  const page = command.files.map((file) => withMode(state, withHash(state, file)));
  state.write(inputPage, inputPageKey(manifest, expansion.pages), page);
  countReader(context, files, 1);
  if (isFirst && record.expansion !== undefined) dropLastPage(context, record.expansion);
  state.write(lineageSchema, lineageKey(id), { ...record, expansion });
  if (isLast) context.notes.events.push({ kind: "lineageChanged", lineage: id });
  return { manifest };
}

/** Deletes or releases one page of a manifest that is marked as garbage. */
export function dropInputs(context: Context, { manifest }: CommandOf<"dropInputs">): void {
  const garbage = context.state.read(inputGarbage, inputGarbageKey(manifest));
  if (garbage !== undefined) dropLastPage(context, { manifest, ...garbage }, garbage.isKept);
}

/** Releases the last page, deletes it unless `isKept`, and marks the other pages as garbage. */
function dropLastPage(
  context: Context,
  { manifest, pages }: { manifest: number; pages: number },
  isKept = false,
): void {
  const { state } = context;
  const key = inputPageKey(manifest, pages);
  const entries = state.read(inputPage, key) ?? [];
  countReader(context, retainedAmong(entries), -1);
  if (isKept)
    state.write(
      inputPage,
      key,
      entries.map((each) => ({ ...each, isReleased: true })),
    );
  else state.delete(key);
  if (pages > 1) state.write(inputGarbage, inputGarbageKey(manifest), { pages: pages - 1, isKept });
  else state.delete(inputGarbageKey(manifest));
}

function countReader(context: Context, files: readonly LineageInput[], delta: 1 | -1): void {
  for (const id of new Set(files.map(({ inode }) => inode))) {
    const readers = (inodeOf(context.state, id)?.lineage?.readers ?? 0) + delta;
    if (readers < 0) continue;
    patchInternal(context, id, { lineage: { readers: readers === 0 ? undefined : readers } });
    if (readers === 0) retireInode(context, id);
  }
}

/**
 * Fails with `PermissionDenied` unless the caller has the `wanted` permissions on the inode and can
 * reach it through at least one of its paths. The path check is skipped for an unlinked inode.
 */
export function requireAccess(
  context: Context,
  { inode, path }: Pick<LineageInput, "inode" | "path">,
  wanted: number,
  caller = context.caller,
): void {
  const { state } = context;
  if (caller === "superuser") return;
  const links = linksOf(state, inode);
  const hasPath = links.length === 0 || links.some((link) => mayReach(state, link, caller));
  if (hasPath && may(state, caller, requireInode(context, inode), wanted)) return;
  refuse("PermissionDenied", `user ${caller.uid} may not access "${path}"`);
}

function requireGeneration(context: Context, input: LineageInput, { first }: IndexedInput): void {
  const { mount, generation } = generationWith(context.state, first) ?? {};
  if (mount?.root !== input.inode)
    refuse("NotFound", `the generation of "${input.path}" was removed`);
  requireTree(context, input, context.caller);
  if (!seesGeneration({ mount, generation: generation! }, context.caller))
    refuse("PermissionDenied", `the generation of "${input.path}" is private`);
}

/** Validates a directory or glob input. Its files are checked when the leader lists them. */
function requireTree(context: Context, input: LineageInput, caller: Actor): void {
  const { path } = input;
  // A missing inode is not an error: the job that produces this directory may have just finished
  // and replaced it. The leader finds the new directory by its path.
  const directory = inodeOf(context.state, input.inode);
  if (directory !== undefined) {
    requireAccess(context, input, permission.read | permission.execute, caller);
    if (directory.kind !== "directory") refuse("NotDirectory", `"${path}" is not a directory`);
  }
  if (!path.startsWith("/") || path.split("/").some((name) => name === "." || name === "..")) {
    refuse("InvalidArgument", `input "${path}" must be an absolute path without "." or ".."`);
  }
  try {
    if (input.kind === "glob") compileGlob(splitGlob(path).pattern);
  } catch {
    refuse("InvalidArgument", `input "${path}" is not a valid glob`);
  }
}

/**
 * Fails unless the input file still has the given version and would survive a cache loss, because
 * it is in the UFS or a job can recompute it.
 */
function requireReproducible(context: Context, input: LineageInput): void {
  const inode = requireInode(context, input.inode);
  if (inode.kind !== "file") refuse("InvalidArgument", `input "${input.path}" is a ${inode.kind}`);
  if (isDeleted(inode)) refuse("NotFound", `input "${input.path}" was removed`);
  if (inode.version !== input.version) {
    refuse(
      "VersionConflict",
      `input "${input.path}" has version ${inode.version}, expected ${input.version}`,
    );
  }
  if (!isPersisted(inode) && inode.lineage?.producer === undefined) {
    refuse(
      "InvalidArgument",
      `input "${input.path}" is neither persisted nor derived by a job; persist it first`,
    );
  }
}

/** Fails if the input is the output of a later job, which could create a cycle. */
function requireEarlier(context: Context, id: LineageId, { inode, path }: LineageInput): void {
  const producer = inodeOf(context.state, inode)?.lineage?.producer;
  if (producer === undefined || producer < id) return;
  refuse("InvalidArgument", `input "${path}" is produced by a later job: record this job again`);
}
