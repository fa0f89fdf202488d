/**
 * The replicated write-back queue, which workers execute. Operations record their paths at the time
 * of queuing. Operations that touch the same path of a mount run in id order. See completion.ts for
 * how they end, and merging.ts for how several become one.
 *
 * Invariants
 * 1. Removing a name that the UFS may hold also queues its UFS removal and adds a tombstone, which
 *    stops metadata loading from bringing the name back.
 * 2. An inode stores the id of its latest queued upload, which supersedes earlier ones.
 * 3. A mount's `pendingOps` counts its queued operations, including failed ones.
 * 4. The target name of a queued rename, hard link or migration is marked by an "arrival" row. The
 *    row means that what the UFS lists under that name is out of date until the operation ends.
 * 5. An unlinked file may still have to be read from the UFS. Its `location` therefore follows the
 *    object from the queuing of its removal until the inode is deleted (core/file-states.ts).
 */
import type { InodeId, MountId, WritebackOpId } from "../../../lib/ids.ts";
import { commitMarkerDepthOf } from "../../../lib/commit-markers.ts";
import { nearestValue } from "../core/path-policies.ts";
import { noteAhead, passOnPlace, takePlace } from "./places.ts";
import { releaseName } from "./base-versions.ts";
import {
  allocateId,
  type Context,
  patchInode,
  patchInternal,
  refuse,
  transition,
  wallMsOf,
} from "../context/context.ts";
import { ufsMoveKey, writebackOpKey } from "../core/keys.ts";
import { type Inode, type Link, storedId } from "../core/model.ts";
import {
  type WritebackOp,
  writebackOp,
  type WritebackOpAction,
} from "../core/records/writeback.ts";
import { mirrorsHost } from "./host-mirror.ts";
import { isWithheld } from "./superseded.ts";
import {
  isFirstUpload,
  mergeableOn,
  mergeAttributes,
  sealBefore,
  type Withdrawn,
  withdrawUploads,
} from "./merging.ts";
import { type AccessChange, accessChangeOf, noteAccessChange, noteMove } from "./overtaking.ts";
import { changesRights, patchRights, type Rights } from "../../../rpc/inode-rules/rights.ts";
import { type AttributeChange, dropFailed } from "./private-objects.ts";
import { enterNames } from "./pending-names.ts";
import { inodeOf, linksOf, mountOf, primaryLinkOf, rightsOf } from "../core/queries.ts";
import { isMove, persistOpOf } from "../core/op-queries.ts";
import { unlinkedPathOf, ufsPathOf, ufsPathOfLink } from "../mounts/ufs-paths.ts";
import { anyLayer, writeCapabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { defaultsOf, noteOwnRights } from "../mounts/default-rights.ts";
import { storesRightsInMarkers, wouldTakePrefix } from "../mounts/object-stores.ts";
import type { KnownDirectory } from "../../../rpc/protocol/conflicts.ts";
import type { PointReader } from "../../metastore/types.ts";
import { addPendingOps, isWritable, noteLostName, ufsMayHave } from "./queue-rows.ts";
import { draftOf, revertOf, sourceOf, uploadOpOf } from "../core/file-states.ts";

export interface Queued
  extends AccessChange,
    Pick<
      WritebackOp,
      "mergeable" | "takesAttributes" | "formerPaths" | "formerId" | "forVersion" | "markerPlace"
    > {
  readonly mountId: MountId;
  readonly action: WritebackOpAction;
  readonly directories: readonly InodeId[];
  readonly tombstone?: Link | undefined;
  readonly arrival?: Link;
  readonly moves?: boolean;
  readonly isConditional?: true;
  readonly hides?: true;
}

export function queue(context: Context, request: Queued): WritebackOpId {
  const id = allocateId(context, "WritebackOp") as WritebackOpId;
  const { mountId, action, directories, moves = false, isConditional } = request;
  const entryOf = (link?: Link) => link && { directory: link.parent, name: link.name };
  const tombstone = entryOf(request.tombstone);
  const arrival = entryOf(request.arrival);
  const { clusterTimeMs: queuedMs } = context;
  const op = {
    id,
    mountId,
    action,
    directories,
    tombstone,
    moves,
    queuedMs,
    queuedWallMs: wallMsOf(context),
    arrival,
    isConditional,
    mergeable: request.mergeable,
    formerPaths: request.formerPaths,
    formerId: request.formerId,
    takesAttributes: request.takesAttributes,
    grants: request.grants,
    revokes: request.revokes,
    forVersion: request.forVersion,
    hides: request.hides,
    markerDepth: depthIfCommitMarker(context, request),
    markerPlace: request.markerPlace,
  };
  sealBefore(context, op);
  context.state.add(writebackOp, writebackOpKey(mountId, id), enterNames(context, op), true);
  if (isMove(op)) context.state.write(storedId, ufsMoveKey(mountId, id), id);
  addPendingOps(context, mountId, 1);
  noteAhead(context, op);
  if (action.kind === "rename") noteMove(context, op);
  else noteAccessChange(context, mountId, op);
  const left = directoryLosingEntry(op);
  if (left !== undefined) noteLostName(context, left);
  const { position } = context;
  context.notes.events.push({ kind: "writebackOpQueued", mount: mountId, op: id, position });
  return id;
}

/** Returns `WritebackOp.markerDepth` for a new operation. */
function depthIfCommitMarker(context: Context, { action, directories, isConditional }: Queued) {
  // A conditional rename is a delete into the trash.
  const isFileMove = action.kind === "rename" && action.of === "file" && !isConditional;
  const isMarkerPut = action.kind === "mkdir" && isConditional === true;
  // A job runs again, and `touch _SUCCESS` finds the old marker. In a bucket, the new mtime makes a new
  // object, which announces the run. A change of rights is not held, because it may revoke access.
  const isTouch =
    action.kind === "setAttributes" &&
    action.mtime !== undefined &&
    !changesRights(action.rights) &&
    inodeOf(context.state, action.inode)?.kind === "file";
  const isNew = action.kind === "persist" || action.kind === "symlink" || isFileMove || isMarkerPut;
  const isRestore = action.kind === "restore";
  if (!isNew && !isTouch && !isRestore) return undefined;
  const patterns =
    (context.usage.tree.commitMarkers ?? 0) > 0
      ? nearestValue(context.state, directories.at(-1)!, "commitMarkers")
      : undefined;
  const depth = commitMarkerDepthOf(action.kind === "rename" ? action.to : action.path, patterns);
  // A restored file is conditional only to spare an outside writer's object, and announces nothing.
  return isRestore ? depth : (depth ?? (isConditional && 1));
}

/** Returns the directory that loses a UFS entry through this delete or rename, if any. */
function directoryLosingEntry({
  action: { kind },
  tombstone,
  directories,
}: WritebackOp): InodeId | undefined {
  const losesEntry = kind === "delete" || (kind === "rename" && directories.length > 1);
  return losesEntry ? tombstone?.directory : undefined;
}

/**
 * Queues the removal of the UFS entry at `link`. A directory stays in the UFS if it contains
 * objects unknown to Weir.
 */
export function queueDelete(
  context: Context,
  child: Inode,
  link: Link,
  of: "file" | "emptyDirectory",
): void {
  const path = ufsPathOfLink(context.state, link);
  if (path === undefined || !isWritable(context, child.mountId)) return;
  const isLast = of === "file" && isOnlyName(context, child, link);
  const inode = isLast && sourceOf(child) !== undefined ? child.id : undefined;
  // The link may be an alias, which shows all that is written through the primary link. Only while that
  // exists does removing the alias destroy nothing. So the delete stays in order with its operations.
  const mayBeAlias = child.kind === "file" && !isLast && mirrorsHost(context.state, child.mountId);
  const primaryPath = mayBeAlias ? ufsPathOf(context.state, child) : undefined;
  const op = queue(context, {
    mountId: child.mountId,
    formerPaths: primaryPath === undefined || primaryPath === path ? undefined : [primaryPath],
    action: {
      kind: "delete",
      path,
      of,
      inode,
      ...(child.hasMarker === false && { keepsMarker: true }),
      ...(child.hasMarker === true && { rights: rightsOf(context.state, child) }),
      ...knownDirectoryOf(context.state, child, path),
    },
    directories: [link.parent],
    tombstone: link,
    moves: child.kind === "directory",
  });
  if (inode !== undefined) transition(context, inode, { kind: "removalQueued", op });
}

/** Describes a directory that is to be removed or moved, if its replacement can be detected. */
export function knownDirectoryOf(
  reader: PointReader,
  inode: Inode | undefined,
  path: string,
): { directory?: KnownDirectory } {
  const base = inode?.baseRights?.rights;
  if (inode === undefined || base?.directoryId === undefined) return {};
  return { directory: { path, base, rights: rightsOf(reader, inode) } };
}

function isOnlyName(context: Context, inode: Inode, { parent, name }: Link): boolean {
  const [first, second] = linksOf(context.state, inode.id);
  return second === undefined && first?.parent === parent && first.name === name;
}

/** Queues the deletion of the hidden UFS object that kept an unlinked file readable while open. */
export function queueUnlinkedDelete(context: Context, mountId: MountId, inode: InodeId): void {
  if (!isWritable(context, mountId)) return;
  queue(context, {
    mountId,
    action: { kind: "delete", path: unlinkedPathOf(context.state, inode), of: "file" },
    directories: [],
  });
}

/** Queues the creation of a directory and its ancestors, top down, if the UFS lacks them. */
export function ensureParents(context: Context, directory: InodeId): void {
  const inode = inodeOf(context.state, directory)!;
  if (inode.mountPoint || ufsMayHave(inode)) return;
  queueCreate(context, inode);
}

/** Queues the creation of a directory or symbolic link in the UFS, in place of `formerId` if given. */
export function queueCreate(context: Context, node: Inode, formerId?: WritebackOpId): void {
  const link = primaryLinkOf(context.state, node.id);
  if (link === undefined || !isWritable(context, node.mountId)) return;
  const path = ufsPathOfLink(context.state, link);
  if (path === undefined) return;
  ensureParents(context, link.parent);
  const { id: inode, mountId } = node;
  const { hasDirectories } = writeCapabilitiesOf(mountOf(context.state, node.mountId));
  const getsMarker = node.kind === "directory" && !hasDirectories;
  const hasMarker = node.hasMarker ?? (getsMarker || undefined);
  const action: WritebackOpAction =
    node.kind === "directory"
      ? {
          kind: "mkdir",
          path,
          inode,
          rights: rightsOf(context.state, node),
          hasMarker,
          ...(wouldTakePrefix(context.state, node) && { isExclusive: true }),
        }
      : { kind: "symlink", path, inode, target: node.target! };
  const isFirstCreation = !ufsMayHave(node) && node.baseRights === undefined && hasMarker !== false;
  const mergeable = isFirstCreation ? mergeableOn(context, mountId) : undefined;
  const op = queue(context, { mountId, action, directories: [link.parent], mergeable, formerId });
  transition(context, node.id, { kind: "uploadQueued", op }, { hasMarker });
}

/** Like `queueCreate`, but also for the additional hard links of a symbolic link. */
export function queueCreateAll(context: Context, node: Inode): void {
  const names = linksOf(context.state, node.id);
  requireEntryBudget(context, names.length);
  queueCreate(context, node);
  for (const link of names.slice(1)) queueHardLink(context, node, link);
}

/** Maximum number of operations queued by one log entry, to bound its apply time. */
export const maxWritebackOps = 10_000;

/**
 * Fails with `Busy` if `names` more operations, one per hard link of a file, would take this log
 * entry over `maxWritebackOps`.
 */
export function requireEntryBudget(context: Context, names: number): void {
  if (names < 2 || context.session === 0) return;
  if (context.notes.events.length + names <= maxWritebackOps) return;
  refuse("Busy", "too many write-back operations were requested at once; try again");
}

/**
 * Returns whether this log entry has queued so many write-back operations that cleanup should
 * continue in a later entry. The threshold is half of `maxWritebackOps`, because releasing one more
 * lease can queue up to 1,000 uploads, and client commands in the same entry must still be able to
 * queue operations.
 */
export function isEntryFull(context: Context): boolean {
  return context.notes.events.length >= maxWritebackOps / 2;
}

/** Queues an upload of the file's current version for each of its links. */
export function queuePersist(context: Context, inode: Inode, withdrawn?: Withdrawn): void {
  if (revertOf(inode) !== undefined) return;
  const names = linksOf(context.state, inode.id);
  requireEntryBudget(context, names.length);
  const failed = forgetFailed(context, inode);
  if (names.length === 0 || !isWritable(context, inode.mountId)) return;
  const earlier = withdrawn ?? withdrawUploads(context, inode.id, { isRewritten: true });
  const file = earlier === undefined ? inode : inodeOf(context.state, inode.id)!;
  for (const [i, link] of names.entries()) persistLink(context, file, link, i === 0, earlier);
  if (failed !== undefined) passOnPlace(context, failed);
}

/** Queues an upload of the file's current version for one link. */
function persistLink(
  context: Context,
  node: Inode,
  link: Link,
  primary: boolean,
  earlier?: Withdrawn,
): void {
  if (isWithheld(node)) return;
  const path = ufsPathOfLink(context.state, link);
  if (path === undefined) return;
  ensureParents(context, link.parent);
  const { id: inode, version, size } = node;
  const reads = primary ? undefined : ufsPathOf(context.state, node);
  const { replaces, requeues, paths, formerId } = earlier ?? {};
  const isFirst = primary && isFirstUpload(context, node, link);
  const mergeable = isFirst ? mergeableOn(context, node.mountId, requeues) : undefined;
  const rights = rightsOf(context.state, node);
  const op = queue(context, {
    mountId: node.mountId,
    mergeable,
    takesAttributes: (primary && earlier !== undefined && mergeable === undefined) || undefined,
    formerId: takePlace(context, { mountId: node.mountId, formerId }, path),
    formerPaths: paths?.filter((each) => each !== path && each !== reads),
    action: { kind: "persist", path, inode, version, size, primary, reads, replaces, rights },
    directories: [link.parent],
    ...(primary ? {} : { arrival: link }),
  });
  if (replaces !== undefined) transition(context, replaces, { kind: "removalQueued", op });
  if (primary) transition(context, node.id, { kind: "uploadQueued", op });
  else patchInternal(context, node.id, { hasOtherObjects: true });
}

/** Queues the write-back of an additional hard link, which becomes a separate copy in the UFS. */
export function queueHardLink(context: Context, inode: Inode, link: Link): void {
  if (inode.kind === "file") {
    persistLink(context, inode, link, false);
    return;
  }
  const path = ufsPathOfLink(context.state, link);
  if (inode.kind !== "symlink" || path === undefined) return;
  ensureParents(context, link.parent);
  const action = { kind: "symlink" as const, path, inode: inode.id, target: inode.target! };
  queue(context, { mountId: inode.mountId, action, directories: [link.parent], arrival: link });
}

/**
 * Removes the inode's failed upload from the queue, once a new upload or an unlink supersedes it.
 * Returns that upload.
 */
export function forgetFailed(context: Context, inode: Inode): WritebackOp | undefined {
  const op = persistOpOf(context.state, inode);
  if (op?.failed === undefined) return undefined;
  dropFailed(context, op);
  return op;
}

/** Returns whether the file's current version is in the UFS or queued for upload. */
function isPersistedOrQueued(context: Context, inode: Inode): boolean {
  if (inode.persistedVersion === inode.version) return true;
  const op = persistOpOf(context.state, inode);
  if (op?.action.kind !== "persist" || op.failed !== undefined) return false;
  return op.action.version === inode.version;
}

/**
 * Queues an upload if needed, unless the file is `MUST_CACHE` or is still being created or
 * overwritten.
 */
export function persistByWriteType(context: Context, id: InodeId): void {
  const inode = inodeOf(context.state, id)!;
  if (inode.writeType !== "MUST_CACHE" && draftOf(inode) === undefined) persistFile(context, inode);
}

/** Queues an upload unless the current version is already persisted or queued. */
export function persistFile(context: Context, inode: Inode): void {
  if (inode.kind === "file" && !isPersistedOrQueued(context, inode)) queuePersist(context, inode);
}

/**
 * Queues an attribute update for the UFS object of each of the inode's links. A mode is queued
 * with the inode's current ACLs. `before` is a directory's rights before the change.
 */
export function queueAttributes(
  context: Context,
  inode: Inode,
  { rights: patch = {}, ...attributes }: Partial<Omit<AttributeChange, "kind" | "path" | "inode">>,
  before?: Rights,
): void {
  const isPlain = (attributes.hasMarker ?? attributes.properties) === undefined;
  const hasRights = changesRights(patch);
  const endsDefaults =
    hasRights && attributes.hasMarker !== false && defaultsOf(context.state, inode) !== undefined;
  if (endsDefaults) noteOwnRights(context, inode);
  // An entry that stores no rights yet gets all of them (mounts/default-rights.ts).
  const marksRoot = hasRights && isUnmarkedRoot(context, inode);
  const storesAll = marksRoot || (endsDefaults && inode.kind !== "symlink");
  const given = storesAll ? patchRights(inode, patch) : patch;
  if (isPlain) ensureMarker(context, inode, before);
  const isStored =
    ufsMayHave(inode) || marksRoot || (hasRights && isRootWithUfsRights(context, inode));
  if (!isStored || !isWritable(context, inode.mountId)) return;
  const [first, ...others] = linksOf(context.state, inode.id);
  requireEntryBudget(context, others.length + 1);
  const paths = [[ufsPathOf(context.state, inode), first] as const];
  for (const link of others) {
    paths.push([ufsPathOfLink(context.state, link), link]);
  }
  // A chown follows a queued upload. That upload grants no more than the earlier owner and group had, so
  // it may store a narrower mode (overtaking.ts). The chown must therefore set the mode again too.
  const mayAwaitUpload =
    inode.kind === "file" && (uploadOpOf(inode) !== undefined || others.length > 0);
  const mode = given.mode ?? (hasRights && mayAwaitUpload ? inode.mode : undefined);
  const isPaired = mode !== undefined && modeDependsOnGroup(context, inode);
  const gid = given.gid ?? (isPaired ? inode.gid : undefined);
  const acls = mode === undefined ? undefined : rightsOf(context.state, inode).acls;
  const change = { ...attributes, rights: { mode, uid: given.uid, gid, acls } };
  // A new marker alone only records the rights that its directory already has.
  const changesAccess =
    inode.kind === "directory" && hasRights && (isPlain || before !== undefined);
  const access = changesAccess ? accessChangeOf(before, rightsOf(context.state, inode)) : {};
  if (isPlain && mergeAttributes(context, inode.id, change, access)) return;
  const mergeable =
    isPlain && inode.kind === "directory" ? mergeableOn(context, inode.mountId) : undefined;
  // The update of an alias does nothing, so it must not end before that of the primary link. A chmod that
  // opens the alias's directory waits only for the former.
  const [primary] = paths[0]!;
  const mayHaveAliases = others.length > 0 && mirrorsHost(context.state, inode.mountId);
  for (const [path, link] of paths) {
    if (path === undefined) continue;
    const op = queue(context, {
      mountId: inode.mountId,
      formerPaths: mayHaveAliases && primary && primary !== path ? [primary] : undefined,
      action: { kind: "setAttributes", path, inode: inode.id, ...change },
      directories: link === undefined || inode.mountPoint ? [] : [link.parent],
      mergeable,
      ...access,
      forVersion: hasRights && inode.kind === "file" ? inode.version : undefined,
    });
    transition(context, inode.id, { kind: "attributesQueued", op });
  }
}

/**
 * Returns whether the mode and group must be written back together. A worker that cannot set the
 * group of a local file stores a narrower mode.
 */
export function modeDependsOnGroup({ state }: Context, { kind, mountId }: Inode): boolean {
  return (
    kind !== "symlink" && anyLayer(mountOf(state, mountId), (can) => can.ownership === "worker")
  );
}

/** Returns whether the inode is the root of a shared mount whose UFS has shown rights for it. */
function isRootWithUfsRights(
  { state }: Context,
  { mountPoint, mountId, baseRights }: Inode,
): boolean {
  return (
    mountPoint && (baseRights?.index ?? 0) > 0 && mountOf(state, mountId)?.sharedMode === undefined
  );
}

/** Returns whether the inode is the root of a shared mount whose bucket stores no rights for it yet. */
export function isUnmarkedRoot(context: Context, inode: Inode): boolean {
  if (!inode.mountPoint || context.clusterVersion < 18) return false;
  const mount = mountOf(context.state, inode.mountId);
  const isShared = mount?.sharedMode === undefined;
  return isShared && storesRightsInMarkers(mount) && !isRootWithUfsRights(context, inode);
}

/**
 * Gives a prefix the marker that it needs to store an attribute. The marker records all its rights,
 * because the directory then no longer inherits them.
 */
function ensureMarker(context: Context, { id, mountId, hasMarker }: Inode, before?: Rights): void {
  if (hasMarker !== false || !storesRightsInMarkers(mountOf(context.state, mountId))) return;
  const directory = patchInode(context, id, { hasMarker: true, isImplicit: false });
  queueAttributes(context, directory, { rights: directory, hasMarker: true }, before);
}

/**
 * Queues withdrawn uploads under the names that the file has after losing the name `left`.
 * `replaced` is the file that it was renamed over, whose object stays until the upload.
 */
export function requeueUploads(
  context: Context,
  id: InodeId,
  withdrawn: Withdrawn,
  { left, replaced }: { readonly left: Link; readonly replaced?: Inode | undefined },
): void {
  releaseName(context, left);
  noteLostName(context, left.parent);
  if (replaced !== undefined && ufsMayHave(replaced))
    patchInternal(context, id, { hasOtherObjects: true });
  const replaces = sourceOf(replaced) && replaced!.id;
  queuePersist(context, inodeOf(context.state, id)!, { ...withdrawn, replaces });
}
