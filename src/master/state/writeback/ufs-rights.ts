/**
 * The one place where an inode takes the rights (owner, group, mode and ACLs) of a UFS entry.
 *
 * A UFS cannot always store an inode's rights: the worker may not be root, or a layer may be
 * read-only. Weir therefore remembers the rights that it last saw or left there, the base rights,
 * and only a difference from those is an outside change. A file's base rights are part of its base
 * version (writeback/base-versions.ts). Those of any other inode are in `Inode.baseRights`.
 *
 * Guessed rights (`hasGuessedRights`) are those of an object that the credentials can list but not
 * read. Each sync of its directory asks for the real ones again.
 *
 * Invariants
 * 1. An inode that comes to expose existing UFS content or children takes their rights first.
 * 2. A change of rights reaches only the inode's own UFS entry, and only while that entry has the
 *    base rights. Changes queued before an adoption never reach it.
 * 3. Unpersisted bytes never get another owner or set-id bits from the UFS. Their upload conflicts.
 * 4. If both sides changed the permissions, the order is unknown, so only what both grant remains.
 * 5. Guessed rights never replace known ones of the same entry, and end when the UFS shows its own.
 */
import type { InodeId, WritebackOpId } from "../../../lib/ids.ts";
import { accessAclName, defaultAclName } from "../../../rpc/inode-rules/acl.ts";
import {
  areSameRights,
  haveSamePermissions,
  isInOtherLayer,
  isReplacement,
  limitedTo,
  patchRights,
  pickRights,
  replacedRootReason,
  type Rights,
  withMode,
} from "../../../rpc/inode-rules/rights.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { putXattr } from "../access/xattrs.ts";
import {
  type Context,
  patchInode,
  patchInternal,
  patchMount,
  Refusal,
  refuse,
  transition,
} from "../context/context.ts";
import type { Inode, Link } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { inodeOf, mountOf, nextId, rightsOf } from "../core/queries.ts";
import { baseOf, patchBase, sourceNameOf } from "./base-versions.ts";
import { copiesOf } from "./host-links.ts";
import { type AttributeChange, limitedToVersion } from "./private-objects.ts";
import { queueAttributes, queueCreate } from "./queue.ts";
import { noteOwnRights } from "../mounts/default-rights.ts";
import { hasCtime, mayBeSameObject } from "../mounts/fingerprints.ts";
import { privateRights } from "../mounts/private-mounts.ts";
import {
  existsInUfs,
  lacksWriteback,
  type OldObject,
  oldObjectIn,
  sourceOf,
  uploadOpOf,
} from "../core/file-states.ts";

/** Stands in for rights that are unknown. */
export const superuserOnly: Rights = { mode: 0o600, uid: 0, gid: 0 };

/**
 * Returns the rights that the UFS stores for an entry, or undefined if it shows placeholders. The
 * mount's defaults count only in place of `base` rights that were guessed.
 */
export function storedRightsOf(entry: UfsEntry | undefined, base?: Rights): Rights | undefined {
  const isStored =
    entry?.attributesPending !== true &&
    (entry?.hasDefaultRights !== true || base?.hasGuessedRights === true);
  return entry !== undefined && isStored ? pickRights(entry) : undefined;
}

/**
 * Returns the entry to load in place of a file's object. An object without stored rights keeps a
 * private file private, so a guess for it must not give way to the mount's defaults later.
 */
export function asSuccessorOf(
  reader: PointReader,
  file: Inode,
  link: Link,
  entry: UfsEntry,
): UfsEntry {
  if (entry.hasGuessedRights !== true || file.attributesPending === true) return entry;
  const isPublic = file.acl === undefined && (file.mode & 0o044) === 0o044;
  return isPublic || baseRightsOf(reader, file, link)?.hasGuessedRights
    ? entry
    : { ...entry, hasGuessedRights: undefined };
}

/**
 * Gives an inode the rights of the UFS entry that it exposes, and cancels its queued changes of
 * rights. Until a private mount is shared, its root gets only the part that concerns its owner.
 */
export function adoptRights(context: Context, id: InodeId, stored: Rights): void {
  const inode = inodeOf(context.state, id)!;
  cancelQueuedRights(context, inode);
  noteOwnRights(context, inode);
  let rights = stored;
  if (isPrivateRoot(context.state, inode)) {
    patchMount(context, inode.mountId, { sharedMode: stored.mode });
    const { owner } = mountOf(context.state, inode.mountId)!;
    if (owner === undefined) return;
    rights = privateRights(stored, owner);
  }
  if (areSameRights(rightsOf(context.state, inode), rights)) return;
  const { mode, uid, gid, acls } = rights;
  const put = (name: string, acl: Uint8Array | undefined) =>
    patchInode(context, id, putXattr(context, inodeOf(context.state, id)!, name, acl));
  patchInode(context, id, { mode: mode & 0o7777, uid, gid });
  if (inode.acl !== undefined)
    for (const name of [accessAclName, defaultAclName]) put(name, undefined);
  try {
    if (acls?.defaults !== undefined) put(defaultAclName, acls.defaults);
    if (acls?.access !== undefined) put(accessAclName, acls.access);
  } catch (thrown) {
    if (!(thrown instanceof Refusal)) throw thrown;
    // A user must not be able to fend off an ACL by filling the inode with extended attributes.
    patchInode(context, id, { mode: mode & 0o7700 });
  }
}

function isPrivateRoot(reader: PointReader, { mountPoint, mountId }: Inode): boolean {
  return mountPoint && mountOf(reader, mountId)?.sharedMode !== undefined;
}

/** Makes the next sync undo a discarded change of rights, by treating it as if it was stored. */
export function forgetChange(context: Context, op: WritebackOp): void {
  const inode =
    op.action.kind === "setAttributes" ? inodeOf(context.state, op.action.inode) : undefined;
  const link = sourceNameOf(op);
  if (
    inode === undefined ||
    (inode.kind === "file" && (oldObjectIn(inode) || !isObjectOf(context.state, inode, link)))
  )
    return;
  setBaseRights(context, inode, {
    link,
    rights: rightsOf(context.state, inode),
    index: context.index,
  });
}

/** Keeps the chmod, chown and ACL changes that are queued for an inode from reaching the UFS. */
export function cancelQueuedRights(context: Context, { id, attributesOp }: Inode): void {
  if (attributesOp === undefined) return;
  const before = nextId(context.state, "WritebackOp") as WritebackOpId;
  transition(context, id, { kind: "rightsCancelled", before });
}

/** Queues the write-back of all of an inode's current rights. */
export function queueRights(context: Context, id: InodeId): void {
  const inode = inodeOf(context.state, id)!;
  queueAttributes(context, inode, { rights: inode });
}

export function baseRightsOf(
  reader: PointReader,
  inode: Inode,
  link: Link | undefined,
): Rights | undefined {
  if (inode.kind !== "file") return inode.baseRights?.rights;
  return link && baseOf(reader, link).rights;
}

/** The rights that an inode's UFS entry at `link` had at log index `index` or later. */
export interface Sighting {
  readonly link: Link | undefined;
  readonly rights: Rights;
  readonly index: number;
  /** See `Inode.baseRights`. */
  readonly markerSec?: number | undefined;
}

export function setBaseRights(
  context: Context,
  inode: Inode,
  { link, rights, index, markerSec }: Sighting,
): void {
  const baseRights = { rights, index, ...(markerSec !== undefined && { markerSec }) };
  if (inode.kind !== "file") patchInternal(context, inode.id, { baseRights });
  else if (link !== undefined) patchBase(context, link, { rights });
}

/** Makes the next sighting of a directory count as the same directory, whichever it is. */
export function forgetDirectoryId(context: Context, id: InodeId): void {
  const { baseRights } = inodeOf(context.state, id)!;
  if (baseRights === undefined) return;
  const rights = pickRights({ ...baseRights.rights, directoryId: undefined });
  patchInternal(context, id, { baseRights: { ...baseRights, rights } });
}

/**
 * Returns whether a listing shows that the rights of the inode's entry were changed outside Weir.
 * While Weir's own change is queued, the listing cannot tell, and the worker checks instead.
 */
export function showsOtherRights(
  reader: PointReader,
  inode: Inode,
  link: Link | undefined,
  entry: UfsEntry,
): boolean {
  const base = baseRightsOf(reader, inode, link);
  const rights = storedRightsOf(entry, base);
  if (rights === undefined || inode.attributesPending === true) return false;
  if (inode.attributesOp !== undefined) return false;
  if (inode.kind === "file") {
    const known = link && baseOf(reader, link).object?.fingerprint;
    if (known === undefined) return false;
    // An upload with the same bytes and other rights may have succeeded, with its result still on the
    // way. In a bucket it keeps the ETag, so the listing would show Weir's own rights as an outside change.
    if (uploadOpOf(inode) && !hasCtime(mountOf(reader, inode.mountId), known)) return false;
    if (!mayBeSameObject(known, entry.fingerprint, { hasNewTime: false })) return false;
  } else if (!existsInUfs(inode)) return false;
  // The root mount's base rights are only assumed until they are first seen.
  if (inode.mountPoint && inode.baseRights?.index === 0) return true;
  if (rights.hasGuessedRights === true) return inode.hasMarker === false && !base?.hasGuessedRights;
  if (base?.hasGuessedRights === true) return true;
  if (rights.directoryId !== inode.baseRights?.rights.directoryId) return true;
  return !areSameRights(base ?? rightsOf(reader, inode), rights);
}

/**
 * Applies an outside change of an entry's rights to its inode. Returns false if the entry has a new
 * owner while the file has unpersisted bytes. The base rights then stay, so the upload conflicts.
 * The same goes for a directory that was replaced while it has unpersisted entries. If that is a
 * mount's root, fails with `Unavailable`.
 */
export function mergeOutsideRights(context: Context, inode: Inode, seen: Sighting): boolean {
  const { state } = context;
  const [{ id }, oldObject] = [inode, oldObjectIn(inode)];
  if (seen.index < (inode.baseRights?.index ?? 0)) return true;
  const [ours, theirs] = [rightsOf(state, inode), seen.rights];
  const base = baseRightsOf(state, inode, seen.link) ?? ours;
  if (areSameRights(base, theirs)) {
    noteOwnRights(context, inode);
    setBaseRights(context, inode, seen);
    return true;
  }
  const hasUnpersisted = () => context.usage.totalOf(inode).unpersistedInodes > 0;
  if (isReplacement(base, theirs) && hasUnpersisted()) {
    // A mount's root cannot become a conflict copy.
    if (inode.mountPoint) refuse("Unavailable", replacedRootReason);
    // The mkdir conflicts, which gives the directory a conflict name in all queued operations too.
    if (uploadOpOf(inode) === undefined) queueCreate(context, inode);
    if (uploadOpOf(inodeOf(state, id)) !== undefined) return false;
  }
  const isDirty =
    inode.kind === "file" && (inode.content.kind !== "object" || inode.lease !== undefined);
  const isPending = inode.attributesOp !== undefined || uploadOpOf(inode) !== undefined;
  const isGivenAway = theirs.uid !== base.uid;
  const isForeign = oldObject !== undefined && oldObject.inode !== id;
  if (oldObject !== undefined)
    transition(context, id, {
      kind: "oldObjectChanged",
      oldObject: { ...oldObject, rights: theirs },
    });

  let merged = theirs;
  if (isDirty && (isGivenAway || isForeign)) merged = limitedTo(ours, theirs);
  else if (isDirty || isPending) {
    const { uid, gid } = theirs;
    if (!haveSamePermissions(ours, base)) merged = limitedTo(theirs, { ...ours, gid });
    if (isDirty) merged = withMode(merged, merged.mode & 0o1777);
    // A directory has no fingerprint, so it may be another one, which Weir's chown must not reach.
    if (inode.kind === "file" && !isGivenAway && (ours.uid !== uid || ours.gid !== base.gid)) {
      const owner = { uid: ours.uid, gid: gid === base.gid ? ours.gid : gid };
      merged = withMode({ ...merged, ...owner }, merged.mode & 0o1777);
    }
  } else merged = withUnstoredOwner(inode, { ours, base, theirs });
  adoptRights(context, id, merged);
  if (!areSameRights(ours, merged)) patchInode(context, id, { ctime: context.wallTime });
  if (isDirty && isGivenAway) return false;
  // Only a worker can tell whether Weir made the directory in the other layer, so let it check.
  const { directoryId } = isInOtherLayer(base, theirs) && hasUnpersisted() ? base : theirs;
  setBaseRights(context, inode, { ...seen, rights: pickRights({ ...theirs, directoryId }) });
  // An upload in flight and the objects of other hard links still have the earlier rights.
  const hasCopies =
    inode.kind === "file" && (copiesOf(state, inode).length > 0 || uploadOpOf(inode) !== undefined);
  const isStored =
    merged.uid === theirs.uid && merged.gid === theirs.gid && haveSamePermissions(merged, theirs);
  if (hasCopies || ((isDirty || isPending) && !isStored)) queueRights(context, id);
  return true;
}

/**
 * Returns `theirs`, with Weir's owner and group if the UFS could not store them. An outside chmod
 * must not give a user's file to the worker.
 */
function withUnstoredOwner(
  { kind, mountPoint }: Inode,
  { ours, base, theirs }: Record<"ours" | "base" | "theirs", Rights>,
): Rights {
  if (mountPoint || ours.uid === base.uid) return theirs;
  if (theirs.uid !== base.uid || theirs.gid !== base.gid) return theirs;
  // A directory has no fingerprint, so one that is more private may be another one.
  const isRestricted = ((limitedTo(base, theirs).mode ^ base.mode) & 0o77) !== 0;
  if (kind !== "file" && isRestricted) return theirs;
  const { uid, gid } = ours;
  // New permissions for the worker's group are not meant for the user's.
  const group = gid === theirs.gid ? 0o70 : (ours.mode | (theirs.mode << 3)) & 0o70;
  const allowed = (kind === "file" ? 0o1707 : 0o3707) | group;
  // What the worker withheld because it could not set the group was not revoked outside Weir.
  const hasSameEntries = haveSamePermissions(withMode(ours, theirs.mode), theirs);
  const keepsWithheld = gid !== theirs.gid && !isRestricted && hasSameEntries;
  const withheld = keepsWithheld ? ours.mode & ~base.mode & 0o77 : 0;
  return withMode({ ...theirs, uid, gid }, (theirs.mode & allowed) | withheld);
}

/**
 * Returns the rights of the object that an unfinished overwrite leaves in the UFS. Rights that were
 * granted after the truncation were meant for the new content, so only restrictions carry over.
 */
export function rightsOfOldObject(
  reader: PointReader,
  file: Inode,
  { inode, rights }: OldObject,
): Rights {
  return inode === file.id ? withLaterRestrictions(reader, file, rights) : rights;
}

/** Returns the rights that a file had before its truncation, less what it has lost since. */
export function withLaterRestrictions(reader: PointReader, file: Inode, rights: Rights): Rights {
  const limited = limitedTo(rights, rightsOf(reader, file));
  return withMode(limited, limited.mode & (file.mode | 0o1777));
}

/**
 * Returns the part of a queued attribute change that may reach the UFS now that its turn has come,
 * or undefined if the entry at its path is not the inode's own.
 */
export function permittedChange(
  reader: PointReader,
  op: WritebackOp,
  change: AttributeChange,
): AttributeChange | undefined {
  if (op.hides === true) return change;
  const inode = inodeOf(reader, change.inode);
  // The deletion of a marker also outlives its directory.
  if (inode === undefined) return change.hasMarker === false ? change : undefined;
  if (inode.kind === "file" && !isObjectOf(reader, inode, sourceNameOf(op))) return undefined;
  // The directory's mkdir has failed or was discarded, so one at its path is somebody else's.
  if (inode.kind === "directory" && !inode.mountPoint && lacksWriteback(inode)) return undefined;
  if (op.id < (inode.rightsFromOp ?? 0)) return { ...change, rights: {} };
  const oldObject = oldObjectIn(inode);
  if (oldObject?.inode !== inode.id || op.forVersion === undefined)
    return limitedToVersion(reader, op, inode, change);
  const old = rightsOfOldObject(reader, inode, oldObject);
  const rights = limitedTo(old, patchRights(old, change.rights));
  return limitedToVersion(reader, op, inode, { ...change, rights });
}

/**
 * Call when an upload or chmod has met a later version than it was queued for. It may have withheld
 * rights, and no further upload may be due.
 */
export function restoreRights(context: Context, op: WritebackOp): void {
  const file = inodeOf(context.state, op.action.inode!);
  if (!file?.nlink || file.persistedVersion !== file.version) return;
  const { rights } = baseOf(context.state, sourceNameOf(op));
  if (rights && !areSameRights(rights, rightsOf(context.state, file)))
    queueRights(context, file.id);
}

function isObjectOf(reader: PointReader, file: Inode, link: Link): boolean {
  const [{ id, nlink }, source] = [file, sourceOf(file)];
  const { inode, object } = baseOf(reader, link);
  if (inode === id || object === undefined) return true;
  // A revert created this inode while its object was still being renamed to this name. The base version
  // that arrived with the object names the earlier inode, so only the fingerprint shows whose it is.
  return (
    nlink > 0 &&
    source !== undefined &&
    mayBeSameObject(source.fingerprint, object.fingerprint, { hasNewTime: false })
  );
}
