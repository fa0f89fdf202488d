/**
 * Commands for cluster bootstrap and the mount table.
 *
 * Invariants
 * 1. A writable mount shares no UFS object with another mount, unless `--overlap` was given
 *    or the other mount shows the past.
 * 2. The root of a private mount grants no permissions to its group or to others.
 */
import { isAsOf } from "../../../lib/as-of.ts";
import { selectionOptions } from "../../../lib/commit-files.ts";
import {
  type InodeId,
  type MountId,
  rootInodeId,
  rootMountId,
  type WritebackOpId,
} from "../../../lib/ids.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import {
  allocateId,
  type Context,
  createInode,
  patchInode,
  patchMount,
  Refusal,
  refuse,
  requireAtMost,
  requireDirectory,
  requireInTree,
  requireValid,
  requireWritable,
  transition,
} from "../context/context.ts";
import { requireDepthToCreate } from "../namespace/heights.ts";
import {
  allDraftsRange,
  allLeasesRange,
  clusterKey,
  counterKey,
  inodeAtEnd,
  mountIdsKey,
  mountKey,
} from "../core/keys.ts";
import {
  addLink,
  requireEdge,
  requireKnown,
  requireLoaded,
  requireValidName,
  removeLink,
} from "../namespace/links.ts";
import {
  cluster,
  type Inode,
  type Link,
  type Mount,
  mount as mountSchema,
  mountIds,
  storedId,
  removedInodeId,
} from "../core/model.ts";
import { statusResult } from "./namespace/entries.ts";
import {
  clusterOf,
  edgeOf,
  inodeOf,
  isInSubtree,
  mountOf,
  mountsOf,
  nextId,
  pathOf,
  rightsOf,
} from "../core/queries.ts";
import { writebackOpOf } from "../core/op-queries.ts";
import { ufsPathOf } from "../mounts/ufs-paths.ts";
import {
  validateEncryption,
  validateLayers,
  overlapOf,
  overlapWithin,
  widensAccess,
  type UfsSpec,
  ufsSpecAfter,
  ufsSpecOfCommand,
} from "../mounts/layers.ts";
import { validateSameTime } from "../core/as-of.ts";
import { noteDefaultRights } from "../mounts/default-rights.ts";
import { applyDefaults, topLayerOf, withRootOptions } from "../tree-ops/mount-defaults.ts";
import { requireEffectiveOptions } from "../mounts/data-set-settings.ts";
import { disksWith } from "../mounts/disks.ts";
import { privateMode } from "../mounts/private-mounts.ts";
import { moveToRemoved } from "./removal/trees.ts";
import { forgetOp } from "./writeback/completion.ts";
import { updateAclForMode } from "../access/xattrs.ts";
import { noteSyncOption, expireUfsMetadata } from "../mounts/sync-interval.ts";
import { forgetDirectoryId, adoptRights, setBaseRights } from "../writeback/ufs-rights.ts";
import {
  areSameRights,
  pickRights,
  type Rights,
  withMode,
  withoutAcls,
} from "../../../rpc/inode-rules/rights.ts";
import { protectBelow } from "../writeback/exposed-drafts.ts";
import { requireKnownEffects } from "../cluster/cluster-version.ts";
import { detachedPathOf } from "../core/file-states.ts";
import { dropLeftPlaces } from "../writeback/places.ts";
import {
  beginDataSet,
  closePrivateGenerations,
  endDataSet,
  reconsiderDataSet,
  showGeneration,
  syncDataSet,
} from "../mounts/generations.ts";
import { type GenerationOf, generationWith, isDataSet } from "../core/data-sets.ts";
import { expireMount } from "../mounts/sync-interval.ts";

/** Completes a restore from a backup. The UFS may have changed since it was made. */
export function markRestored(context: Context, command: CommandOf<"markRestored">): void {
  const { state } = context;
  const { restoredId, restoredAt, firstInode } = command;
  if (firstInode > 2 ** 52) refuse("InvalidArgument", "too few inode ids would be left");
  const known = clusterOf(state);
  if (known !== undefined) state.write(cluster, clusterKey, { ...known, restoredId, restoredAt });
  state.write(storedId, counterKey("Inode"), Math.max(firstInode, nextId(state, "Inode")));
  expireUfsMetadata(context);
}

/** Initializes the cluster with the root mount at "/" and the directory of removed trees. */
export function bootstrap(context: Context, command: CommandOf<"bootstrap">): void {
  if (clusterOf(context.state) !== undefined) {
    refuse("AlreadyExists", "the cluster is already bootstrapped");
  }
  const { clusterId, clusterName, blockSizeBytes, hiddenKey, uid, gid, version } = command;
  if (blockSizeBytes === 0) refuse("InvalidArgument", "the block size must be at least 1 byte");
  requireKnownEffects(version);
  const identity = { clusterId, clusterName, blockSizeBytes, hiddenKey };
  context.state.write(cluster, clusterKey, { version, ...identity });
  context.usage.setTree({});
  const spec = { uri: command.rootUri, readOnly: false, options: command.rootOptions };
  const rights = withRootOptions({ mode: 0o755, uid, gid }, spec);
  const directory = { kind: "directory", ...rights, mountId: rootMountId } as const;
  // No worker can ask the UFS yet. The root takes its real rights with the first listing.
  const baseRights = { rights: pickRights(directory), index: 0 };
  const root = createInode(context, directory, {
    id: rootInodeId,
    mountPoint: true,
    loaded: false,
    baseRights,
  });
  createInode(context, { ...directory, mode: 0, uid, gid }, { id: removedInodeId });
  context.state.write(storedId, counterKey("Inode"), removedInodeId + 1);
  context.state.write(storedId, counterKey("Mount"), rootMountId + 1);
  putMount(context, {
    id: rootMountId,
    ...spec,
    root: rootInodeId,
    pendingOps: 0,
    hardLinks: 0,
    covered: undefined,
  });
  noteDefaultRights(context, root, undefined);
}

/** Adds a mount to the table. */
function putMount(context: Context, mount: Mount): void {
  context.state.write(mountSchema, mountKey(mount.id), mount);
  const ids = context.state.read(mountIds, mountIdsKey) ?? [];
  context.state.write(mountIds, mountIdsKey, [...ids, mount.id]);
  noteSyncOption(context, mount);
  context.notes.events.push({ kind: "mounted", mount: mount.id });
}

/**
 * Mounts a UFS at a free name, or over an empty directory that reappears at unmount. Superuser
 * only. The parent's UFS is not changed. Returns the new root's status and the mount.
 */
export function mount(context: Context, command: CommandOf<"mount">): ResultOf<"mount"> {
  const parent = requireDirectory(context, command.parent);
  requireValidName(command.name);
  const shown =
    command.generation === undefined ? undefined : requireGeneration(context, command.generation);
  const spec = shown
    ? { uri: shown.mount.uri, readOnly: true, options: {} }
    : ufsSpecOfCommand(command);
  if (shown === undefined) requireValid(validateLayers(spec, context.clusterVersion));
  const immutable = requireReadOnlyIf(shown ? true : command.immutable, spec);
  if (command.source !== undefined && (!immutable || shown))
    refuse("InvalidArgument", "only a new data set is built from a list or an inventory");
  requireInTree(context, parent.id);
  const name: Link = { parent: parent.id, name: command.name };
  const covered = cover(context, name);
  if (covered === undefined) {
    requireKnown(context, parent, command.name);
    requireDepthToCreate(context, name);
    requireWritable(context, parent);
  }
  if (command.overlap !== true && shown === undefined) requireNoOverlap(context, spec);
  const id = allocateId(context, "Mount") as MountId;
  const inherited = defaultRootRights(context, parent, covered && inodeOf(context.state, covered));
  // Rights that somebody has given to the covered directory take precedence over the options.
  const takesOptions = areSameRights(inherited, defaultRootRights(context, parent, undefined));
  const above = takesOptions ? withRootOptions(inherited, spec) : inherited;
  // A listing shows no modes, so a data set's files have none of their own.
  const isPrivate = !(command.shared ?? !immutable);
  const { uid, gid } = isPrivate ? (command.owner ?? superuser) : above;
  const root = createInode(
    context,
    {
      kind: "directory",
      mode: isPrivate ? privateMode(above.mode) : above.mode,
      uid,
      gid,
      mountId: id,
    },
    { mountPoint: true, loaded: immutable === true },
  );
  addLink(context, root, name);
  putMount(context, {
    id,
    ...spec,
    disks: disksWith(spec, command.disks),
    root: root.id,
    pendingOps: 0,
    hardLinks: 0,
    covered,
    sharedMode: isPrivate ? above.mode : undefined,
    owner: isPrivate ? command.owner : undefined,
    immutable,
  });
  if (shown !== undefined) showGeneration(context, id, shown);
  else if (immutable) beginDataSet(context, id, command.source);
  if (immutable) reconsiderDataSet(context, id);
  if (command.rootRights !== undefined) {
    // The mount's defaults must not replace a guess later, because they may be wider than `above`.
    const rights = pickRights({ ...command.rootRights, hasGuessedRights: undefined });
    adoptRights(context, root.id, rights);
    setBaseRights(context, root, { link: name, rights, index: context.index });
  } else if (takesOptions && !isPrivate) noteDefaultRights(context, root, topLayerOf(spec));
  if (immutable) requireEffectiveOptions(context, id, undefined);
  return { ...statusResult(context, root.id), mount: id };
}

function requireGeneration({ state }: Context, first: number): GenerationOf {
  return (
    generationWith(state, first as InodeId) ?? refuse("NotFound", "the generation was removed")
  );
}

/**
 * Turns a mount into a data set or back. The rows that it has stay hidden behind the index, so that open
 * files remain readable, until the leader removes them (data-sets/collector.ts).
 */
function redeclare(context: Context, mount: Mount): void {
  const { state, wallTime } = context;
  const root = inodeOf(state, mount.root)!;
  patchInode(context, root.id, { loaded: !isDataSet(mount), ctime: wallTime });
  if (isDataSet(mount)) {
    endDataSet(context, mount);
    expireMount(context, { kind: "expireMount", mount: mount.id });
    return;
  }
  if (mount.id === rootMountId) refuse("InvalidArgument", "the root mount stores the indexes");
  requireNoMountBelow(context, mount);
  const { unpersistedInodes } = context.usage.totalOf(root);
  if (unpersistedInodes > 0)
    refuse("Busy", `${unpersistedInodes} entries are not in the UFS; persist or remove them first`);
  beginDataSet(context, mount.id, undefined);
}

function requireNoMountBelow({ state }: Context, { id, root }: Mount): void {
  for (const other of mountsOf(state)) {
    if (other.id === id || !isInSubtree(state, other.root, root)) continue;
    refuse("Busy", `"${other.uri}" is mounted below`);
  }
}

/** Returns the value of `Mount.immutable`. */
function requireReadOnlyIf(immutable: boolean | undefined, spec: UfsSpec): true | undefined {
  if (isAsOf(spec) && immutable !== true)
    refuse("InvalidArgument", "an as-of mount is always read-only and immutable");
  if (capabilitiesOf(spec).hasCommits && immutable !== true)
    refuse("InvalidArgument", "a repository is always read-only and immutable");
  if (immutable !== true) return undefined;
  if (!spec.readOnly) refuse("InvalidArgument", "an immutable mount cannot be writable");
  return true;
}

/**
 * Returns the rights of a mount root whose UFS stores none. Permission to create entries in the
 * parent, the covered directory among them, must not become permission to write to the UFS.
 */
function defaultRootRights({ state }: Context, parent: Inode, covered: Inode | undefined): Rights {
  const { mode, uid, gid } = covered === undefined ? parent : withoutAcls(rightsOf(state, covered));
  const isShared = (parent.mode & 0o022) !== 0;
  return { mode: mode & ~0o1022, uid: isShared && uid !== 0 ? parent.uid : uid, gid };
}

/** Default owner of a private mount. */
const superuser = { uid: 0, gid: 0 };

/** Rejects a UFS that overlaps another mount or layer, unless both are read-only. */
function requireNoOverlap(context: Context, spec: UfsSpec, itself?: MountId): void {
  const reason = "neither would see the other's changes; make both read-only, or use --overlap";
  const within = overlapWithin(spec);
  if (within !== undefined) refuse("Busy", `${within} another layer: ${reason}`);
  for (const other of mountsOf(context.state)) {
    const overlap = other.id === itself ? undefined : overlapOf(spec, other);
    if (overlap === undefined) continue;
    const path = pathOf(context.state, other.root) ?? "/";
    refuse("Busy", `${overlap} mounted at "${path}": ${reason}`);
  }
}

/**
 * Changes a mount's settings. Superuser only. Returns the status of its root, and the operation that
 * applies changed default rights.
 */
export function updateMount(
  context: Context,
  command: CommandOf<"updateMount">,
): ResultOf<"updateMount"> {
  const mount = mountOf(context.state, command.mount);
  if (mount === undefined) refuse("NotFound", `no mount ${command.mount} exists`);
  if (command.layers !== undefined && mount.layers === undefined) {
    refuse("InvalidArgument", `"${mount.uri}" is not a union mount and has no layers`);
  }
  const changesUfs = Object.keys(command.set).length > 0 || command.immutable === false;
  if (mount.index?.origin !== undefined && changesUfs)
    refuse("InvalidArgument", "it is a mounted generation; change its data set instead");
  const spec = ufsSpecAfter(mount, command);
  requireValid(
    validateSameTime(mount, spec) ??
      validateLayers(spec, context.clusterVersion) ??
      validateEncryption(mount, spec),
  );
  const immutable = requireReadOnlyIf(command.immutable ?? mount.immutable, spec);
  if (spec.readOnly && !mount.readOnly) requireNoPendingWrites(context, mount);
  if (command.overlap !== true && widensAccess(spec, mount)) {
    requireNoOverlap(context, spec, mount.id);
  }
  const kept = command.acceptDisks === true ? undefined : mount.disks;
  patchMount(context, mount.id, {
    ...spec,
    disks: disksWith({ ...spec, disks: kept }, command.disks),
    immutable,
    ...(spec.readOnly && !mount.readOnly && { wasWritable: true }),
  });
  if (command.acceptDisks === true) forgetDirectoryId(context, mount.root);
  noteSyncOption(context, spec);
  // Rights for single files give way to those of the root, so nobody else may read by default.
  const isNew = immutable === true && !isDataSet(mount);
  const shared = command.shared ?? (isNew ? false : undefined);
  if (shared !== undefined) share(context, mount, shared);
  if (immutable !== mount.immutable) redeclare(context, mount);
  if (isNew && shared === false && mount.sharedMode === undefined) {
    // The owner of the UFS's directory must not come to read other users' files in it.
    patchMount(context, mount.id, { owner: command.owner });
    patchInode(context, mount.root, command.owner ?? superuser);
  }
  const selectsOthers = selectionOptions.some((key) => spec.options[key] !== mount.options[key]);
  if (capabilitiesOf(spec).hasCommits && selectsOthers)
    syncDataSet(context, {
      kind: "syncDataSet",
      mount: mount.id,
      source: undefined,
      listsAll: true,
    });
  if (immutable) reconsiderDataSet(context, mount.id);
  const treeOp = applyDefaults(context, mount);
  if (immutable) requireEffectiveOptions(context, mount.id, mount);
  context.notes.events.push({ kind: "mountUpdated", mount: mount.id });
  return { ...statusResult(context, mount.root), ...(treeOp !== undefined && { treeOp }) };
}

/** Maximum number of write leases that one command scans. */
export const maxLeasesSeen = 10_000;

/**
 * Fails if the mount has queued write-back operations, or open files that will need write-back. The
 * count of unpersisted bytes is no substitute for this check: it includes `MUST_CACHE` files and
 * misses files truncated to zero.
 */
function requireNoPendingWrites({ state }: Context, { id, pendingOps }: Mount): void {
  if (pendingOps > 0) {
    refuse("Busy", `${pendingOps} changes are not in the UFS yet; wait for write-back to finish`);
  }
  const leases = state.scan({ ...allLeasesRange, limit: maxLeasesSeen + 1 });
  const drafts = state.scan({ ...allDraftsRange, limit: maxLeasesSeen + 1 });
  if (Math.max(leases.length, drafts.length) > maxLeasesSeen) {
    refuse("Busy", `more than ${maxLeasesSeen} files are being written; retry when fewer are open`);
  }
  for (const [key] of [...leases, ...drafts]) {
    const file = inodeOf(state, inodeAtEnd(key))!;
    if (file.mountId !== id || file.writeType === "MUST_CACHE") continue;
    if (file.persistedVersion === file.version || ufsPathOf(state, file) === undefined) continue;
    const path = pathOf(state, file.id);
    if (path === undefined)
      refuse("Busy", "a deleted file that is kept is being written; close it");
    const hint = `close it or persist it first (fs persist ${path})`;
    refuse("Busy", `"${path}" is being written and not in the UFS yet; ${hint}`);
  }
}

/**
 * Makes a mount private, by restricting its root directory's mode to the owner, or shared, by
 * restoring the previous mode with the owner and ACLs that the UFS has.
 */
function share(context: Context, mount: Mount, isShared: boolean): void {
  const isPrivate = mount.sharedMode !== undefined;
  if (isShared !== isPrivate) return;
  const root = inodeOf(context.state, mount.root)!;
  const mode = isShared ? mount.sharedMode! : privateMode(root.mode);
  if (isShared) protectBelow(context, root.id);
  if (isShared && isDataSet(mount)) closePrivateGenerations(context, mount.id);
  updateAclForMode(context, root, mode);
  patchInode(context, root.id, { mode, ctime: context.wallTime });
  patchMount(context, mount.id, { sharedMode: isShared ? undefined : root.mode });
  const stored = root.baseRights?.rights;
  if (stored === undefined) return;
  if (!isShared) {
    if (mount.owner !== undefined) adoptRights(context, root.id, withMode(stored, root.mode));
    return;
  }
  // With an ACL, the group bits are its mask, which may exceed what the UFS grants the group.
  adoptRights(
    context,
    root.id,
    withMode(stored, root.acl === undefined ? mode : mode & stored.mode),
  );
}

/**
 * Always fails with the given error, whose code is not validated. The leader proposes this command
 * in place of a client command that the UFS cannot accept, so that retries get the same error.
 */
export function refuseCommand(_: Context, { code, detail }: CommandOf<"refuseCommand">): never {
  throw new Refusal(code, detail);
}

/** Detaches and returns the empty directory at a new mount point, if there is one. */
function cover(context: Context, name: Link): InodeId | undefined {
  const existing = edgeOf(context.state, name.parent, name.name);
  if (existing === undefined) return undefined;
  const hidden = inodeOf(context.state, existing.child)!;
  if (hidden.kind !== "directory") refuse("NotDirectory", `"${name.name}" is a ${hidden.kind}`);
  if (hidden.mountPoint) refuse("Busy", `"${name.name}" is a mount point already`);
  if (hidden.childCount > 0) refuse("NotEmpty", `"${name.name}" is not empty`);
  requireLoaded(hidden);
  removeLink(context, hidden, name);
  return hidden.id;
}

/** Maximum number of write-back operations that one forced unmount command discards. */
export const forcedDiscardLimit = 1000;

/**
 * Removes a mount and leaves its UFS intact. For a forced unmount, the result's `count` is the number
 * of write-back operations that must still be discarded.
 */
export function unmount(context: Context, command: CommandOf<"unmount">): ResultOf<"unmount"> {
  const parent = requireDirectory(context, command.parent);
  const name: Link = { parent: parent.id, name: command.name };
  const root = inodeOf(context.state, requireEdge(context, parent, command.name).child)!;
  if (!root.mountPoint) refuse("InvalidArgument", `"${command.name}" is not a mount point`);
  const mount = mountOf(context.state, root.mountId)!;
  if (command.force === undefined) requireAllPersisted(context, mount, root);
  requireNoMountBelow(context, mount);
  if (command.force !== undefined) {
    discardOps(context, mount.id, command.force);
    const { pendingOps } = mountOf(context.state, mount.id)!;
    if (pendingOps > 0) return { count: pendingOps };
  }
  patchInode(context, root.id, { mountPoint: false });
  moveToRemoved(context, inodeOf(context.state, root.id)!, name);
  if (mount.covered !== undefined) addLink(context, inodeOf(context.state, mount.covered)!, name);
  if (mount.kept !== undefined) {
    const kept = transition(context, mount.kept, { kind: "detached", path: undefined });
    addLink(context, kept, { parent: removedInodeId, name: String(kept.id) });
  }
  dropLeftPlaces(context, mount.id);
  if (isDataSet(mount)) endDataSet(context, mount, { force: command.force !== undefined });
  context.state.delete(mountKey(mount.id));
  const ids = context.state.read(mountIds, mountIdsKey)!;
  context.state.write(
    mountIds,
    mountIdsKey,
    ids.filter((id) => id !== mount.id),
  );
  context.notes.events.push({ kind: "unmounted", mount: mount.id });
  return { count: 0 };
}

/** Fails if the mount has unpersisted changes, or a file on which a client has a write lease. */
function requireAllPersisted(context: Context, { pendingOps, kept }: Mount, root: Inode): void {
  const orForce = "or discard them (unmount --force)";
  if (kept !== undefined) {
    const directory = inodeOf(context.state, kept)!;
    const { childCount } = directory;
    refuse(
      "Busy",
      `it keeps ${childCount} deleted files or earlier outputs of jobs; empty its trash (trash empty) and delete the jobs, or leave them in "${detachedPathOf(directory)!}" in the UFS (unmount --force)`,
    );
  }
  if (pendingOps > 0) {
    refuse(
      "Busy",
      `${pendingOps} changes are not in the UFS yet; wait for them (writeback ls), ${orForce}`,
    );
  }
  const { unpersistedBytes, unpersistedInodes } = context.usage.totalOf(root);
  if (unpersistedInodes === 0) return;
  const path = pathOf(context.state, root.id) ?? "/";
  const hint = `persist them (fs persist ${path}), ${orForce}`;
  refuse(
    "Busy",
    unpersistedBytes > 0
      ? `${unpersistedBytes} bytes of files below "${path}" are not persisted; ${hint}`
      : `${unpersistedInodes} entries below "${path}" are not persisted or are open for writing; close and ${hint}`,
  );
}

/** Discards the given write-back operations of a mount. */
function discardOps(context: Context, mount: MountId, ops: readonly WritebackOpId[]): void {
  requireAtMost(ops.length, forcedDiscardLimit, "operations");
  for (const id of new Set(ops)) {
    const op = writebackOpOf(context.state, id);
    if (op?.mountId === mount) forgetOp(context, op);
  }
}
