/**
 * Lazy loading of attributes. An S3 listing does not include POSIX mode, owner or mtime, so listed
 * inodes are flagged `attributesPending` until first use (master/ufs-sync/attributes.ts).
 *
 * Invariants
 * 1. A flagged inode is accessible only to root, so a permission check that forgets to load the
 *    attributes fails safely.
 * 2. Attributes are loaded only once, so a late response never undoes a chmod.
 * 3. A file never gets the rights of an object that a sync has replaced meanwhile.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import { isSameTime, type Timestamp } from "../../../rpc/protocol/namespace.ts";
import { laterOf } from "../../../rpc/inode-rules/relatime.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchInode } from "../context/context.ts";
import type { Inode, InodePatch } from "../core/model.ts";
import { sourceOf } from "../core/file-states.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import { currentDefaults, noteDefaultRights } from "../mounts/default-rights.ts";
import { layerOf } from "../mounts/fingerprints.ts";
import { inheritRights } from "../access/prefix-rights.ts";
import { noteMarker } from "./markers.ts";
import { adoptRights, setBaseRights } from "./ufs-rights.ts";
import { pickRights } from "../../../rpc/inode-rules/rights.ts";

/** Returns placeholder inode fields for a UFS entry whose attributes are not loaded yet. */
export function placeholdersFor({ attributesPending, mode }: UfsEntry): InodePatch {
  return attributesPending === true ? { attributesPending, mode: mode & 0o700 } : {};
}

export function hasPendingAttributes(reader: PointReader, inode: InodeId): boolean {
  return inodeOf(reader, inode)?.attributesPending === true;
}

export function loadAttributes(context: Context, { inodes }: CommandOf<"loadAttributes">): void {
  for (const { inode: id, mtime, hasMarker, version, hasDefaultRights, ...found } of inodes) {
    const inode = inodeOf(context.state, id);
    if (inode?.attributesPending !== true) continue;
    if (inode.kind === "file" && inode.version !== (version ?? inode.version)) continue;
    const { kind, mountId } = inode;
    const layer = found.layer ?? layerOf(sourceOf(inode)?.fingerprint ?? "");
    let rights = pickRights(found.rights);
    if (hasDefaultRights)
      rights = currentDefaults(mountOf(context.state, mountId), { kind, layer }, rights);
    if (rights.hasGuessedRights === true && inode.link !== undefined)
      context.notes.events.push({ kind: "ufsLoaded", directory: inode.link.parent });
    adoptRights(context, id, rights);
    if (hasDefaultRights) noteDefaultRights(context, inode, layer);
    setBaseRights(context, inode, { link: inode.link, rights, index: 0 });
    const isRetimed = inode.kind === "file" && inode.mtime.sec !== mtime.sec;
    patchInode(context, id, {
      listedTime: isRetimed ? { listed: inode.mtime, mtime, version: inode.version } : undefined,
      mtime,
      ...(inode.kind === "directory" && otherTimesOf(inode, mtime)),
      attributesPending: undefined,
    });
    settlePrefix(context, id, hasMarker);
  }
}

/** Replaces a directory's placeholder times. If it has been changed since, its ctime is real. */
function otherTimesOf({ atime, ctime }: Inode, mtime: Timestamp): InodePatch {
  return { atime: mtime, ctime: isSameTime(atime, ctime) ? mtime : laterOf(ctime, mtime) };
}

/**
 * Completes a directory whose attributes have just come from an object store. Without a marker,
 * those are only the mount's defaults, and below the top level the parent's rights replace them.
 */
export function settlePrefix(context: Context, id: InodeId, hasMarker: boolean | undefined): void {
  if (hasMarker === undefined) return;
  const directory = inodeOf(context.state, id)!;
  noteMarker(context, directory, { hasMarker, seenAtIndex: context.index });
  const parent = directory.link && inodeOf(context.state, directory.link.parent);
  if (hasMarker || parent === undefined || parent.mountPoint) return;
  const rights =
    parent.attributesPending === true
      ? { attributesPending: true, mode: directory.mode & 0o700 }
      : inheritRights(context, parent, directory);
  patchInode(context, id, rights);
}
