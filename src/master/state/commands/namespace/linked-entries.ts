/**
 * Makes one inode of the hard links that a listing of a local UFS shows. The leader's hints
 * (master/ufs-sync/link-sightings.ts) may be outdated, so the fingerprints decide.
 */
import type { MountId } from "../../../../lib/ids.ts";
import { pickRights } from "../../../../rpc/inode-rules/rights.ts";
import type { UfsEntry } from "../../../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../../../metastore/types.ts";
import { type Context, patchInode, transition } from "../../context/context.ts";
import { sourceOf } from "../../core/file-states.ts";
import { arrivalKey, lockKey } from "../../core/keys.ts";
import type { Inode, Link } from "../../core/model.ts";
import { edgeOf, inodeOf, isReachable, isRefreshable, primaryLinkOf } from "../../core/queries.ts";
import { isSameHostFile } from "../../mounts/fingerprints.ts";
import { ufsPathOfLink } from "../../mounts/ufs-paths.ts";
import { addLink, forgetFileLink, maxLinks } from "../../namespace/links.ts";
import { putBase } from "../../writeback/base-versions.ts";
import { countHardLink } from "../../writeback/hard-links.ts";
import { noteLinkCount } from "../../writeback/host-links.ts";
import { mirrorsHost } from "../../writeback/host-mirror.ts";

/** Returns the other inodes that Weir has for an entry's local file, and that can get a further name. */
export function filesLinkedWith(reader: PointReader, mountId: MountId, entry: UfsEntry): Inode[] {
  if (entry.otherNames === undefined || !mirrorsHost(reader, mountId)) return [];
  const fits = (file: Inode | undefined): file is Inode =>
    file?.mountId === mountId &&
    mayGetName(file) &&
    isSameHostFile(sourceOf(file)!.fingerprint, entry.fingerprint) &&
    isReachable(reader, primaryLinkOf(reader, file.id)!.parent);
  return entry.otherNames
    .map(({ parent, name }) => edgeOf(reader, parent, name))
    .map((edge) => edge && inodeOf(reader, edge.child))
    .filter(fits);
}

function mayGetName(file: Inode): boolean {
  return isRefreshable(file) && file.trash === undefined && file.nlink < maxLinks;
}

/** A name of a local file, and the file's status under that or another name. */
export interface Sighting {
  readonly link: Link;
  readonly entry: UfsEntry;
}

/** Gives a file a name that its object already has. */
export function addAlias(context: Context, file: Inode, { link, entry }: Sighting): void {
  addLink(context, file, link);
  countHardLink(context, file.mountId, 1);
  patchInode(context, file.id, { nlink: file.nlink + 1, hasOtherObjects: true });
  const { fingerprint, size } = sourceOf(file)!;
  putBase(context, link, {
    object: { fingerprint, size, mtime: file.mtime },
    rights: pickRights(entry),
    inode: file.id,
    copyOf: file.persistedVersion,
    hasLatestCtime: true,
  });
  noteLinkCount(context, file.id, entry);
}

/**
 * Joins two inodes of one local file. Another program runs `ln a b`, and a new leader, which has no hint
 * about `a`, loads `b` as a file of its own. The next sync of `a` finds its new ctime, and shows the link.
 */
export function mergeInodes(context: Context, listed: Inode, { link, entry }: Sighting): void {
  const { state } = context;
  const other = filesLinkedWith(state, listed.mountId, entry).find(({ id }) => id !== listed.id);
  if (other === undefined || !mayGetName(listed)) return;
  if (sourceOf(listed)!.fingerprint !== entry.fingerprint) return;
  // Of two inodes that can go, the older one is more likely to be open or cached.
  const [dropped] = [listed, other]
    .filter((each) => mayMerge(state, each))
    .sort((a, b) => b.id - a.id);
  if (dropped === undefined) return;
  const moved = dropped === listed ? link : primaryLinkOf(state, dropped.id)!;
  const path = ufsPathOfLink(state, moved)!;
  const { mtime, ctime } = inodeOf(state, moved.parent)!;
  forgetFileLink(context, patchInode(context, dropped.id, { isMerged: true }), moved);
  // Its readers go on reading the object.
  transition(context, dropped.id, { kind: "removalDropped", parent: moved.parent, path });
  addAlias(context, dropped === listed ? other : listed, { link: moved, entry });
  patchInode(context, moved.parent, { mtime, ctime });
}

/** Returns whether another inode can take a file's name, without loss of anything that only Weir has. */
function mayMerge(reader: PointReader, file: Inode): boolean {
  const { id, nlink, holds, link, lineage, policies, attributesOp } = file;
  if (nlink > 1 || holds > 0 || (lineage ?? policies ?? attributesOp) !== undefined) return false;
  const storedXattrs = (file.baseXattrs?.length ?? 0) + (file.acl === undefined ? 0 : 1);
  if ((file.xattrCount ?? 0) > storedXattrs) return false;
  return (
    (reader.get(lockKey(id)) ?? reader.get(arrivalKey(link!.parent, link!.name))) === undefined
  );
}
