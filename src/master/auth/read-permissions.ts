/**
 * Permission checks for RPCs that are not written to the Raft log, such as reads. They apply the
 * same rules as the state machine does for logged commands.
 */
import { WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { isOwner, permission } from "../../rpc/inode-rules/access.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { immutableHint, isMarkedImmutable } from "../state/context/immutable.ts";
import type { Inode } from "../state/core/model.ts";
import {
  inodeOf,
  linksOf,
  may,
  mayReach,
  mountOf,
  pathOf,
  primaryLinkOf,
} from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { describeCaller } from "../state/access/permissions.ts";

const names = [
  [permission.read, "read"],
  [permission.write, "write"],
  [permission.execute, "execute or search"],
] as const;

/** Throws `PermissionDenied` unless the caller has every `permission` bit in `wanted`. */
export function requireAccess(
  reader: PointReader,
  caller: Actor,
  inode: Inode,
  wanted: number,
  operation: string,
): void {
  if (may(reader, caller, inode, wanted)) return;
  const lacking = names.filter(([bit]) => (wanted & bit) !== 0 && !may(reader, caller, inode, bit));
  // List the missing permissions in the error. An ACL may grant each permission separately but not
  // all of them together; in that case, list all that were requested.
  const what = (lacking.length > 0 ? lacking : names.filter(([bit]) => (wanted & bit) !== 0))
    .map(([, name]) => name)
    .join(" and ");
  throw new WeirError(
    "PermissionDenied",
    `${operation}: ${describeCaller(caller)} may not ${what} it`,
  );
}

/** Like `requireAccess`, but also rejects writes to read-only mounts and immutable files. */
export function requireOpenable(
  reader: PointReader,
  caller: Actor,
  inode: Inode,
  wanted: number,
): void {
  const operation = `Cannot open inode ${inode.id}`;
  const writes = inode.kind === "file" && (wanted & permission.write) !== 0;
  if (writes && mountOf(reader, inode.mountId)?.readOnly === true) {
    throw new WeirError("ReadOnly", `${operation}: its mount is read-only`);
  }
  if (writes && isMarkedImmutable(reader, inode)) {
    throw new WeirError("NotPermitted", `${operation}: ${immutableHint}`);
  }
  requireAccess(reader, caller, inode, wanted, operation);
}

/**
 * Throws unless the caller may read the file. The check is skipped if the file's owner says that it
 * already has the file open (`opened`), since a later chmod must not affect open files.
 */
export function requireReadable(
  reader: PointReader,
  caller: Actor,
  inode: InodeId,
  opened: boolean,
): void {
  if (caller === "superuser") return;
  const node = inodeOf(reader, inode);
  if (node === undefined || (opened && isOwner(caller, node))) return;
  requireAccess(reader, caller, node, permission.read, `Cannot read inode ${inode}`);
}

/**
 * Throws unless the caller has search permission on every directory above the inode. With `any`,
 * the path of any hard link suffices. With `first`, only the primary link's path counts; use that
 * when the response reveals the directories on that path.
 */
export function requireReachable(
  reader: PointReader,
  caller: Actor,
  inode: InodeId,
  by: "first" | "any",
): void {
  if (mayReachInode(reader, caller, inode, by)) return;
  throw new WeirError(
    "PermissionDenied",
    `Cannot reach inode ${inode}: ${describeCaller(caller)} may not search a directory on its path`,
  );
}

/** Returns whether `requireReachable` passes. */
function mayReachInode(
  reader: PointReader,
  caller: Actor,
  inode: InodeId,
  by: "first" | "any",
): boolean {
  if (caller === "superuser" || inode === rootInodeId) return true;
  const links = linksOf(reader, inode).slice(0, by === "first" ? 1 : undefined);
  return links.length === 0 || links.some((link) => mayReach(reader, link, caller));
}

/** Names a file in an error. Its path is that of the first hard link, which may be private. */
export function describeFile(reader: PointReader, caller: Actor, inode: InodeId): string {
  const isShown = mayReachInode(reader, caller, inode, "first");
  return isShown ? quoted(pathOf(reader, inode) ?? "") : `inode ${inode}`;
}

/**
 * Returns whether a reader of a file may learn the path of its object. That is the first hard link's, or
 * one that the file had before a queued rename, as after the removal of that link.
 */
export function mayLearnObjectPath(reader: PointReader, caller: Actor, file: Inode, path: string) {
  if (file.nlink > 1 && !mayReachInode(reader, caller, file.id, "first")) return false;
  if (isOwner(caller, file) || !mountOf(reader, file.mountId)?.pendingOps) return true;
  return path === ufsPathOf(reader, file);
}

/** Returns whether the caller may see the names in a directory, without loading its rights. */
export function mayList(reader: PointReader, caller: Actor, directory: Inode): boolean {
  // Until its rights are loaded, a private directory of a bucket looks like any other.
  if (caller !== "superuser" && directory.attributesPending === true) return false;
  return may(reader, caller, directory, permission.read | permission.execute);
}

/**
 * Returns whether a directory's path tells the caller nothing new. Search permission is not enough for
 * that: the names in a `/home` of mode 0711 are private. Users do know the path of their own directory,
 * and of one that their group may write, so only the names below such a directory must be listable.
 */
export function mayLearnPath(reader: PointReader, caller: Actor, id: InodeId): boolean {
  if (caller === "superuser") return true;
  if (!mayReachInode(reader, caller, id, "first")) return false;
  for (let at = inodeOf(reader, id); at !== undefined;) {
    const isTeams =
      [caller.gid, ...caller.groups].includes(at.gid) && may(reader, caller, at, permission.write);
    if (at.id === rootInodeId || isOwner(caller, at) || isTeams) return true;
    const parent = primaryLinkOf(reader, at.id)?.parent;
    at = parent === undefined ? undefined : inodeOf(reader, parent);
    if (at !== undefined && !mayList(reader, caller, at)) return false;
  }
  return false;
}

/** Throws `NotPermitted` unless the caller is the superuser. */
export function requireSuperuser(caller: Actor, operation: string): void {
  if (caller === "superuser") return;
  throw new WeirError(
    "NotPermitted",
    `${operation}: ${describeCaller(caller)} is not the superuser`,
  );
}
