/**
 * The base version of a directory entry is the UFS object that Weir last saw or wrote at that path.
 * Write-back replaces, moves or deletes only that object, so it never destroys a change made
 * outside Weir. Directories have no base version.
 *
 * Invariants
 * 1. A base version reflects only the write-back operations that have completed, so it may lag
 *    behind the namespace. It changes only when a listed object is loaded or an operation on that
 *    entry runs.
 * 2. A base version is stored only while its entry exists, or the entry's removal from the UFS is
 *    still queued.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { isExpectedVersion, pickVersion } from "../../../rpc/inode-rules/object-versions.ts";
import { isExchangePath } from "../../../lib/reserved-names.ts";
import { isRecordedSecond } from "../../../lib/s3-limits.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import {
  type BaseVersion,
  baseVersion,
  type ObjectVersion,
} from "../../../rpc/protocol/conflicts.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { baseKey, conflictKey, tombstoneKey, writebackOpKey } from "../core/keys.ts";
import type { Link } from "../core/model.ts";
import { conflict, type WritebackOp, writebackOp } from "../core/records/writeback.ts";
import { edgeOf, inodeOf } from "../core/queries.ts";
import { fileRemovedBy, writebackOpOf } from "../core/op-queries.ts";
import type { Rights } from "../../../rpc/inode-rules/rights.ts";
import { sourceOf } from "../core/file-states.ts";
import {
  hasLaterCtime,
  isLocalFingerprint,
  isSameHostFile,
  mayBeSameObject,
} from "../mounts/fingerprints.ts";
import { mirrorsHost } from "./host-mirror.ts";
import { seal } from "./sealing.ts";

const absent: BaseVersion = { object: undefined, target: undefined, uploads: [] };
/** Placeholder parent id for the unique temporary names that RENAME_EXCHANGE uses in the UFS. */
const noDirectory = 0 as InodeId;
/**
 * Weir remembers uploads whose outcome is unknown, so that it can recognize their objects as its
 * own. It keeps this many of the oldest and of the newest attempts per path. The oldest matter
 * because one may have succeeded just before a long UFS outage.
 */
const rememberedUploads = 8;
/** Concurrent requests may observe different objects, and be applied in any order. */
const rememberedObjects = 8;

export function baseOf(reader: PointReader, { parent, name }: Link): BaseVersion {
  return reader.read(baseVersion, baseKey(parent, name)) ?? absent;
}

/** Returns whether Weir has neither seen nor tried to write anything under a name. */
export function isVacant({ object, target, uploads }: BaseVersion): boolean {
  return (object ?? target) === undefined && uploads.length === 0;
}

/** Returns the entry whose object an operation destroys, and the file that it names for it. */
export function victimOf(op: WritebackOp): { link: Link; named: InodeId | undefined } {
  if (op.isOutdated === true) return { link: sourceNameOf(op), named: undefined };
  return { link: targetNameOf(op), named: fileRemovedBy(op) };
}

/** Returns the directory entry that an operation acts on. For a rename, this is the source. */
export function sourceNameOf({ action, directories }: WritebackOp): Link {
  return linkAt(directories[0], action.kind === "rename" ? action.from : action.path);
}

/** Returns the directory entry that an operation writes. For a rename, this is the target. */
export function targetNameOf(op: WritebackOp): Link {
  return linkAt(op.directories.at(-1), targetPathOf(op));
}

export function targetPathOf({ action }: WritebackOp): string {
  return action.kind === "rename" ? action.to : action.path;
}

function linkAt(directory: InodeId | undefined, path: string): Link {
  const name = path.slice(path.lastIndexOf("/") + 1);
  return { parent: isExchangePath(name) ? noDirectory : (directory ?? noDirectory), name };
}

export function putBase(
  { state }: Context,
  { parent, name }: Link,
  base: Partial<BaseVersion>,
): void {
  state.write(baseVersion, baseKey(parent, name), { ...absent, ...base });
}

export function dropBase({ state }: Context, { parent, name }: Link): void {
  const key = baseKey(parent, name);
  if (state.get(key) !== undefined) state.delete(key);
}

/**
 * Records an object from a UFS listing as the version that write-back expects to find at this name
 * (the base version).
 */
export function adoptBase(
  context: Context,
  link: Link,
  entry: UfsEntry,
  of: { readonly inode: InodeId; readonly rights: Rights | undefined },
): void {
  const { kind, target } = entry;
  if (kind === "directory") return;
  const hasUnknownLinks = entry.hostFile !== undefined || undefined;
  const file = { object: pickVersion(entry), ...of, hasUnknownLinks };
  putBase(context, link, kind === "symlink" ? { target } : file);
}

/**
 * Returns whether the entry has the fingerprint of the base version, but was written or copied
 * since. A sync must record its time, or a later delete would spare it.
 */
export function hasNewStoreTime(reader: PointReader, link: Link, entry: UfsEntry): boolean {
  if (entry.writtenSec === undefined) return false;
  const base = baseOf(reader, link);
  return base.object?.fingerprint === entry.fingerprint && !isExpectedVersion(base, entry);
}

/**
 * Like `hasNewStoreTime`, but also for a copy that has kept Weir's metadata, as after another
 * program's chmod. Only the store's time shows such a change in a listing.
 */
export function hasUnrecordedTime(reader: PointReader, link: Link, entry: UfsEntry): boolean {
  const { object } = baseOf(reader, link);
  if (entry.writtenSec === undefined || object?.fingerprint !== entry.fingerprint) return false;
  return !isRecordedSecond(object.writtenSec, entry.writtenSec);
}

/** Lets the queued change of a name replace or delete one more version. */
export function addObserved(context: Context, link: Link, object: ObjectVersion): void {
  const base = baseOf(context.state, link);
  const observed = [...(base.observed ?? []), pickVersion(object)].slice(-rememberedObjects);
  putBase(context, link, { ...base, observed });
}

/** Updates the record of a name's UFS object, if there is one. */
export function patchBase(
  context: Context,
  link: Link,
  patch: Pick<BaseVersion, "inode" | "rights"> | Pick<BaseVersion, "object">,
): void {
  const base = baseOf(context.state, link);
  if (base.object !== undefined) putBase(context, link, { ...base, ...patch });
}

/**
 * Once a name is no longer in use, forgets its last known UFS object and any write-back conflict.
 */
export function releaseName(context: Context, link: Link): void {
  const { parent, name } = link;
  if (parent === noDirectory || edgeOf(context.state, parent, name) !== undefined) return;
  if (context.state.get(tombstoneKey(parent, name)) !== undefined) return;
  dropBase(context, link);
  const key = conflictKey(parent, name);
  // Keep a `notLinked` conflict record although the name is gone, because it tells the user why
  // their hard link disappeared.
  const kind = context.state.read(conflict, key)?.kind;
  if (kind !== undefined && kind !== "notLinked") context.state.delete(key);
}

/**
 * Records an upload's size and mtime before it starts. If its result is lost, any leader can still
 * tell that the object was written by Weir and not by another program.
 */
export function ufsAttempt(
  context: Context,
  { op: id, size, mtime, version, uid, revision }: CommandOf<"ufsAttempt">,
): void {
  const op = writebackOpOf(context.state, id);
  if (op === undefined) refuse("NotFound", `no operation ${id} is queued`);
  // The leader builds a task, and a chmod is merged into the operation before this command applies. The
  // revisions then differ, and the leader discards the task. The operation is sealed nonetheless:
  // otherwise a steady stream of chmods could outdate every attempt.
  seal(context, op);
  // If the result of a rename is lost, only a retry with the same target can find it out. The marker's
  // data is stored by now, so it becomes an ordinary operation, which is never deferred.
  if (op.markerDepth !== undefined && op.action.kind !== "persist") {
    const started = { ...writebackOpOf(context.state, id)!, markerDepth: undefined };
    context.state.write(writebackOp, writebackOpKey(op.mountId, id), started);
  }
  if (op.revision !== revision) return;
  if (op.action.kind === "setAttributes" && context.clusterVersion >= 18) {
    const base = baseOf(context.state, sourceNameOf(op));
    if (isLocalFingerprint(base.object?.fingerprint ?? ""))
      putBase(context, sourceNameOf(op), { ...base, updateOp: id });
  }
  if (op.action.kind !== "persist") return;
  if (size === undefined || mtime === undefined) return;
  const link = targetNameOf(op);
  const base = baseOf(context.state, link);
  const uploads = [...base.uploads, { size, mtime, op: id, version, uid }];
  if (uploads.length > 2 * rememberedUploads) uploads.splice(rememberedUploads, 1);
  const mayLink = !op.action.primary && mirrorsHost(context.state, op.mountId);
  const linked = mayLink
    ? sourceOf(inodeOf(context.state, op.action.inode))?.fingerprint
    : undefined;
  putBase(context, link, { ...base, uploads, linked: linked ?? base.linked });
}

/**
 * After a write-back operation is finished or skipped, updates the record of which UFS objects Weir
 * expects at the affected paths.
 */
export function advanceBase(
  context: Context,
  op: WritebackOp,
  done: Pick<CommandOf<"ufsDone">, "fingerprint" | "stored" | "skipped" | "rights" | "written">,
): void {
  const { action } = op;
  const { fingerprint, stored, skipped = false } = done;
  const link = sourceNameOf(op);
  const base = baseOf(context.state, link);
  if (action.kind === "delete" || action.kind === "rename") dropBase(context, link);
  if (skipped || action.kind === "delete" || action.kind === "restore" || op.isOutdated === true)
    return;
  // This upload writes the object, an outside program overwrites it, and a client that has seen that
  // replaces the file, all before the upload's result is applied. The client's change is entitled to
  // replace the outside object, so the observation must outlive this result.
  const isReplaced = action.kind !== "rename" && !inodeOf(context.state, action.inode)?.nlink;
  const observed = isReplaced ? base.observed : undefined;
  const target = targetNameOf(op);
  const put = (now: Partial<BaseVersion>) => putBase(context, target, { ...now, observed });
  let { copyOf } = base;
  if (action.kind === "persist")
    copyOf = action.primary ? undefined : (done.written ?? action).version;
  const inode = action.kind === "rename" || op.hides === true ? base.inode : action.inode;
  const { rights = base.rights } = done;
  // An observed object never had an inode, so Weir does not know its rights.
  const isForeign =
    action.kind === "rename" &&
    stored?.fingerprint !== base.object?.fingerprint &&
    base.observed?.some((each) => each.fingerprint === stored?.fingerprint);
  const isSameFile =
    stored && base.object && isSameHostFile(base.object.fingerprint, stored.fingerprint);
  const hasUnknownLinks = isSameFile ? base.hasUnknownLinks : undefined;
  const hasLatestCtime =
    (stored && copyOf !== undefined && tracksCopy(context, op, base, stored)) || undefined;
  // An update reports the ctime of the cached blocks if the file has another, which the base may know.
  const isBehind =
    stored &&
    action.kind === "setAttributes" &&
    hasLaterCtime(base.object?.fingerprint ?? "", stored.fingerprint) &&
    mayBeSameObject(base.object!.fingerprint, stored.fingerprint, { hasNewTime: false });
  const object = isBehind === true ? base.object : stored;
  if (isForeign === true) put({ object: stored });
  else if (stored !== undefined)
    put({ object, copyOf, inode, rights, hasUnknownLinks, hasLatestCtime });
  else if (action.kind === "symlink") put({ target: action.target });
  else if (action.kind === "rename" && base !== absent) put(base);
  else if (action.kind === "migrate" && fingerprint !== undefined && base.object !== undefined) {
    put({ object: { ...base.object, fingerprint }, inode, rights });
  } else if (action.kind === "setAttributes" && isReplaced && base.object) {
    // The file was removed, so its update was dropped. An earlier attempt may have changed the object
    // and lost its response. The delete that follows must recognize it with either mtime.
    const { mtime } = action;
    const { size } = base.object;
    if (base.updateOp === op.id) {
      const retimed = mtime ? [{ size, mtime, uid: action.rights.uid ?? base.rights?.uid }] : [];
      putBase(context, target, { ...base, uploads: [...base.uploads, ...retimed] });
    } else if (mtime) addObserved(context, target, { ...base.object, mtime });
  }
}

/** Returns whether an operation on a further hard link has reported the latest ctime of a local copy. */
function tracksCopy(
  context: Context,
  { id, action }: WritebackOp,
  base: BaseVersion,
  { fingerprint }: ObjectVersion,
): boolean {
  if (context.clusterVersion < 18 || !isLocalFingerprint(fingerprint)) return false;
  if (action.kind === "persist") return !isSameHostFile(base.linked ?? "", fingerprint);
  return base.hasLatestCtime === true && (action.kind === "rename" || base.updateOp === id);
}
