/** Remembers the UFS object of a file truncated to zero, and restores it if the overwrite fails. */
import type { WriteId } from "../../../lib/ids.ts";
import { baseOf, targetNameOf } from "./base-versions.ts";
import { startClearing } from "../content/truncation.ts";
import { withoutRunning } from "../content/compaction.ts";
import { conflictName, putOp, recordConflict } from "./conflicts.ts";
import { type Context, createInode, patchInode, patchInternal } from "../core/context.ts";
import { tombstoneKey } from "../core/keys.ts";
import { addEdge, addLink, moveLink, removeLink } from "../namespace/links.ts";
import type { Inode, Link, WritebackOp } from "../core/model.ts";
import { aclOf, edgeOf, inodeOf, linksOf, writebackOpOf } from "../core/queries.ts";
import { ufsPathOf } from "../mounts/ufs-paths.ts";
import { queueHardLink } from "./queue.ts";
import { putNewRights } from "../access/xattrs.ts";
import { withoutHeaders } from "./properties.ts";

/** Returns the object that the UFS is known to hold for a file. */
export function oldObjectOf({ source, mtime, oldObject }: Inode): Inode["oldObject"] {
  return source ? { fingerprint: source.fingerprint, size: source.size, mtime } : oldObject;
}

/**
 * Returns the UFS object to restore after a failed overwrite. If the file has no object of its own
 * but was renamed over another file, returns the object of that replaced file.
 */
export function objectToRestore(context: Context, file: Inode): Inode["oldObject"] {
  const { state } = context;
  const [link] = linksOf(state, file.id);
  if (link === undefined || ufsPathOf(state, file) === undefined) return undefined;
  return file.oldObject ?? objectStayingAt(context, link);
}

function objectStayingAt({ state }: Context, link: Link): Inode["oldObject"] {
  const isLeaving = state.get(tombstoneKey(link.parent, link.name)) !== undefined;
  return isLeaving ? undefined : baseOf(state, link).object;
}

/**
 * Called when a queued upload is dropped because its file was truncated to zero. Renames queued
 * after that upload would now replace their targets with the file's old UFS object. Marks those
 * renames as outdated, so that the targets stay intact until the new content is uploaded.
 */
export function keepRenameTargets(context: Context, upload: WritebackOp, file: Inode): void {
  // Skip failed uploads, because the renames queued after them may already have run.
  if (file.oldObject === undefined || file.nlink !== 1 || upload.failed !== undefined) return;
  for (const id of upload.replacements ?? []) {
    const rename = writebackOpOf(context.state, id);
    if (rename === undefined) continue;
    putOp(context, { ...rename, isOutdated: true });
    patchInternal(context, file.id, { oldObject: objectStayingAt(context, targetNameOf(rename)) });
  }
}

/**
 * Reverts a file to its content in the UFS. A queued upload of an earlier version may still change
 * that content, so the restore waits until the upload has ended or is dropped.
 */
export function restoreFromUfs(
  context: Context,
  id: Inode["id"],
  options: NonNullable<Inode["pendingRestore"]>,
): void {
  const file = patchInode(context, id, { pendingRestore: undefined });
  if (ufsPathOf(context.state, file) === undefined) return;
  const upload = file.persistOp && writebackOpOf(context.state, file.persistOp);
  if (upload !== undefined) {
    patchInode(context, id, { pendingRestore: options });
    context.notes.events.push({ kind: "restoreWaits", mount: file.mountId, op: upload.id });
    return;
  }
  const now = patchInode(context, id, { oldObject: objectToRestore(context, file) });
  // There is no UFS object to restore, so the file keeps its name and partial content.
  if (now.oldObject === undefined) return;
  const keepsBytes = (options.keepsBytes && now.size > 0) || now.lease !== undefined;
  if (keepsBytes) restoreBesidePartial(context, now);
  else restoreInPlace(context, now);
}

/** Discards the file's unpersisted content and points it back to its old object in the UFS. */
function restoreInPlace(context: Context, file: Inode): void {
  patchInode(context, file.id, {
    ...oldContent(context, file, file.version + 1),
    cleared: file.extentCount > 0 ? startClearing(context, file, 0) : file.cleared,
    compaction: withoutRunning(file.compaction),
    extentCount: 0,
    holes: undefined,
    persistOp: undefined,
    former: undefined,
    oldObject: undefined,
    ctime: context.wallTime,
  });
  writeMissingLinks(context, file.id);
}

/**
 * Renames the file to `NAME.partial-N` and restores the old UFS object as a new inode. The partial
 * content keeps the original inode, because block files are keyed by inode id.
 */
function restoreBesidePartial(context: Context, file: Inode): void {
  const { state } = context;
  const { id, kind, mode, uid, gid, mountId, writeType, nlink } = file;
  const [link, ...hardLinks] = linksOf(state, id) as [Link, ...Link[]];
  for (const each of hardLinks) removeLink(context, file, each, inodeOf(state, id)!.nlink - 1);
  const path = ufsPathOf(state, file)!;
  const to = partialName(context, link.parent, path);
  recordConflict(context, to, { kind: "interrupted", mountId, path });
  moveLink(context, inodeOf(state, id)!, { from: link, to, isShown: true });
  patchInode(context, id, {
    persistence: "none",
    persistedVersion: 0,
    persistOp: undefined,
    former: undefined,
    oldObject: undefined,
  });

  const restored = createInode(
    context,
    { kind, mode, uid, gid, mountId },
    { ...oldContent(context, file, 1), writeType, link, nlink },
  );
  addEdge(context, restored, link);
  for (const each of hardLinks) addLink(context, restored, each);
  writeMissingLinks(context, restored.id);
  // Copy the ACL too. With an ACL, the mode's group bits hold the ACL mask; without the ACL, those
  // bits would be read as permissions of the owning group and could grant too much.
  const acl = aclOf(state, file);
  if (acl === undefined) return;
  const rights = { mode, access: acl, defaults: undefined };
  patchInode(context, restored.id, putNewRights(context, restored.id, rights));
}

function oldContent(context: Context, file: Inode, version: number): Partial<Inode> {
  const { fingerprint, size, mtime } = file.oldObject!;
  return {
    form: "source",
    source: { writeId: context.position as number as WriteId, fingerprint, size },
    size,
    mtime,
    version,
    persistedVersion: version,
    properties: withoutHeaders(file),
    persistence: "persisted",
  };
}

function partialName({ state, index }: Context, parent: Link["parent"], path: string): Link {
  for (let serial: number = index; ; serial++) {
    const name = conflictName(path, serial, "partial");
    if (edgeOf(state, parent, name) === undefined) return { parent, name };
  }
}

/** Queues writes for hard links created during the overwrite, which have no UFS object yet. */
function writeMissingLinks(context: Context, id: Inode["id"]): void {
  for (const link of linksOf(context.state, id).slice(1)) {
    if (baseOf(context.state, link).object !== undefined) continue;
    queueHardLink(context, inodeOf(context.state, id)!, link);
  }
}
