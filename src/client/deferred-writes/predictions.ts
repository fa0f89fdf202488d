/**
 * Pure functions that predict how the masters will apply common namespace changes (see
 * master/state/commands/namespace/entries.ts), so that the client need not wait for them. A result of false
 * or undefined is not a denial: it means that the client must ask the masters.
 */
import { escapePrefix } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import { markNameBytes, markPrefix, temporaryPrefix } from "../../lib/reserved-names.ts";
import { partOf } from "../../lib/s3-limits.ts";
import { chmodMode, isMember, isOwner } from "../../rpc/inode-rules/access.ts";
import { setGroupId, setUserId } from "../../rpc/inode-rules/access.ts";
import {
  accessAclName,
  decodeAcl,
  isEquivalentToMode,
  modeOfAcl,
} from "../../rpc/inode-rules/acl.ts";
import { isLater, minus } from "../../rpc/inode-rules/relatime.ts";
import { type Actor, type FileStatus, maxNameBytes } from "../../rpc/protocol/namespace.ts";
import type { Timestamp } from "../../rpc/protocol/namespace.ts";
import type { AttributeChanges, Ownership } from "../file-system.ts";
import type { InodeUpdate } from "../inode-updates.ts";

const setIdBits = setUserId | setGroupId;
const reservedPrefixes = [temporaryPrefix, markPrefix, escapePrefix];
/** Less than a second, the step in which many programs compare timestamps. */
const ctimeStepMs = 500;
const greatestId = 2 ** 32 - 2;
/**
 * The limit on directory depth is measured in path bytes. Each name counts as at least this many.
 */
const minNameBytes = 8;

/** Returns an upper bound on the bytes that a name adds to a path, in Weir or in any UFS. */
export function pathBytesOf(name: string): number {
  return 1 + Math.max(minNameBytes, Buffer.byteLength(partOf(name)));
}

/**
 * Returns whether the name is valid in every kind of UFS and fits in `roomBytes`, the path length
 * still available below its directory.
 */
export function isPlainName(name: string, roomBytes: number): boolean {
  if (name.length > maxNameBytes || /^\.{0,2}$|\//.test(name) || name.includes("\0")) return false;
  if (reservedPrefixes.some((prefix) => name.startsWith(prefix))) return false;
  return pathBytesOf(name) + markNameBytes <= roomBytes;
}

export interface NewAttributes extends Ownership {
  readonly kind: "file" | "directory";
}

export function mayCreate(caller: Actor, { mode, uid, gid }: Ownership): boolean {
  if ((mode & setIdBits) !== 0 || Math.max(uid, gid) > greatestId) return false;
  return caller === "superuser" || (uid === caller.uid && isMember(caller, gid));
}

export function statusOfNew(
  parent: FileStatus,
  inode: InodeId,
  { kind, mode, uid, gid, umask = 0 }: NewAttributes,
  now: Timestamp,
): FileStatus {
  const isDirectory = kind === "directory";
  const inherited = parent.mode & setGroupId;
  return {
    inode,
    kind,
    mode: (mode & 0o7777 & ~(umask & 0o777)) | (isDirectory ? inherited : 0),
    uid,
    gid: inherited === 0 ? gid : parent.gid,
    size: 0,
    nlink: isDirectory ? 2 : 1,
    atime: now,
    mtime: now,
    ctime: now,
    version: 1,
    mountId: parent.mountId,
    persistence: "none",
    loaded: isDirectory,
    target: undefined,
    lineageId: undefined,
    writeType: undefined,
    mountPoint: false,
    parent: isDirectory ? parent.inode : undefined,
  };
}

/** Returns a directory's status after `count` entries were added, or removed if it is negative. */
export function withEntries(
  directory: FileStatus,
  count: number,
  kind: FileStatus["kind"],
  now: Timestamp,
): FileStatus {
  const nlink = directory.nlink + (kind === "directory" ? count : 0);
  return { ...directory, size: directory.size + count, nlink, mtime: now, ctime: now };
}

/** Returns the status after a chmod, chown or utimens by the owner or the superuser. */
export function withAttributes(
  caller: Actor,
  status: FileStatus,
  changes: AttributeChanges,
  now: Timestamp,
): FileStatus | undefined {
  const { mode = status.mode, uid = status.uid, gid = status.gid, touch } = changes;
  const times = touch === true ? { atime: now, mtime: now } : changes;
  const { atime = status.atime, mtime = status.mtime } = times;
  const isPlainFile = status.kind === "file" && ((mode | status.mode) & setIdBits) === 0;
  if (!isPlainFile && (status.kind !== "directory" || status.mountPoint)) return undefined;
  if (status.hasAcl === true || !isOwner(caller, status)) return undefined;
  if (Object.values(changes).every((each) => each === undefined)) return undefined;
  if (Math.max(uid, gid) > greatestId || Math.max(atime.nsec, mtime.nsec) >= 1e9) return undefined;
  const mayChown =
    caller === "superuser" || (uid === status.uid && (gid === status.gid || isMember(caller, gid)));
  if (!mayChown) return undefined;
  const newMode = changes.mode === undefined ? mode : chmodMode(caller, mode & 0o7777, gid);
  return { ...status, mode: newMode, uid, gid, atime, mtime, ctime: now };
}

/** Returns whether `changes` only repeat the owner, within `ctimeStepMs` of the last change. */
export function restatesOwner(
  status: FileStatus,
  changes: AttributeChanges,
  now: Timestamp,
): boolean {
  const { uid = status.uid, gid = status.gid, mode, atime, mtime, touch } = changes;
  if ((mode ?? atime ?? mtime ?? touch) !== undefined) return false;
  return uid === status.uid && gid === status.gid && isLater(status.ctime, minus(now, ctimeStepMs));
}

/** Returns the chmod that equals an update, if that sets an ACL which only restates a mode. */
export function asChmod(status: FileStatus, change: InodeUpdate): AttributeChanges | undefined {
  if (change.kind !== "setXattr" || change.name !== accessAclName) return undefined;
  // Unlike a chmod, the update would remove an existing ACL, and cannot replace a missing one.
  if (status.hasAcl === true || change.how === "replace") return undefined;
  const decoded = decodeAcl(change.value);
  if ("fault" in decoded || !isEquivalentToMode(decoded.acl)) return undefined;
  return { mode: modeOfAcl(decoded.acl, status.mode) };
}
