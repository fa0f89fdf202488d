/** Remembers the UFS object of an emptied file, and shows it again if the overwrite fails. */
import type { WriteId } from "../../lib/ids.ts";
import { baseOf } from "./base-versions.ts";
import { startClearing } from "./clearing.ts";
import { withoutRunning } from "./compaction.ts";
import { conflictName, recordConflict } from "./conflicts.ts";
import { type Context, makeInode, patchInode, patchUnseen } from "./context.ts";
import { tombKey } from "./keys.ts";
import { addEdge, addLink, moveLink, removeLink } from "./links.ts";
import type { Inode, Link } from "./model.ts";
import { aclOf, edgeOf, inodeOf, linksOf, ufsPathOf } from "./queries.ts";
import { forgetFailed, writeFurtherName } from "./ufsops.ts";
import { putNewRights } from "./xattrs.ts";

/** Returns the object that the UFS is known to hold for a file. */
export function oldObjectOf({ source, mtime, oldObject }: Inode): Inode["oldObject"] {
  return source ? { fingerprint: source.fingerprint, size: source.size, mtime } : oldObject;
}

/** Records the fingerprint that a rename or a change of attributes gave to the old object. */
export function noteOldFingerprint(context: Context, file: Inode, fingerprint: string): void {
  if (file.oldObject === undefined) return;
  patchUnseen(context, file.id, { oldObject: { ...file.oldObject, fingerprint } });
}

/**
 * Returns the object to go back to. A file that was renamed over another and emptied before its
 * first upload has none of its own, but the replaced file's is still under its name.
 */
export function objectToRestore({ state }: Context, file: Inode): Inode["oldObject"] {
  const [link] = linksOf(state, file.id);
  if (link === undefined || ufsPathOf(state, file) === undefined) return undefined;
  const isLeaving = state.get(tombKey(link.parent, link.name)) !== undefined;
  return file.oldObject ?? (isLeaving ? undefined : baseOf(state, link).object);
}

/** Drops the file's content and makes the old object its next version. */
export function restoreInPlace(context: Context, file: Inode): void {
  forgetFailed(context, file);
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
 * Renames the file to `NAME.partial-N` and gives its names to a new inode for the old object. The
 * partial content keeps the inode, because block files are named by it.
 */
export function restoreBesidePartial(context: Context, file: Inode): void {
  const { state } = context;
  const { id, kind, mode, uid, gid, mountId, writeType, nlink } = file;
  const [link, ...hardLinks] = linksOf(state, id) as [Link, ...Link[]];
  forgetFailed(context, file);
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

  const restored = makeInode(
    context,
    { kind, mode, uid, gid, mountId },
    { ...oldContent(context, file, 1), writeType, link, nlink },
  );
  addEdge(context, restored, link);
  for (const each of hardLinks) addLink(context, restored, each);
  writeMissingLinks(context, restored.id);
  // Without the ACL, its mask in the mode would become the group's permissions.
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
    persistence: "persisted",
  };
}

function partialName({ state, index }: Context, parent: Link["parent"], path: string): Link {
  for (let serial: number = index; ; serial++) {
    const name = conflictName(path, serial, "partial");
    if (edgeOf(state, parent, name) === undefined) return { parent, name };
  }
}

/** A hard link that was made during the overwrite has no object yet. */
function writeMissingLinks(context: Context, id: Inode["id"]): void {
  for (const link of linksOf(context.state, id).slice(1)) {
    if (baseOf(context.state, link).object !== undefined) continue;
    writeFurtherName(context, inodeOf(context.state, id)!, link);
  }
}
