/**
 * Decides which inodes an ordinary user may address by id. Ids are easy to guess, so without this
 * check a private directory would not protect its contents. Trusted FUSE mounts are exempt, because
 * the client's kernel has already checked the permissions along the path.
 */
import { type InodeId, rootInodeId, type SessionId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { Caller } from "../../../rpc/protocol/namespace.ts";
import { ownsJob } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf, linksOf, may, primaryLinkOf, sessionOf } from "../core/queries.ts";
import { readingsOf } from "../core/block-file-queries.ts";
import { producerOf } from "../core/lineage-queries.ts";
import { mayReachOrigin } from "../retention/origin.ts";
import { draftOf } from "../core/file-states.ts";

/** Returns whether the user may search the directory and all its ancestors up to the root. */
export function mayTraverse(reader: PointReader, user: Caller, directory: InodeId): boolean {
  for (let id: InodeId | undefined = directory; id !== undefined;) {
    const inode = inodeOf(reader, id);
    if (inode === undefined || !may(reader, user, inode, permission.execute)) return false;
    if (id === rootInodeId) return true;
    id = (inode.link ?? primaryLinkOf(reader, id))?.parent;
  }
  return false;
}

/**
 * Returns whether the user can reach the inode by a path, or is known to have it open. The masters
 * are not told of every open, so a deleted file also stays visible to its owner and to anyone who
 * can enter the directory that last contained it.
 */
export function isVisible(reader: PointReader, user: Caller, inode: Inode): boolean {
  const { id, lastParent, lease } = inode;
  if (id === rootInodeId) return true;
  const links = inode.link === undefined ? linksOf(reader, id) : [inode.link];
  if (links.some(({ parent }) => mayTraverse(reader, user, parent))) return true;
  if (inode.nlink === 0) {
    if (inode.uid === user.uid) return true;
    if (lastParent !== undefined && mayTraverse(reader, user, lastParent)) return true;
  }
  if (isDivergedOutputOf(reader, user, inode) || wasVisible(reader, user, inode)) return true;
  // A session belongs to this user if its `owner` string ends in `:<uid>`; see `sessionOwnerOf`.
  const isOwn = (use: { readonly session: SessionId } | undefined) =>
    use !== undefined && sessionOf(reader, use.session)?.owner?.endsWith(`:${user.uid}`) === true;
  if (isOwn(lease) || isOwn(draftOf(inode)) || isOwn(inode.unpublished)) return true;
  return inode.holds > 0 && readingsOf(reader, id).some(isOwn);
}

/** Returns whether the inode is retained, and its former path would let the user reach it. */
function wasVisible(reader: PointReader, user: Caller, inode: Inode): boolean {
  let at = inode;
  while (at.trash?.retained === undefined) {
    const parent = at.link && inodeOf(reader, at.link.parent);
    if (parent === undefined || !may(reader, user, parent, permission.execute)) return false;
    at = parent;
  }
  return mayReachOrigin(reader, user, at.trash?.retained.origin);
}

/**
 * Returns whether the file belongs to a diverged output of one of the user's jobs: an output of a
 * rerun that differs from the recorded one, and stays hidden until the user accepts it.
 */
function isDivergedOutputOf(reader: PointReader, user: Caller, file: Inode): boolean {
  const record = producerOf(reader, file);
  if (file.kind !== "file" || record?.diverged === undefined) return false;
  const root = file.lineage?.part?.root ?? file.id;
  const { owner, diverged } = record;
  return ownsJob(user, owner) && diverged.outputs.some(({ output }) => output.inode === root);
}

/** Returns whether the inode exists but is not visible to the user. */
export function isHidden(reader: PointReader, user: Caller, id: InodeId): boolean {
  const inode = inodeOf(reader, id);
  return inode !== undefined && !isVisible(reader, user, inode);
}

export function hiddenReason({ uid }: Caller): string {
  return `user ${uid} may not search a directory on its path`;
}
