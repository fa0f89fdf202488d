/**
 * Merges a change into queued operations that have not started, so that the UFS gets only the net
 * effect. That matters most in a bucket, where every rename and chmod is a copy.
 *
 * For example, rsync writes `.f.tmp`, closes it, sets its mode and renames it to `f`. The close queues
 * a mergeable upload. The chmod is stored in that upload. The rename *withdraws* it, and queues one for
 * `f` instead. The bucket gets one PUT, and never sees `.f.tmp`.
 *
 * In a bucket, `mv a b` becomes the following. A file is *new* while its first upload is mergeable.
 *
 *   a                         b                The queue gets
 *   a created file's draft    stored or new    nothing yet; the draft becomes an overwrite of b
 *   new                       missing or new   one upload that creates b
 *   new                       stored           one upload that overwrites b
 *   not in the UFS            not in the UFS   nothing
 *   not in the UFS            stored           a delete of b
 *   stored, or a directory    anything         a rename
 *
 * Hard links and exchanges have rules of their own (hard-links.ts, ../namespace/exchange.ts).
 *
 * Invariants
 * 1. No worker has received a `mergeable` operation. The leader first commits `ufsAttempt`, which
 *    seals it, and then sends the task only if the operation is still queued and unchanged.
 * 2. A mergeable upload is its file's first and replaces nothing, so dropping it leaves no object.
 * 3. No change overtakes an operation of the same inode: queuing one seals the inode's creation.
 * 4. An upload that stands for a rename stays ordered with the operations on the old path.
 * 5. Below a mergeable mkdir, only creations are queued: any other operation seals it.
 */
import type { InodeId, MountId, WritebackOpId } from "../../../lib/ids.ts";
import { capabilitiesOf, writeCapabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { type Context, transition } from "../context/context.ts";
import { arrivalKey, tombstoneKey } from "../core/keys.ts";
import type { Inode, Link } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { inodeOf, linksOf, mountOf, nextId, rightsOf } from "../core/queries.ts";
import { persistOpOf, writebackOpOf } from "../core/op-queries.ts";
import { ufsPathOfLink } from "../mounts/ufs-paths.ts";
import { baseOf, isVacant, targetPathOf } from "./base-versions.ts";
import { type AccessChange, noteAccessChange, precedesPathChange } from "./overtaking.ts";
import { putOp, dequeueOp, isWritable, noteLostName, ufsMayHave } from "./queue-rows.ts";
import { seal, setMergeable } from "./sealing.ts";
import { changesRights, patchRights, type RightsPatch } from "../../../rpc/inode-rules/rights.ts";
import type { AttributeChange } from "./private-objects.ts";
import { oldObjectIn, uploadOpOf } from "../core/file-states.ts";

/** An upload moves to the end of the queue at most this often, so a busy file still gets its turn. */
const maxRequeues = 8;
/** Each merged change rewrites the uploads of all links. */
const maxLinkUploads = 8;
/**
 * A file system merges only behind this many queued operations. Its renames are cheap, so a lone
 * operation is not worth delaying, or the log entry that seals it.
 */
export const minBacklog = 32;

/** The part of withdrawn uploads that their successor takes over. */
export interface Withdrawn {
  readonly paths: readonly string[];
  readonly requeues: number;
  readonly formerId: WritebackOpId;
  /** The unlinked file whose object the successor overwrites. */
  readonly replaces?: InodeId | undefined;
}

/** Returns `WritebackOp.mergeable` for a new operation that follows `requeues` withdrawn ones. */
export function mergeableOn(context: Context, mountId: MountId, requeues = 0) {
  const mount = mountOf(context.state, mountId)!;
  const { changesByCopy } = writeCapabilitiesOf(mount);
  const isWorthwhile = changesByCopy || requeues > 0 || mount.pendingOps >= minBacklog;
  return isWorthwhile && requeues < maxRequeues ? { requeues, linkUploads: [] } : undefined;
}

/**
 * Returns whether an upload can stand for a rename over `target`. In a file system, the two differ
 * for a stored target: an upload inherits its extended attributes, and only a rename always retains it.
 */
export function mayOverwrite(context: Context, target: Inode): boolean {
  if (target.kind !== "file" || target.nlink !== 1) return false;
  const { changesByCopy } = capabilitiesOf(mountOf(context.state, target.mountId));
  return changesByCopy || withdrawableUploads(context, target) !== undefined;
}

/** Returns whether an upload of the file to `link` would meet invariant 2. */
export function isFirstUpload(context: Context, file: Inode, link: Link): boolean {
  return !ufsMayHave(file) && isOrdinary(file) && willBeVacant(context, link);
}

/** Returns whether the queued removals and renames leave nothing under a name. */
function willBeVacant({ state }: Context, link: Link): boolean {
  if (state.get(arrivalKey(link.parent, link.name)) !== undefined) return false;
  return (
    isVacant(baseOf(state, link)) || state.get(tombstoneKey(link.parent, link.name)) !== undefined
  );
}

/**
 * Reverts, jobs and the trash rely on the very operations that they have queued. A reverting file, for
 * example, continues when its upload ends. If that were withdrawn instead, it would wait forever.
 */
export function isOrdinary(file: Inode): boolean {
  const { unfinished, lineage, trash } = file;
  const special =
    unfinished ?? oldObjectIn(file) ?? lineage?.producer ?? trash?.retained ?? trash?.spare;
  return special === undefined && file.writeType === "ASYNC_THROUGH";
}

/** Seals the operations through which a later change could overtake the newly queued `op`. */
export function sealBefore(context: Context, { id, action, directories }: WritebackOp) {
  const { state } = context;
  const inode = action.inode && inodeOf(state, action.inode);
  const creation = inode && persistOpOf(state, inode);
  const isLinkUpload = action.kind === "persist" && !action.primary;
  const open = creation?.mergeable;
  if (isLinkUpload && open !== undefined && open.linkUploads.length < maxLinkUploads)
    setMergeable(context, creation!, { ...open, linkUploads: [...open.linkUploads, id] });
  else seal(context, creation);
  if (action.kind === "persist" || action.kind === "mkdir" || action.kind === "symlink") return;
  // A user creates the private directory d with the file d/f, moves f out, and then runs chmod 755 d.
  // Merged into the mkdir, that mode would show f to everybody until the rename has run.
  for (const parent of directories) {
    let above = inodeOf(state, parent);
    while (above !== undefined && uploadOpOf(above) !== undefined) {
      seal(context, persistOpOf(state, above));
      above = above.link && inodeOf(state, above.link.parent);
    }
  }
}

/** Returns the operations that create the inode's entries, one per link, if they are mergeable. */
function mergeableCreations(context: Context, inode: Inode): WritebackOp[] | undefined {
  const { state } = context;
  const first = persistOpOf(state, inode);
  if (first === undefined || first.failed !== undefined) return undefined;
  if ((first.mergeable ?? first.takesAttributes) === undefined) return undefined;
  if (inode.kind === "file" && !isOrdinary(inode)) return undefined;
  // The uploads of further links wait for the first upload, so they have not started either.
  const others = first.mergeable?.linkUploads.flatMap((id) => writebackOpOf(state, id) ?? []);
  const ops = [first, ...(others ?? [])];
  const links = linksOf(state, inode.id);
  // After `mv d e`, the upload of e/f still writes d/f, and the rename of d follows it. The paths then
  // differ, and the upload must stay where it is, before that rename.
  const isInPlace = (link: Link, i: number) =>
    ufsPathOfLink(state, link) === targetPathOf(ops[i]!) &&
    baseOf(state, link).observed === undefined;
  return links.length === ops.length && links.every(isInPlace) ? ops : undefined;
}

function isCurrent({ action }: WritebackOp, { version }: Inode): boolean {
  return action.kind !== "persist" || action.version === version;
}

function withdrawableUploads(context: Context, file: Inode, isRewritten = false) {
  const first = persistOpOf(context.state, file);
  if (first?.mergeable === undefined || !isWritable(context, file.mountId)) return undefined;
  return isRewritten || isCurrent(first, file) ? mergeableCreations(context, file) : undefined;
}

/**
 * Drops a new file's uploads if they have not started, so that its names can change without any UFS
 * operation. Returns undefined otherwise. The caller must queue the file again, and read its inode
 * again. `isRewritten` allows for content that has changed since the uploads were queued.
 */
export function withdrawUploads(
  context: Context,
  id: InodeId,
  { isRewritten = false } = {},
): Withdrawn | undefined {
  const file = inodeOf(context.state, id)!;
  const first = file.kind === "file" ? persistOpOf(context.state, file) : undefined;
  if (first?.mergeable === undefined) return undefined;
  const ops = withdrawableUploads(context, file, isRewritten);
  if (ops === undefined) {
    seal(context, first);
    return undefined;
  }
  for (const op of ops) dequeueOp(context, op);
  transition(context, id, { kind: "withdrawn" }, { hasOtherObjects: undefined });
  const paths = new Set([...(first.formerPaths ?? []), ...ops.map(targetPathOf)]);
  const { formerId = first.id } = first;
  return { paths: [...paths], requeues: first.mergeable.requeues + 1, formerId };
}

/** Combines the withdrawn uploads of a renamed file and of the file that it replaces. */
export function joinWithdrawn(moved: Withdrawn, replaced: Withdrawn | undefined): Withdrawn {
  if (replaced === undefined) return moved;
  return {
    paths: [...new Set([...moved.paths, ...replaced.paths])],
    // Both have counted this rename.
    requeues: moved.requeues + replaced.requeues - 1,
    formerId: Math.min(moved.formerId, replaced.formerId) as WritebackOpId,
  };
}

/**
 * Drops the creation of an empty directory or a symbolic link that is about to lose its only name.
 * Returns false if the UFS may need a delete.
 */
export function withdrawCreation(context: Context, inode: Inode, link: Link): boolean {
  if (inode.kind === "file" || inode.hasOtherObjects === true) return false;
  const op = mergeableCreations(context, inode)?.[0];
  if (op === undefined || !willBeVacant(context, link)) return false;
  dequeueOp(context, op);
  transition(context, inode.id, { kind: "withdrawn" });
  noteLostName(context, link.parent);
  return true;
}

/** Returns true if a queued operation now stores the change, which the inode must already have. */
export function mergeAttributes(
  context: Context,
  id: InodeId,
  change: Pick<AttributeChange, "rights" | "mtime">,
  access: AccessChange,
): boolean {
  const { state } = context;
  const inode = inodeOf(state, id)!;
  const creations = mergeableCreations(context, inode);
  const ops = creations ?? mergeableUpdate(context, inode, change.rights);
  if (ops === undefined || !isCurrent(ops[0]!, inode)) return false;
  // In a file system, the operations inside a directory change its mtime and depend on its rights.
  const { hasDirectories } = capabilitiesOf(mountOf(state, inode.mountId));
  if (inode.kind === "directory" && hasDirectories && !isLast(context, ops[0]!)) return false;
  if (changesRights(change.rights) && creations?.some((op) => precedesPathChange(state, op)))
    return false;
  for (const op of ops) {
    const action = withChange(context, op, inode, change);
    const { grants = op.grants, revokes = op.revokes } = creations === undefined ? access : op;
    putOp(context, { ...op, action, grants, revokes, revision: (op.revision ?? 0) + 1 });
  }
  if (creations === undefined) noteAccessChange(context, inode.mountId, access);
  return true;
}

/** Uploads and symbolic links take their attributes from the inode when they start. */
function withChange(
  { state }: Context,
  { action }: WritebackOp,
  inode: Inode,
  change: Pick<AttributeChange, "rights" | "mtime">,
): WritebackOp["action"] {
  if (action.kind === "persist") return { ...action, rights: rightsOf(state, inode) };
  if (action.kind !== "mkdir" && action.kind !== "setAttributes") return action;
  const rights = patchRights(action.rights, change.rights);
  // The rights of a mkdir are complete, and stay so.
  return { ...action, rights, mtime: change.mtime ?? action.mtime } as typeof action;
}

/** Returns a directory's latest attribute update, if it can take the change too. */
function mergeableUpdate(context: Context, inode: Inode, rights: RightsPatch) {
  const op = inode.attributesOp && writebackOpOf(context.state, inode.attributesOp);
  if (op?.mergeable === undefined || op.id < (inode.rightsFromOp ?? 0)) return undefined;
  // Take chmod 700 d, rm d/secret, chmod 755 d. Merging the second chmod into the first would leave d
  // open while the secret is still in it. A new mtime exposes nothing, so it can always be merged.
  return isLast(context, op) || !changesRights(rights) ? [op] : undefined;
}

function isLast({ state }: Context, { id }: WritebackOp): boolean {
  return id + 1 === nextId(state, "WritebackOp");
}
