/** Remembers the UFS object of a file truncated to zero, and restores it if the overwrite fails. */
import type { WriteId } from "../../../lib/ids.ts";
import { baseOf, targetNameOf, patchBase } from "../writeback/base-versions.ts";
import { startClearing } from "../extents/clearing.ts";
import { withoutRunning } from "../extents/compaction.ts";
import { renameAfterConflict } from "../conflicts/conflicts.ts";
import { isHidden } from "../writeback/outdated-objects.ts";
import { putOp } from "../writeback/queue-rows.ts";
import { type Context, createInode, patchInode, transition } from "../context/context.ts";
import { arrivalKey, tombstoneKey } from "../core/keys.ts";
import { addEdge, addLink, forgetFileLink, removeLink } from "../namespace/links.ts";
import type { Inode, InodePatch, Link } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { clusterOf, inodeOf, linksOf, rightsOf } from "../core/queries.ts";
import { persistOpOf, writebackOpOf } from "../core/op-queries.ts";
import { ufsPathOf } from "../mounts/ufs-paths.ts";
import { persistFile, queueHardLink } from "../writeback/queue.ts";
import { withoutHeaders } from "../writeback/properties.ts";
import { areSameRights, forOwner } from "../../../rpc/inode-rules/rights.ts";
import {
  adoptRights,
  cancelQueuedRights,
  queueRights,
  rightsOfOldObject,
  superuserOnly,
} from "../writeback/ufs-rights.ts";
import { copyXattrs } from "../access/xattrs.ts";
import { ownPolicy } from "../core/path-policies.ts";
import { putPolicy } from "../policies/policy-rows.ts";
import { chargedBytes } from "../retention/charges.ts";
import { isArriving, markRetained } from "../namespace/retention-marks.ts";
import { passOnItems } from "../retention/trash-items.ts";
import { trashPartialSeparately } from "../trash/overwrites.ts";
import type { FileEvent } from "../core/file-events.ts";
import {
  type OldObject,
  oldObjectIn,
  type Revert,
  revertOf,
  type Source,
  sourceOf,
} from "../core/file-states.ts";
import { removeDraft } from "../extents/previous-content.ts";
import { versionEtag } from "../../../rpc/inode-rules/version-etag.ts";
import { digestXattr } from "../../../rpc/inode-rules/xattr.ts";

/** Returns the object that the UFS is known to hold for a file. */
export function oldObjectOf({ state }: Context, file: Inode): OldObject | undefined {
  const { id: inode, content, mtime } = file;
  if (content.kind === "cached") return content.oldObject;
  const { fingerprint, size } = content.source;
  return { fingerprint, size, mtime, inode, rights: rightsOf(state, file) };
}

/**
 * Returns the UFS object to restore after a failed overwrite. If the file has no object of its own
 * but was renamed over another file, returns the object of that replaced file.
 */
export function objectToRestore(context: Context, file: Inode): OldObject | undefined {
  const { state } = context;
  const [link] = linksOf(state, file.id);
  if (link === undefined || ufsPathOf(state, file) === undefined) return undefined;
  const known = oldObjectIn(file);
  if (known !== undefined) return known;
  const object = objectStayingAt(context, link);
  if (object?.inode !== file.id) return object;
  // A partly changed file still exposes its object, so the file's current rights apply to it.
  const rights = rightsOf(state, file);
  return { ...object, rights: isHidden(state, file) ? forOwner(rights) : rights };
}

function objectStayingAt({ state }: Context, link: Link): OldObject | undefined {
  const isLeaving = state.get(tombstoneKey(link.parent, link.name)) !== undefined;
  const { object, inode, rights = superuserOnly } = baseOf(state, link);
  if (isLeaving || object === undefined) return undefined;
  return { fingerprint: object.fingerprint, size: object.size, mtime: object.mtime, inode, rights };
}

/**
 * Called when a queued upload is dropped because its file was truncated to zero. Renames queued
 * after that upload would now replace their targets with the file's old UFS object. Marks those
 * renames as outdated, so that the targets stay intact until the new content is uploaded.
 */
export function keepRenameTargets(context: Context, upload: WritebackOp, file: Inode): void {
  // Skip failed uploads, because the renames queued after them may already have run.
  if (oldObjectIn(file) === undefined || file.nlink !== 1 || upload.failed !== undefined) return;
  for (const id of upload.replacements ?? []) {
    const rename = writebackOpOf(context.state, id);
    if (rename === undefined) continue;
    putOp(context, { ...rename, isOutdated: true });
    const oldObject = objectStayingAt(context, targetNameOf(rename));
    transition(context, file.id, { kind: "oldObjectChanged", oldObject });
  }
}

/**
 * Reverts a file to its content in the UFS. A queued upload of an earlier version may still change
 * that content, so the restore waits until the upload has ended or is dropped.
 */
export function restoreFromUfs(context: Context, id: Inode["id"], revert: Revert): void {
  const { state } = context;
  let file = inodeOf(state, id)!;
  if (revertOf(file) !== undefined) file = transition(context, id, { kind: "revertEnded" });
  if (ufsPathOf(state, file) === undefined) return;
  const upload = persistOpOf(state, file);
  // The move into the trash may change the object's fingerprint too, and reports that to this inode.
  if (upload !== undefined || isArriving(context, file)) {
    removeDraft(context, id);
    transition(context, id, { kind: "revertWaits", revert });
    if (upload === undefined) return;
    context.notes.events.push({ kind: "persistRequested", inode: id });
    context.notes.events.push({ kind: "restoreWaits", mount: file.mountId, op: upload.id });
    return;
  }
  const object = objectToRestore(context, file);
  // There is no UFS object to restore, so the file keeps its name and partial content.
  if (object === undefined) return;
  const keepsBytes = (revert.keepsBytes && file.size > 0) || file.lease !== undefined;
  const rights = rightsOfOldObject(state, file, object);
  // Whoever has the inode open or linked may have no right to the old content.
  const isAlike = object.inode === id && areSameRights(rights, rightsOf(state, file));
  if (isAlike && !keepsBytes && file.trash?.retained === undefined)
    restoreInPlace(context, file, object, revert);
  else restoreAsNewInode(context, file, { ...object, rights }, { ...revert, keepsBytes });
}

/** Reverts a file in the trash if that is due, and no queued operation precedes it any more. */
export function continueRevert(context: Context, id: Inode["id"]): void {
  const file = inodeOf(context.state, id);
  const revert = revertOf(file);
  if (file?.trash?.retained === undefined || revert === undefined) return;
  restoreFromUfs(context, id, revert);
  persistFile(context, inodeOf(context.state, id)!);
}

/** Discards the file's unpersisted content and points it back to its old object in the UFS. */
function restoreInPlace(context: Context, file: Inode, object: OldObject, revert: Revert): void {
  transition(context, file.id, revertedTo(context, object, revert.previous), {
    ...attributesOf(object, file, file.version + 1),
    cleared: file.extentCount > 0 ? startClearing(context, file, 0) : file.cleared,
    compaction: withoutRunning(file.compaction),
    extentCount: 0,
    holes: undefined,
    ctime: context.wallTime,
  });
  cancelQueuedRights(context, file);
  // The object may lack rights that were left to the next upload (private-objects.ts).
  const wanted = rightsOf(context.state, file);
  const { rights = wanted } = baseOf(context.state, linksOf(context.state, file.id)[0]!);
  if (file.attributesOp !== undefined || !areSameRights(rights, wanted))
    queueRights(context, file.id);
  writeMissingLinks(context, file.id);
}

/**
 * Restores the old UFS object as a new inode. With `keepsBytes`, the partial content becomes
 * `.NAME.partial-N`. It keeps the original inode, because block files are keyed by inode id.
 */
function restoreAsNewInode(
  context: Context,
  file: Inode,
  object: OldObject,
  { keepsBytes, previous, xattrNames }: Revert,
): void {
  const { state } = context;
  const { id, kind, mountId, writeType } = file;
  const { rights } = object;
  const { retained, spare } = file.trash ?? {};
  const [link, ...others] = linksOf(state, id) as [Link, ...Link[]];
  const isOwn = object.inode === id;
  // Links to a file that took over another file's name are no links to that other file.
  const hardLinks = isOwn ? others : [];
  for (const each of hardLinks) removeLink(context, file, each, inodeOf(state, id)!.nlink - 1);
  cancelQueuedRights(context, file);
  transition(
    context,
    id,
    { kind: "dispossessed" },
    { mode: file.mode & 0o1777, persistedVersion: 0 },
  );
  if (retained !== undefined) trashPartialSeparately(context, inodeOf(state, id)!);
  else if (keepsBytes) renameAfterConflict(context, inodeOf(state, id)!, "interrupted");
  else forgetFileLink(context, patchInode(context, id, { isRolledBack: true }), link);

  const restored = createInode(
    context,
    { kind, ...superuserOnly, mountId },
    { ...attributesOf(object, file, 1), writeType, link, nlink: 1 + hardLinks.length },
    revertedTo(context, object, previous),
  );
  adoptRights(context, restored.id, rights);
  addEdge(context, restored, link);
  for (const each of hardLinks) {
    if (each.parent === spare?.parent)
      patchInode(context, restored.id, { trash: { spare: { parent: each.parent } } });
    addLink(context, restored, each);
  }
  if (isOwn) {
    copyXattrs(context, previous?.xattrNames ?? xattrNames ?? [], { from: id, to: restored.id });
    // Without its own TTL or trash policy, the file could be deleted early or for good.
    const policy = ownPolicy(state, file);
    if (policy !== undefined) putPolicy(context, restored, policy);
  }
  if (isOwn || retained !== undefined) passOnItems(context, file, restored.id);
  if (retained !== undefined) {
    const bytes = chargedBytes(state, retained.charge.directories, restored.size);
    const charge = { ...retained.charge, bytes };
    markRetained(context, restored.id, { ...retained, charge, isFrozen: true });
  }
  for (const each of [link, ...hardLinks]) {
    if (baseOf(state, each).inode === object.inode)
      patchBase(context, each, { inode: restored.id });
  }
  writeMissingLinks(context, restored.id);
  const stored = baseOf(state, link).rights;
  const isStored =
    stored === undefined
      ? !isOwn || file.attributesOp === undefined
      : areSameRights(stored, rights);
  // An object that never had an inode has only stand-in rights.
  if (!isStored && object.inode !== undefined) queueRights(context, restored.id);
}

function revertedTo(context: Context, object: OldObject, previous: Revert["previous"]): FileEvent {
  const source = newSource(context, object.fingerprint, object.size);
  return { kind: "reverted", source: { ...source, firstEtag: etagOf(context, object, previous) } };
}

/** Returns the ETag that the S3 API has shown during the failed overwrite, if not the object's own. */
function etagOf({ state }: Context, object: OldObject, previous: Revert["previous"]) {
  const [{ inode, fingerprint }, source] = [object, sourceOf(previous)];
  if (previous?.content.kind !== "object" || source?.fingerprint !== fingerprint) return undefined;
  if (source.firstEtag !== "") return source.firstEtag;
  // The digest ends with its version. The object of a single upload has the same ETag.
  if (inode === undefined || previous.xattrNames?.includes(digestXattr)) return undefined;
  const { version, size } = previous;
  return versionEtag({ inode, version, size, restoredAt: clusterOf(state)?.restoredAt });
}

function attributesOf({ size, mtime }: OldObject, file: Inode, version: number): InodePatch {
  return { size, mtime, version, persistedVersion: version, properties: withoutHeaders(file) };
}

/** Describes an object under a new write id, so that no cached block is taken for a part of it. */
export function newSource({ position }: Context, fingerprint: string, size: number): Source {
  return { writeId: position as number as WriteId, fingerprint, size };
}

/**
 * Queues writes for hard links that were created during the overwrite, and for those whose queued
 * write the restore supersedes.
 */
function writeMissingLinks(context: Context, id: Inode["id"]): void {
  for (const link of linksOf(context.state, id).slice(1)) {
    const isQueued = context.state.get(arrivalKey(link.parent, link.name)) !== undefined;
    if (!isQueued && baseOf(context.state, link).object !== undefined) continue;
    queueHardLink(context, inodeOf(context.state, id)!, link);
  }
}
