/** Decides whether an old file or symbolic link is restored, and queues its copy. */
import { commitMarkerDepthOf } from "../../../../lib/commit-markers.ts";
import { escapePrefix, isEscaped } from "../../../../lib/escaped-names.ts";
import type { TreeOpId } from "../../../../lib/ids.ts";
import { unpinFingerprint } from "../../../../lib/pinned-fingerprints.ts";
import { isDeniedBySticky, isOwner } from "../../../../rpc/inode-rules/access.ts";
import {
  areSameRights,
  limitedTo,
  pickRights,
  type Rights,
  withoutAcls,
} from "../../../../rpc/inode-rules/rights.ts";
import type { UfsEntry } from "../../../../rpc/protocol/commands/leader-ufs.ts";
import { isSameTime } from "../../../../rpc/protocol/namespace.ts";
import type { PastFile } from "../../../../rpc/protocol/types/restores.ts";
import { requireWriteOrOwn } from "../../access/permissions.ts";
import { type Context, refuse, requireWritable } from "../../context/context.ts";
import { isPersisted } from "../../core/file-states.ts";
import type { Inode, Link } from "../../core/model.ts";
import { nearestValue } from "../../core/path-policies.ts";
import { edgeOf, inodeOf, rightsOf } from "../../core/queries.ts";
import { maxTargetBytes, requireValidName } from "../../namespace/links.ts";
import { prefixOfKey } from "../../tree-ops/restore-progress.ts";
import { baseOf } from "../../writeback/base-versions.ts";
import { isReserved } from "../../writeback/reserved-entries.ts";
import { requireStorableName } from "../../writeback/ufs-limits.ts";
import { hasPendingWriteback, requireRoomForWrite } from "../writeback/conditional-writes.ts";
import { growthOf, queueRestoredObject } from "../writeback/restored-objects.ts";
import { needsAdmin, type Place, Skip } from "./place.ts";

export function restoreFile(place: Place, treeOp: TreeOpId, { key, entry }: PastFile): void {
  const { context, progress } = place;
  const { state, caller } = context;
  if (!isInPass(place, key)) return;
  const isOwn = isOwner(caller, entry) && entry.hasGuessedRights !== true;
  const isShown = isOwn || place.isListable;
  if (isShown) progress.tree.scanned++;
  place.attempt({ key, file: { name: entry.name, isShown } }, () => {
    if (entry.hasGuessedRights === true) {
      const hint = "it has expired, or the mount lacks the permission s3:GetObjectVersion for it";
      refuse("UfsRejected", `its old version cannot be read: ${hint}`);
    }
    const name = place.enterTargetOfFile(entry.name);
    const present = place.exists ? { parent: place.directory.id, name } : undefined;
    const edge = present && edgeOf(state, present.parent, name);
    const old = edge && inodeOf(state, edge.child);
    const restored = withRights(place, entry, old);
    if (
      old !== undefined &&
      [entry, restored].some((each) => equals(context, old, present!, each))
    ) {
      if (isShown) progress.report.unchanged++;
      return;
    }
    if (!isOwn) throw new Skip(`it belonged to another user; ${needsAdmin}`);
    requireShowable(name, entry);
    const { level } = progress.cursor;
    if (level !== undefined && progress.hasGapBelow(prefixOfKey(key, level)))
      throw new Skip("it is a commit marker, and other files of its tree were not restored");
    if (present !== undefined) requireReplaceable(place, present, old);
    const growth = { bytes: growthOf(entry, old), files: old === undefined ? 1 : 0 };
    if (growth.bytes + growth.files > 0) requireRoomForWrite(context, place.directory.id, growth);
    place.create();
    const link = { parent: place.directory.id, name };
    const { kind, target } = entry;
    if (place.exists && !isEscaped(name))
      requireStorableName(state, { mountId: place.directory.mountId, kind, target }, link);
    const source = place.sourceOf(entry.name);
    progress.match(source, kind === "file" ? entry.size : 0);
    if (progress.job.isDryRun) return;
    queueRestoredObject(context, link, { treeOp, source, old, file: { key, entry: restored } });
    progress.tree.pendingFiles++;
  });
}

/** Other programs write any key and metadata. Once the copy is made, it cannot be refused any more. */
function requireShowable(name: string, { kind, target }: UfsEntry): void {
  requireValidName(name);
  if (name === `${escapePrefix}%`) throw new Skip("its key ends in a slash, like a directory's");
  if (kind === "directory") throw new Skip("it is an object that stands for a directory");
  if (kind === "symlink" && (target === undefined || target.length > maxTargetBytes))
    throw new Skip("it is a symbolic link whose target is missing or too long");
}

/** Returns whether the current pass is the file's. The first one leaves commit markers to later ones. */
function isInPass({ context, progress, directory, level, top }: Place, key: string): boolean {
  const patterns = nearestValue(context.state, directory.id, "commitMarkers");
  const depth = level > top ? commitMarkerDepthOf(key, patterns) : undefined;
  const pass = depth === undefined ? undefined : level - depth;
  if (pass !== undefined && progress.cursor.level === undefined)
    progress.deferMarker(pass, patterns);
  return pass === progress.cursor.level;
}

/** Returns the entry with the rights that it gets. A bucket stores no set-id bits for a file. */
function withRights(place: Place, entry: UfsEntry, old: Inode | undefined): UfsEntry {
  const stored = { ...pickRights(entry), mode: entry.mode & 0o1777 };
  let rights: Rights = place.rightsFor(stored, old?.gid);
  if (entry.kind === "symlink") rights = { ...rights, mode: stored.mode };
  // The mount's defaults say nothing about who could read that version.
  else if (entry.hasDefaultRights === true && old?.kind === "file")
    rights = limitedTo(rights, rightsOf(place.context.state, old));
  const { mode, uid, gid } = rights;
  const hasDefaultRights = entry.hasDefaultRights === true && areSameRights(rights, stored);
  return { ...entry, mode, uid, gid, hasDefaultRights };
}

/** Returns whether the file at `link` has the entry's content, time and rights, also in the bucket. */
function equals(context: Context, file: Inode, link: Link, entry: UfsEntry): boolean {
  const { state } = context;
  if (file.kind !== entry.kind || !isAtRest(context, link, file)) return false;
  const hasContent =
    file.kind === "symlink"
      ? file.target === entry.target
      : baseOf(state, link).object?.fingerprint === unpinFingerprint(entry.fingerprint).fingerprint;
  const rights = withoutAcls(rightsOf(state, file));
  const mode = file.kind === "symlink" ? entry.mode : rights.mode & 0o1777;
  return (
    hasContent &&
    isSameTime(file.mtime, entry.mtime) &&
    areSameRights({ ...rights, mode }, pickRights(entry))
  );
}

/** Returns whether the bucket has what the namespace shows under a name, and is not about to change. */
function isAtRest({ state }: Context, link: Link, file: Inode | undefined): boolean {
  if (hasPendingWriteback(state, link) || isReserved(state, link)) return false;
  if (file === undefined) return true;
  const isClean = file.kind !== "file" || file.content.kind === "object" || file.size === 0;
  const change = file.attributesOp ?? file.unfinished ?? file.lease;
  return isPersisted(file) && isClean && change === undefined;
}

function requireReplaceable(place: Place, link: Link, old: Inode | undefined): void {
  const { context, directory } = place;
  if (old?.kind === "directory") throw place.otherKind({ old: "file", now: "directory" });
  place.requireWritable();
  if (old !== undefined) {
    if (old.attributesPending === true) throw new Skip("its present rights cannot be read");
    requireWritable(context, old);
    if (isDeniedBySticky(context.caller, directory, old))
      throw new Skip(`another user's file is in its place; ${needsAdmin}`);
    requireWriteOrOwn(context, old);
    if ((old.lease ?? old.unfinished) !== undefined || old.holds > 0)
      throw new Skip("it is open; close it, and restore again");
  }
  if (!isAtRest(context, link, old))
    throw new Skip(
      "its latest change is not in the bucket; run weir fs persist, and restore again",
    );
}
