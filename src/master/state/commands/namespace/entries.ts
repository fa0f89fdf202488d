/** Namespace commands with POSIX semantics. See also access/permissions.ts. */
import type { InodeId, WriteId } from "../../../../lib/ids.ts";
import type { CommandOf, ResultOf, StatusResult } from "../../../../rpc/protocol/commands.ts";
import { setGroupId } from "../../../../rpc/inode-rules/access.ts";
import type { Actor, FileKind, WriteType } from "../../../../rpc/protocol/namespace.ts";
import { noPolicy, type PathPolicy } from "../../../../rpc/protocol/path-policy.ts";
import { exchange } from "../../namespace/exchange.ts";
import { firstLease, grantLease } from "../../content/leases.ts";
import {
  type Context,
  createInode,
  patchInode,
  patchInternal,
  patchKnown,
  refuse,
  requireDirectory,
  requireInode,
  requireInTree,
  requireWritable,
} from "../../context/context.ts";
import { holdInode } from "../../extents/block-files.ts";
import { beginDraft, prepareReplacement } from "../../content/drafts.ts";
import {
  addEdge,
  addHardLink,
  dropFileLink,
  forgetDirectory,
  forgetFileLink,
  maxLinks,
  maxTargetBytes,
  moveLink,
  requireEdge,
  requireFree,
  requireKnown,
  requireLoaded,
  requireUnreserved,
  requireValidName,
} from "../../namespace/links.ts";
import { requireDepthToCreate, requireDepthToMove } from "../../namespace/heights.ts";
import { leaseKey } from "../../core/keys.ts";
import { type Inode, type Link, presence } from "../../core/model.ts";
import {
  requireLinkable,
  requireMovable,
  requireRemovable,
  requireSearch,
  requireWrite,
  requireWriteIn,
  checkedCreateMode,
} from "../../access/permissions.ts";
import { defaultsBelow, leasedStatusOf } from "../../core/path-policies.ts";
import {
  edgeOf,
  inodeOf,
  isInSubtree,
  isPrimaryLink,
  linkCountOf,
  linksOf,
  primaryLinkOf,
  statusOf,
} from "../../core/queries.ts";
import { requireOneDisk } from "../../mounts/disks.ts";
import { requireStorableName } from "../../writeback/ufs-limits.ts";
import {
  persistByWriteType,
  queueDelete,
  queueCreate,
  queueHardLink,
  requeueUploads,
} from "../../writeback/queue.ts";
import { queueRename } from "../../writeback/moves.ts";
import { ufsMayHave, wasNeverStored } from "../../writeback/queue-rows.ts";
import { dropFailed } from "../../writeback/private-objects.ts";
import { failedLinkWrite } from "../../writeback/hard-links.ts";
import { releaseName } from "../../writeback/base-versions.ts";
import {
  joinWithdrawn,
  mayOverwrite,
  withdrawCreation,
  withdrawUploads,
} from "../../writeback/merging.ts";
import { putNewRights, rightsOfNew } from "../../access/xattrs.ts";
import { useReservedId } from "../../sessions/reservations.ts";
import { passOnProperties } from "../../writeback/properties.ts";
import { ownerOfPrefix, rightsOfPrefix } from "../../access/prefix-rights.ts";
import { preserveRights } from "../../writeback/markers.ts";
import { hasReservedEntries } from "../../writeback/reserved-entries.ts";
import { acceptObserved, markObserved } from "../../writeback/observed-objects.ts";
import { noteEdit, protectMoved } from "../../writeback/exposed-drafts.ts";
import { visitBeforeMove } from "../../tree-ops/mount-defaults.ts";
import { beginPart, requirePlainUnnamed } from "../../multipart/parts.ts";
import { moveToTrash } from "../../trash/deletion.ts";
import { inheritAge } from "../../writeback/behind-since.ts";

/** Returns a result with the inode's current status. */
export function statusResult({ state }: Context, id: InodeId): StatusResult {
  return { status: statusOf(inodeOf(state, id)!) };
}

/** Returns the result for a file on which the session holds the write lease `writeId`. */
export function leaseResult({ state }: Context, id: InodeId, writeId: WriteId): ResultOf<"lease"> {
  return { status: leasedStatusOf(state, inodeOf(state, id)!), writeId };
}

/** Returns a directory that is mutable, on a writable mount and searchable by the caller. */
export function requireWritableDirectory(context: Context, id: InodeId): Inode {
  const directory = requireDirectory(context, id);
  requireWritable(context, directory);
  requireSearch(context, directory);
  return directory;
}

/** Creates an inode. Returns its status, and the `writeId` if a lease was requested. */
export function create(context: Context, command: CommandOf<"create">): ResultOf<"create"> {
  requireValidName(command.name);
  if (command.unnamed === true && !(command.lease && command.exclusive)) {
    refuse("InvalidArgument", "an unnamed file must be created exclusively and with a lease");
  }
  const { partOf } = command;
  if (partOf !== undefined) requirePlainUnnamed(command);
  const mayOpen = !command.exclusive && command.fileKind === "file";
  const existing = mayOpen ? edgeOf(context.state, command.parent, command.name) : undefined;
  if (existing !== undefined) {
    requireSearch(context, inodeOf(context.state, command.parent)!);
    return openExisting(context, existing.child, existing.kind, command.lease);
  }
  const created = addInode(context, command);
  const writeId = created.lease?.writeId;
  // Queue no write-back yet for a file created with a write lease: its content is still to come,
  // and is persisted when the lease ends.
  if (created.writeType === "MUST_CACHE" || writeId !== undefined) {
    const status =
      writeId === undefined ? statusOf(created) : leasedStatusOf(context.state, created);
    const inode = partOf === undefined ? undefined : beginPart(context, created, partOf);
    return { status, writeId, inode };
  }
  if (created.kind === "directory" || created.kind === "symlink") queueCreate(context, created);
  else persistByWriteType(context, created.id);
  return statusResult(context, created.id);
}

/**
 * Checks permissions and creates an inode. The caller must validate the name beforehand, and queue
 * the write-back afterwards. With `isPrefix`, a directory inherits the rights of its parent.
 * `reused` is an empty unnamed file that stands in for the new inode.
 */
export function addInode(
  context: Context,
  command: CommandOf<"create">,
  { isPrefix = false, reused }: { isPrefix?: boolean; reused?: Inode } = {},
): Inode {
  const existing = edgeOf(context.state, command.parent, command.name);
  const isUnnamed = command.unnamed === true;
  const parent = requireWritableDirectory(context, command.parent);
  if (isUnnamed) fileToReplace(context, parent, command.name);
  else if (existing !== undefined) refuse("AlreadyExists", `"${command.name}" exists already`);
  requireUnreserved(command.name);
  requireWriteIn(context, parent);
  if (existing === undefined) requireKnown(context, parent, command.name);
  requireInTree(context, parent.id);
  const link: Link = { parent: parent.id, name: command.name };
  if (command.fileKind === "directory") requireDepthToCreate(context, link);
  if ((command.fileKind === "symlink") !== (command.target !== undefined)) {
    refuse("InvalidArgument", "a target is required for a symbolic link and not allowed otherwise");
  }
  requireIds(command);
  if (command.target === "" || command.target?.includes("\0") === true) {
    refuse("InvalidArgument", "the target is empty or has a zero byte in it");
  }
  if (command.target !== undefined && command.target.length > maxTargetBytes) {
    const detail = `the target has ${command.target.length} bytes, expected at most ${maxTargetBytes}`;
    refuse("NameTooLong", detail);
  }
  requireStorableName(
    context.state,
    { mountId: parent.mountId, kind: command.fileKind, target: command.target },
    link,
  );
  if (command.rdev !== undefined && !isDevice(command.fileKind)) {
    refuse("InvalidArgument", `a ${command.fileKind} has no device numbers`);
  }
  if (command.lease && command.fileKind !== "file") {
    refuse("InvalidArgument", `a ${command.fileKind} has no write lease`);
  }
  const inherits = isPrefix || (parent.mode & setGroupId) !== 0;
  const setsGroup = command.fileKind === "directory" ? parent.mode & setGroupId : 0;
  const lease = command.lease ? firstLease(context) : undefined;
  const { fileKind: kind, umask = 0 } = command;
  const gid = inherits ? parent.gid : command.gid;
  const { writeType, owner } =
    context.usage.tree.defaults > 0 ? defaultsBelow(context.state, parent.id) : noPolicy;
  const rights = isPrefix
    ? rightsOfPrefix(
        context,
        { ...parent, mode: parent.mode | (owner?.mode ?? 0) },
        owner?.umask ?? 0,
      )
    : rightsOfNew(context, parent, {
        kind,
        mode: owner === undefined ? command.mode : policyMode(command, owner),
        umask: umask & ~(owner?.mode ?? 0),
      });
  const mode = checkedCreateMode(
    context,
    { kind, mode: rights.mode, uid: command.uid, gid },
    inherits,
  );
  const createdAtMs = kind === "directory" ? context.clusterTimeMs : undefined;
  const { seenAt } = context;
  const attributes = {
    kind,
    mode: mode | setsGroup,
    uid: owner?.uid ?? (isPrefix ? ownerOfPrefix(parent, command.uid) : command.uid),
    gid: owner?.gid ?? gid,
    mountId: parent.mountId,
    target: command.target,
    rdev: command.rdev,
  };
  const patch = {
    writeType: writeTypeOfNew(command, writeType),
    link: isUnnamed ? undefined : link,
    lease,
    createdAtMs,
    ...(command.reserved && { id: useReservedId(context, command.reserved) }),
    ...(seenAt && { atime: seenAt, mtime: seenAt, ctime: seenAt }),
  };
  let created =
    reused === undefined
      ? createInode(context, attributes, patch)
      : patchKnown(context, reused, { ...attributes, mode: mode & 0o7777, ...patch });
  if (rights.access !== undefined || rights.defaults !== undefined) {
    created = patchKnown(context, created, putNewRights(context, created.id, rights, reused));
  }
  if (isUnnamed) {
    const unpublished = { session: context.session, parent: parent.id };
    created = patchKnown(context, created, { nlink: 0, unpublished });
    holdInode(context, created.id);
  } else addEdge(context, created, link);
  if (lease !== undefined) context.state.put(leaseKey(lease.session, created.id), presence);
  if (lease !== undefined && command.draft === true) created = beginDraft(context, created.id);
  return created;
}

/** Returns the file at `name`, if any. The caller must be allowed to both write and remove it. */
export function fileToReplace(context: Context, parent: Inode, name: string): Inode | undefined {
  const edge = edgeOf(context.state, parent.id, name);
  if (edge === undefined) return undefined;
  requireRegularFile(edge.kind);
  const file = inodeOf(context.state, edge.child)!;
  requireRemovable(context, parent, file);
  requireWrite(context, file);
  return file;
}

function requireRegularFile(kind: FileKind): void {
  if (kind === "directory") refuse("IsDirectory", "a directory has this name");
  if (kind !== "file") refuse("AlreadyExists", `a ${kind} has this name`);
}

function writeTypeOfNew(
  { writeType, byDefault }: CommandOf<"create">,
  fromPolicy: WriteType | undefined,
): WriteType {
  const isDefault = byDefault === true;
  return (isDefault ? (fromPolicy ?? writeType) : (writeType ?? fromPolicy)) ?? "ASYNC_THROUGH";
}

function isDevice(kind: FileKind): boolean {
  return kind === "charDevice" || kind === "blockDevice";
}

/**
 * Returns a new inode's mode after applying the mode and umask of its directory's owner policy. If
 * the policy also sets the owner or group, a file loses its setuid and setgid bits.
 */
export function policyMode(
  { fileKind, mode }: Pick<CommandOf<"create">, "fileKind" | "mode">,
  owner: NonNullable<PathPolicy["owner"]>,
): number {
  if (fileKind === "symlink") return mode;
  const isGiven = owner.uid !== undefined || owner.gid !== undefined;
  const own = isGiven && fileKind !== "directory" ? mode & 0o1777 : mode;
  return (own | (owner.mode ?? 0)) & ~(owner.umask ?? 0);
}

function openExisting(
  context: Context,
  id: InodeId,
  kind: FileKind,
  wantsLease: boolean,
): ResultOf<"create"> {
  requireRegularFile(kind);
  if (!wantsLease) return statusResult(context, id);
  requireWrite(context, inodeOf(context.state, id)!);
  return leaseResult(context, id, grantLease(context, id));
}

/**
 * Creates a hard link and returns the inode's status. With `isRestored`, the link comes from the
 * trash, and the file's other names may have left the namespace since.
 */
export function link(
  context: Context,
  command: CommandOf<"link">,
  isRestored = false,
): StatusResult {
  const parent = requireWritableDirectory(context, command.parent);
  const child = requireInode(context, command.inode);
  if (child.kind === "directory") refuse("NotPermitted", "directories cannot have hard links");
  if (child.nlink === 0) refuse("NotFound", `inode ${child.id} was removed`);
  requireFree(context, parent, command.name);
  requireInTree(context, parent.id);
  if (child.mountId !== parent.mountId) refuse("CrossMount", "the directory is on another mount");
  if (!isRestored) requireInTree(context, primaryLinkOf(context.state, child.id)!.parent);
  requireLinkable(context, child);
  requireWriteIn(context, parent);
  if (linkCountOf(child) >= maxLinks)
    refuse("TooManyLinks", `the file already has ${maxLinks} links`);
  const name: Link = { parent: parent.id, name: command.name };
  requireStorableName(context.state, child, name);
  const primary = primaryLinkOf(context.state, child.id)!;
  // Removing the primary link renames its UFS object to the next one.
  requireOneDisk(context, { from: primary, to: name });
  protectMoved(context, child.id, primary.parent, parent.id);
  addHardLink(context, child, name);
  return statusResult(context, child.id);
}

/** Removes a link and returns the new status. `nlink` is 0 if it was the last link. */
export function unlink(context: Context, command: CommandOf<"unlink">): StatusResult {
  const parent = requireWritableDirectory(context, command.parent);
  const { child: id, kind } = requireEdge(context, parent, command.name);
  requireRemovable(context, parent, inodeOf(context.state, id)!);
  if (kind === "directory") refuse("IsDirectory", `"${command.name}" is a directory`);
  requireExpected(inodeOf(context.state, id), command.expected);
  acceptObserved(context, command, command.observed);
  if (command.held && context.session !== 0) holdInode(context, id);
  const [file, name] = [inodeOf(context.state, id)!, { parent: parent.id, name: command.name }];
  if (!moveToTrash(context, file, name)) dropFileLink(context, file, name);
  if (command.prune === true) markObserved(context, command);
  return statusResult(context, id);
}

export function requireExpected(
  found: Inode | undefined,
  expected: CommandOf<"unlink">["expected"],
): void {
  if (found === undefined || expected === undefined) return;
  if (found.id === expected.inode && found.version === expected.version) return;
  refuse("VersionConflict", "another client has changed or replaced the file");
}

/** Refuses to remove a directory that is a mount point or not known to be empty. */
function requireEmpty({ state }: Context, directory: Inode, name: string): void {
  if (directory.mountPoint) refuse("Busy", `"${name}" is a mount point`);
  if (directory.childCount > 0 || hasReservedEntries(state, directory.id))
    refuse("NotEmpty", `"${name}" is not empty`);
  requireLoaded(directory);
}

/** Removes an empty directory. `deleter` is the user whom the trash records, if not the caller. */
export function rmdir(context: Context, command: CommandOf<"rmdir">, deleter?: Actor): void {
  const parent = requireWritableDirectory(context, command.parent);
  const { child: id, kind } = requireEdge(context, parent, command.name);
  const child = inodeOf(context.state, id)!;
  requireRemovable(context, parent, child);
  if (kind !== "directory") refuse("NotDirectory", `"${command.name}" is a ${kind}`);
  requireEmpty(context, child, command.name);
  const name: Link = { parent: parent.id, name: command.name };
  if (!moveToTrash(context, child, name, { deleter })) dropDirectory(context, child, name);
}

/** Removes an empty directory and queues its removal from the UFS. */
export function dropDirectory(context: Context, child: Inode, name: Link): void {
  const isWithdrawn = withdrawCreation(context, child, name);
  if (!isWithdrawn && ufsMayHave(child)) queueDelete(context, child, name, "emptyDirectory");
  forgetDirectory(context, child, name);
  if (isWithdrawn) releaseName(context, name);
}

/** Implements rename(2). Returns the moved inode's status. */
export function rename(context: Context, command: CommandOf<"rename">): ResultOf<"rename"> {
  visitBeforeMove(context, { parent: command.sourceParent, name: command.sourceName });
  if (command.exchange === true)
    visitBeforeMove(context, { parent: command.targetParent, name: command.targetName });
  const sourceParent = requireWritableDirectory(context, command.sourceParent);
  const targetParent = requireWritableDirectory(context, command.targetParent);
  const exchanges = command.exchange === true;
  if (exchanges && command.noReplace) {
    refuse("InvalidArgument", "exchange and noReplace cannot be combined");
  }
  requireValidName(command.sourceName);
  requireValidName(command.targetName);
  requireUnreserved(command.targetName);
  requireInTree(context, sourceParent.id);
  requireInTree(context, targetParent.id);
  const from: Link = { parent: sourceParent.id, name: command.sourceName };
  const to: Link = { parent: targetParent.id, name: command.targetName };
  let source = inodeOf(context.state, requireEdge(context, sourceParent, from.name).child)!;
  const targetEdge = edgeOf(context.state, to.parent, to.name);
  if (targetEdge === undefined) requireKnown(context, targetParent, to.name);
  if (targetEdge === undefined && exchanges) refuse("NotFound", `"${to.name}" does not exist`);
  if (source.mountPoint) refuse("Busy", "the source is a mount point");
  if (sourceParent.mountId !== targetParent.mountId) {
    refuse("CrossMount", "the target is on another mount");
  }
  if (targetEdge !== undefined && command.noReplace) {
    refuse("AlreadyExists", `"${to.name}" exists already`);
  }
  if (targetEdge?.child === source.id) return statusResult(context, source.id);
  const changesParent = source.kind === "directory" && from.parent !== to.parent;
  if (changesParent && isInSubtree(context.state, to.parent, source.id)) {
    refuse("InvalidArgument", "the target is inside the source");
  }
  requireOneDisk(context, { from, to });
  requireDepthToMove(context, source, from, to);
  requireStorableName(context.state, source, to);
  const target = targetEdge === undefined ? undefined : inodeOf(context.state, targetEdge.child)!;
  requireExpected(source, command.expectedSource);
  requireExpected(target, command.expectedTarget);
  const result = (id: InodeId) => ({ ...statusResult(context, id), replaced: target?.id });
  if (exchanges) {
    const first = { directory: sourceParent, inode: source, link: from };
    exchange(context, first, { directory: targetParent, inode: target!, link: to });
    return result(source.id);
  }
  requireMovable(context, { sourceParent, source, targetParent, target });
  if (target !== undefined) requireReplaceable(context, source, target, to.name);
  protectMoved(context, source.id, from.parent, to.parent);
  if (source.conflictIndex !== undefined)
    patchInode(context, source.id, { conflictIndex: undefined });
  inheritAge(context, source, target?.behindSinceMs);
  const replacedProperties = passOnProperties(context, source, target, command.inherits);
  source = inodeOf(context.state, source.id)!;
  if (target !== undefined && prepareReplacement(context, source, target)) {
    forgetFileLink(context, target, to);
    moveLink(context, source, { from, to, isShown: true });
    noteEdit(context, source.id);
    return result(source.id);
  }
  if (renameBeforeUpload(context, source, { from, to, target })) return result(source.id);
  preserveRights(context, source, targetParent);
  source = inodeOf(context.state, source.id)!;
  if (target?.kind === "directory") dropDirectory(context, target, to);
  const unwritten = isPrimaryLink(context.state, source, from)
    ? undefined
    : failedLinkWrite(context, source, from);
  const isMoved = ufsMayHave(source) && unwritten === undefined;
  const isReplaced =
    isMoved && target !== undefined && linksOf(context.state, target.id).length === 1;
  if (target !== undefined && target.kind !== "directory") {
    // No separate UFS delete is needed if the UFS rename replaces the target.
    if (isReplaced) forgetFileLink(context, target, to);
    else dropFileLink(context, target, to);
  }
  if (isMoved) {
    const replaces = isReplaced && target.kind === "file" ? { replaces: target } : {};
    queueRename(context, source, { from, to, ...replaces, replacedProperties });
    // If the source's creation is discarded, the rename moves nothing and the replaced object stays.
    if (isReplaced && wasNeverStored(source) && source.kind !== "directory" && ufsMayHave(target))
      patchInternal(context, source.id, { hasOtherObjects: true });
  }
  if (unwritten !== undefined) {
    dropFailed(context, unwritten);
    // The latest upload of this hard link failed, but the UFS may still have an earlier version
    // under the old name, so queue a delete of the old name.
    queueDelete(context, source, from, "file");
  }
  moveLink(context, source, { from, to, isShown: true });
  if (unwritten !== undefined) queueHardLink(context, inodeOf(context.state, source.id)!, to);
  return result(source.id);
}

/** Renames a new file and its upload. Returns false if the UFS needs a rename of its own. */
function renameBeforeUpload(
  context: Context,
  { id, nlink }: Inode,
  { from, to, target }: { from: Link; to: Link; target: Inode | undefined },
): boolean {
  if (target !== undefined && (nlink > 1 || !mayOverwrite(context, target))) return false;
  const withdrawn = withdrawUploads(context, id);
  if (withdrawn === undefined) return false;
  const both = joinWithdrawn(withdrawn, target && withdrawUploads(context, target.id));
  const replaced = target && inodeOf(context.state, target.id);
  if (replaced !== undefined) forgetFileLink(context, replaced, to);
  moveLink(context, inodeOf(context.state, id)!, { from, to, isShown: true });
  requeueUploads(context, id, both, { left: from, replaced });
  return true;
}

function requireReplaceable(context: Context, source: Inode, target: Inode, name: string): void {
  if (target.kind !== "directory") {
    if (source.kind === "directory") refuse("NotDirectory", `"${name}" is a ${target.kind}`);
    return;
  }
  if (target.mountPoint) refuse("Busy", `"${name}" is a mount point`);
  if (source.kind !== "directory") refuse("IsDirectory", `"${name}" is a directory`);
  requireEmpty(context, target, name);
}

/** Maximum uid or gid. chown(2) treats 2^32 - 1 as "unchanged". */
const greatestId = 2 ** 32 - 2;

export function requireIds({ uid, gid }: CommandOf<"create" | "setAttributes">): void {
  for (const id of [uid, gid]) {
    if (id === undefined || id <= greatestId) continue;
    refuse("InvalidArgument", `the uid or gid is ${id}, expected at most ${greatestId}`);
  }
}
