/**
 * Resolves conflicts between write-back and external changes to a UFS.
 *
 * The external version keeps the name. Weir's version is renamed to `.NAME.conflict-N`, atomically
 * in the namespace and in all queued operations, and the operation is retried. The inode does not
 * change, so open descriptors and other hard links still refer to Weir's version.
 *
 * So a queued `rm b` deletes the copy, and a queued `mv b c` moves it. A rename or a delete whose
 * source has changed is skipped and recorded. After a skipped rename, the file is uploaded under
 * its new name instead, if its content is still cached. A directory conflicts as a whole. The two
 * versions are never merged, because that would produce content that nobody wrote.
 */
import { type CopyLabel, copyName } from "../../../lib/copy-names.ts";
import type { WritebackOpId, InodeId } from "../../../lib/ids.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { type ConflictKind, substitutePrefix } from "../../../rpc/protocol/conflicts.ts";
import type { PointReader } from "../../metastore/types.ts";
import { dropBase, sourceNameOf, targetNameOf, targetPathOf } from "../writeback/base-versions.ts";
import { type Context, patchInode, refuse, transition } from "../context/context.ts";
import { conflictKey, conflictPrefix, writebackOpKey } from "../core/keys.ts";
import { moveLink } from "../namespace/links.ts";
import type { Link, Inode } from "../core/model.ts";
import {
  type Conflict,
  conflict,
  type WritebackOp,
  writebackOp,
} from "../core/records/writeback.ts";
import { enterName, leaveName } from "../writeback/pending-names.ts";
import { edgeOf, primaryLinkOf, inodeOf, linksOf, mountOf, nextId } from "../core/queries.ts";
import { writebackOpOf } from "../core/op-queries.ts";
import { queueCreate, queuePersist, queueHardLink } from "../writeback/queue.ts";
import { dequeueOp, putOp } from "../writeback/queue-rows.ts";
import { fileToUpload, isSuperseded, isWithheld } from "../writeback/superseded.ts";
import { mergeOutsideRights } from "../writeback/ufs-rights.ts";
import { pickRights, type Rights } from "../../../rpc/inode-rules/rights.ts";
import { ufsPathOf } from "../mounts/ufs-paths.ts";
import { detachedPathOf, sourceOf, uploadOpOf } from "../core/file-states.ts";

/** Returns `copyName` as the cluster's format has it. */
export function conflictName(
  { clusterVersion }: Context,
  path: string,
  label: CopyLabel,
  serial: number,
): string {
  return copyName(path, label, serial, clusterVersion >= 18 ? "." : "");
}

export function conflictOf(reader: PointReader, { parent, name }: Link): Conflict | undefined {
  return reader.read(conflict, conflictKey(parent, name));
}

/** Records a conflict for a directory entry, until it is dismissed or the entry is removed. */
export function recordConflict(
  context: Context,
  { parent, name }: Link,
  fields: Pick<Conflict, "kind" | "mountId" | "path">,
): void {
  const record = { ...fields, parent, name, at: context.wallTime };
  context.state.write(conflict, conflictKey(parent, name), record);
}

export function dismissConflicts(context: Context, { ids }: CommandOf<"dismissConflicts">): void {
  for (const key of ids.map((id) => conflictPrefix + id)) {
    if (context.state.get(key) !== undefined) context.state.delete(key);
  }
}

/** Tracks a path through a sequence of queued operations, following renames of its ancestors. */
export class NameTracker {
  /** The current path, or undefined once an ancestor directory has been removed. */
  path: string | undefined;

  constructor(path: string) {
    this.path = path;
  }

  /**
   * Processes the next queued operation and updates the tracked path. If the operation involves
   * that path, returns the path as it was before the operation; otherwise undefined.
   */
  step({ action }: WritebackOp): string | undefined {
    const { path } = this;
    if (path === undefined) return undefined;
    if (action.kind === "rename") {
      if (!path.startsWith(`${action.from}/`)) {
        return isWithin(action.from, path) || isWithin(action.to, path) ? path : undefined;
      }
      this.path = action.to + path.slice(action.from.length);
      return path;
    }
    if (action.kind === "delete" && path.startsWith(`${action.path}/`)) {
      this.path = undefined;
      return path;
    }
    const reads = action.kind === "persist" ? action.reads : undefined;
    return isWithin(action.path, path) || isWithin(reads ?? "", path) ? path : undefined;
  }
}

/** Resolves a conflict that a worker reported. Fails with `Stale` if it is already resolved. */
export function ufsConflict(context: Context, command: CommandOf<"ufsConflict">): void {
  const op = writebackOpOf(context.state, command.op);
  const { reason, path, rights, denied } = command.obstacle;
  if (reason === "denied") {
    if (op?.action.kind !== "rename" || op.action.from !== path || denied === undefined)
      refuse("Stale", `write-back operation ${command.op} does not rename "${path}"`);
    putOp(context, { ...op, action: { ...op.action, remaining: denied.remaining } });
    return;
  }
  if (op !== undefined && rights !== undefined && takeRights(context, op, rights)) return;
  if (op === undefined || path === "" || !isWithin(targetPathOf(op), path)) {
    refuse(
      "Stale",
      `the conflict is outdated: write-back operation ${command.op} no longer writes "${path}"`,
    );
  }
  // The name now belongs to a later change, which may be entitled to replace the obstacle.
  const isUnlinked =
    op.action.kind === "persist" && !inodeOf(context.state, op.action.inode)?.nlink;
  if (isUnlinked && isSuperseded(context.state, op)) {
    refuse("Stale", `the conflict is outdated: the file of operation ${op.id} was removed`);
  }
  if (reason !== "baseLost") divertName(context, op, { ...command, path });
  else salvage(context, op, command);
}

/** Handles rights that were changed outside Weir. Returns false if the upload `op` conflicts. */
function takeRights(context: Context, op: WritebackOp, rights: Rights): boolean {
  const inode = op.action.inode && inodeOf(context.state, op.action.inode);
  // Without its inode, the operation does nothing when it is retried.
  if (inode === undefined) return true;
  const seen = { link: targetNameOf(op), rights: pickRights(rights), index: context.index };
  if (mergeOutsideRights(context, inode, seen)) return true;
  if (op.action.kind === "persist") return false;
  dequeueOp(context, op);
  return true;
}

/** Renames an inode that is not in the UFS to `.NAME.conflict-N` or `.NAME.partial-N`. */
export function renameAfterConflict(
  context: Context,
  inode: Inode,
  kind: "copy" | "interrupted",
): void {
  const from = primaryLinkOf(context.state, inode.id)!;
  const path = ufsPathOf(context.state, inode)!;
  let serial: number = context.index;
  let name: string;
  do name = conflictName(context, path, kind === "copy" ? "conflict" : "partial", serial++);
  while (edgeOf(context.state, from.parent, name) !== undefined);
  const to = { parent: from.parent, name };
  recordConflict(context, to, { kind, mountId: inode.mountId, path });
  moveLink(context, inode, { from, to, isShown: true });
  if (kind === "copy") markConflict(context, inode.id);
}

/**
 * Handles an upload that cannot be completed: it needs unmodified bytes from the file's old UFS
 * object, which was replaced or deleted outside Weir. Saves what remains as a conflict copy.
 */
function salvage(context: Context, op: WritebackOp, command: CommandOf<"ufsConflict">): void {
  const { action, mountId } = op;
  const file = fileToUpload(context.state, op);
  if (action.kind !== "persist" || file === undefined || sourceOf(file) === undefined) {
    refuse(
      "Stale",
      `the conflict is outdated: write-back operation ${op.id} no longer needs data from the file's previous UFS object`,
    );
  }
  if (file.content.kind === "object" && !(action.primary && isWithheld(file))) {
    // The file was not modified through Weir, so nothing is lost by dropping the upload. The next
    // UFS listing picks up the external change.
    dequeueOp(context, op);
    if (uploadOpOf(file) === op.id) {
      transition(context, file.id, { kind: "stored" });
      transition(context, file.id, { kind: "uploadEnded" });
    }
    if (!action.primary) recordSkipped(context, op, "notLinked");
    return;
  }
  putOp(context, { ...op, action: { ...action, salvage: true } });
  // The old bytes are gone, so readers from before an append must not continue.
  patchInode(context, file.id, { appends: undefined });
  const known = conflictOf(context.state, targetNameOf(op));
  const isCopy = known?.kind === "copy" || known?.kind === "partialCopy";
  if (!isCopy) divertName(context, op, { ...command, path: action.path });
  const link = primaryLinkOf(context.state, file.id);
  const path = isCopy ? known.path : action.path;
  if (link !== undefined) recordConflict(context, link, { kind: "partialCopy", mountId, path });
}

/**
 * Returns the queued operations that involve a path of `op`, each with that path at its time, and the
 * path after all of them. The leader has already searched the queue up to id `scannedUpTo` and passes
 * the matches in `affected`, so only newer operations are searched here.
 */
export function usesOfPath(
  reader: PointReader,
  op: WritebackOp,
  scan: Pick<CommandOf<"ufsConflict">, "affected" | "scannedUpTo">,
  firstPath: string,
): { uses: { id: WritebackOpId; path: string }[]; lastPath: string | undefined } {
  const ids = new Set([...scan.affected, op.id]);
  for (let id = scan.scannedUpTo + 1; id < nextId(reader, "WritebackOp"); id++)
    ids.add(id as WritebackOpId);
  const tracker = new NameTracker(firstPath);
  const uses = [...ids]
    .sort((a, b) => a - b)
    .flatMap((id) => {
      const each = reader.read(writebackOp, writebackOpKey(op.mountId, id));
      const path = each && tracker.step(each);
      return path === undefined ? [] : [{ id, path }];
    });
  return { uses, lastPath: tracker.path };
}

/**
 * Renames `path` (the target of `op`, or an ancestor) to a name such as `.NAME.conflict-N`, in the
 * namespace and in all queued operations.
 */
function divertName(
  context: Context,
  op: WritebackOp,
  scan: Pick<CommandOf<"ufsConflict">, "obstacle" | "affected" | "scannedUpTo"> & {
    readonly path: string;
  },
): void {
  const { state } = context;
  const { mountId } = op;
  const { uses, lastPath } = usesOfPath(state, op, scan, scan.path);
  const from = lastPath === undefined ? undefined : linkAt(state, op, lastPath);
  const isRefused = scan.obstacle.reason === "refused";
  let serial: number = op.id;
  let name: string;
  const nameFor = (n: number) =>
    isRefused ? `${substitutePrefix}${n}` : conflictName(context, scan.path, "conflict", n);
  do name = nameFor(serial++);
  while (name === nameOf(scan.path) || (from && edgeOf(state, from.parent, name)) !== undefined);

  if (scan.path === targetPathOf(op)) dropBase(context, targetNameOf(op));
  for (const { id, path } of uses) {
    const each = state.read(writebackOp, writebackOpKey(mountId, id))!;
    substitute(context, each.isConditional ? { ...each, isOutdated: true } : each, { path, name });
    const { action } = each;
    if (action.kind === "persist" && isWithin(action.path, path))
      markConflict(context, action.inode);
  }
  const kept = keptDirectoryOf(state, mountId);
  if (kept !== undefined && detachedPathOf(kept) === scan.path)
    transition(context, kept.id, { kind: "detached", path: name }, { baseRights: undefined });
  const edge = from && edgeOf(state, from.parent, from.name);
  const ours = edge && inodeOf(state, edge.child);
  if (from === undefined || ours?.mountId !== mountId) return;
  const to = { parent: from.parent, name };
  moveLink(context, ours, { from, to, isShown: true });
  recordConflict(context, to, { kind: isRefused ? "refused" : "copy", mountId, path: scan.path });
  markConflict(context, ours.id);
}

/** Lets a writer that waits for write-back notice that its data has not reached its name. */
function markConflict(context: Context, id: InodeId): void {
  const file = inodeOf(context.state, id);
  if (file?.kind === "file") patchInode(context, id, { conflictIndex: context.index });
}

/**
 * Rewrites the paths in a queued operation as if the entry at `path` had been renamed to `name`.
 */
function substitute(
  context: Context,
  op: WritebackOp,
  { path, name }: { path: string; name: string },
): void {
  const { action } = op;
  let changed = op;
  const paths = {
    tombstone: action.kind === "rename" ? action.from : action.path,
    arrival: targetPathOf(op),
  };
  for (const role of ["tombstone", "arrival"] as const) {
    if (op[role] === undefined || paths[role] !== path) continue;
    leaveName(context, op, role);
    const named = { [role]: { ...op[role], name }, [`${role}Chain`]: undefined };
    changed = enterName(context, { ...changed, ...named }, role);
  }
  putOp(context, { ...changed, action: withName(action, { path, name }) });
}

/** Returns an action with `name` as the last component of `path`, wherever it uses that path. */
export function withName(
  action: WritebackOp["action"],
  { path, name }: { path: string; name: string },
): WritebackOp["action"] {
  const instead = (each: string) =>
    isWithin(each, path) ? siblingPath(path, name) + each.slice(path.length) : each;
  if (action.kind === "rename")
    return { ...action, from: instead(action.from), to: instead(action.to) };
  const reads = action.kind === "persist" ? { reads: action.reads && instead(action.reads) } : {};
  return { ...action, ...reads, path: instead(action.path) };
}

/** Records a conflict for a delete or rename that was skipped after an external change. */
export function afterSkipped(context: Context, op: WritebackOp): void {
  const { action } = op;
  if (action.kind === "delete" && op.isObserved !== true) recordSkipped(context, op, "notDeleted");
  if (action.kind !== "rename") return;
  recordSkipped(context, op, "notRenamed");
  // The UFS rename was skipped, so upload Weir's version to the target path instead. A file with
  // unpersisted changes needs no extra upload, because its next upload writes to the target path
  // anyway.
  const moved = inodeOf(context.state, action.inode);
  if (moved?.kind === "symlink") {
    queueCreate(context, moved);
    for (const link of linksOf(context.state, moved.id).slice(1))
      queueHardLink(context, moved, link);
  } else if (moved?.kind === "file" && moved.persistedVersion === moved.version) {
    queuePersist(context, moved);
  }
}

function recordSkipped(context: Context, op: WritebackOp, kind: ConflictKind): void {
  const { action, mountId } = op;
  const path = action.kind === "rename" ? action.from : action.path;
  recordConflict(context, sourceNameOf(op), { kind, mountId, path });
}

/**
 * Resolves a mount-relative path to its parent inode and name. Returns undefined if the parent
 * directory does not exist.
 */
export function linkAt(
  reader: PointReader,
  { mountId }: Pick<WritebackOp, "mountId">,
  path: string,
): Link | undefined {
  const names = path.split("/").slice(0, -1);
  const kept = keptDirectoryOf(reader, mountId);
  const isKept = kept !== undefined && detachedPathOf(kept) === names[0];
  let parent = isKept ? kept.id : mountOf(reader, mountId)?.root;
  for (const name of names.slice(isKept ? 1 : 0)) parent &&= edgeOf(reader, parent, name)?.child;
  return parent === undefined ? undefined : { parent, name: nameOf(path) };
}

function keptDirectoryOf(reader: PointReader, mountId: WritebackOp["mountId"]): Inode | undefined {
  const kept = mountOf(reader, mountId)?.kept;
  return kept && inodeOf(reader, kept);
}

export function nameOf(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1);
}

export function siblingPath(path: string, name: string): string {
  return path.slice(0, path.lastIndexOf("/") + 1) + name;
}

function isWithin(path: string, other: string): boolean {
  return path === other || path.startsWith(`${other}/`);
}
