/**
 * Maintains directory entries (edges), each inode's links back to its parents, and the counts and
 * timestamps of the directories involved.
 *
 * Invariants
 * 1. `edge/<p>/<n>` points to i if and only if i has the link (p, n). A directory has one link; the
 *    root has none.
 * 2. A single link is stored in the inode, several in `parent/<inode>`, never both.
 * 3. A directory's `childCount` counts its edges; its `nlink` is 2 plus its subdirectories.
 */
import { directoryTimes } from "./times.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { temporaryPrefix } from "../../../lib/reserved-names.ts";
import { maxNameBytes } from "../../../rpc/protocol/namespace.ts";
import { retireInode } from "../extents/block-files.ts";
import {
  type Context,
  deleteInode,
  patchInode,
  patchInternal,
  patchKnown,
  refuse,
  transition,
} from "../context/context.ts";
import { raiseAncestorHeights } from "./heights.ts";
import { edgeKey, parentKey } from "../core/keys.ts";
import { type Edge, edge, type Inode, type Link, type Links, links } from "../core/model.ts";
import {
  edgeOf,
  inodeOf,
  isPrimaryLink,
  linksOf,
  mountOf,
  primaryLinkOf,
} from "../core/queries.ts";
import { trackChange } from "../core/output-rows.ts";
import { forgetFailed, queueDelete, queueHardLink, requeueUploads } from "../writeback/queue.ts";
import { queueRename } from "../writeback/moves.ts";
import { ufsMayHave } from "../writeback/queue-rows.ts";
import { leavePlace } from "../writeback/places.ts";
import { dropFailed } from "../writeback/private-objects.ts";
import { releaseName } from "../writeback/base-versions.ts";
import { countHardLink, failedLinkWrite } from "../writeback/hard-links.ts";
import { withdrawCreation, withdrawUploads } from "../writeback/merging.ts";
import { moveLeaseNode } from "../directory-leases/tree.ts";
import { lastQuotasOf } from "../policies/quotas.ts";
import { endRetention } from "../retention/charges.ts";
import { retainBySpareLink } from "./retention-marks.ts";
import { formerOf } from "../core/file-states.ts";

/** Maximum number of hard links per inode. */
export const maxLinks = 1000;
/** Maximum length of a symbolic link's target, as on Linux. */
export const maxTargetBytes = 4095;

export function isValidName(name: string): boolean {
  return (
    name !== "" &&
    name !== "." &&
    name !== ".." &&
    name.length <= maxNameBytes &&
    !name.includes("/") &&
    !name.includes("\0")
  );
}

/** Fails with `NameTooLong` or `InvalidArgument` for an invalid file name. */
export function requireValidName(name: string): void {
  if (isValidName(name)) return;
  if (name.length > maxNameBytes) {
    refuse("NameTooLong", `the name has ${name.length} bytes, expected at most ${maxNameBytes}`);
  }
  refuse(
    "InvalidArgument",
    `"${name}" is not a valid name, expected 1 to ${maxNameBytes} bytes without "/"`,
  );
}

/** Rejects names reserved for Weir's temporary UFS objects. */
export function requireUnreserved(name: string): void {
  if (!name.startsWith(temporaryPrefix)) return;
  refuse("InvalidArgument", `names that begin with "${temporaryPrefix}" are reserved`);
}

/**
 * Returns the directory entry `name`. If there is none, fails with `NotFound` or `NameTooLong`, as a
 * lookup does, or with `Stale` if the name may still exist in the UFS.
 */
export function requireEdge(context: Context, parent: Inode, name: string): Edge {
  const found = edgeOf(context.state, parent.id, name);
  if (found !== undefined) return found;
  if (name.length > maxNameBytes) requireValidName(name);
  requireKnown(context, parent, name);
  return refuse("NotFound", `"${name}" does not exist`);
}

/** Fails with `Stale` unless the directory has been fully loaded from the UFS. */
export function requireLoaded(directory: Inode): void {
  if (!directory.loaded) {
    refuse("Stale", `the names in directory ${directory.id} are not loaded yet`);
  }
}

/** Fails with `Stale` if a name missing from the namespace may still exist in the UFS. */
export function requireKnown({ absent }: Context, directory: Inode, name: string): void {
  if (directory.loaded) return;
  if (absent?.some((each) => each.directory === directory.id && each.name === name)) return;
  requireLoaded(directory);
}

/** Requires a valid, unreserved name that exists in neither the namespace nor the UFS. */
export function requireFree(context: Context, parent: Inode, name: string): void {
  requireValidName(name);
  requireUnreserved(name);
  if (edgeOf(context.state, parent.id, name) !== undefined) {
    refuse("AlreadyExists", `"${name}" exists already`);
  }
  requireKnown(context, parent, name);
}

/** Stores an inode's links. If `nlink` is given, also updates the link count and ctime. */
function setLinks(context: Context, id: InodeId, given: Links, nlink?: number): void {
  const all = orderSpareLink(context, id, given);
  const now = inodeOf(context.state, id)!;
  const from = primaryLinkOf(context.state, id)?.parent;
  const [first, second] = all;
  if (now.kind === "directory") {
    context.depths.moved(id, now.nlink > 2);
    if (from !== first?.parent) {
      context.usage.moves();
      moveLeaseNode(context.state, id, first?.parent);
    }
  }
  const link = second === undefined ? first : undefined;
  if (second !== undefined) context.state.write(links, parentKey(id), all);
  else if (now.link === undefined) context.state.delete(parentKey(id));
  if (nlink !== undefined) {
    const ctime = context.seenAt ?? context.wallTime;
    const isMoved = from !== undefined && first !== undefined && from !== first.parent;
    const movesAll = now.kind === "directory" && isMoved;
    const movedAt = movesAll ? ctime : now.movedAt;
    patchKnown(context, now, { nlink, ctime, link, movedAt, movedIndex: context.index });
  } else if (now.link !== link) patchInternal(context, id, { link });
  if (now.kind === "directory" && first !== undefined) {
    patchInternal(context, id, { movedIndex: context.index });
    if (mountOf(context.state, now.mountId)?.layers !== undefined) {
      patchInternal(context, id, { gatheredAtMs: context.clusterTimeMs });
    }
  }
  if (from === first?.parent) return;
  context.usage.moved(now, from, first?.parent);
  context.notes.events.push({ kind: "parentChanged", inode: id, from, to: first?.parent });
  if (now.trash?.retained !== undefined) endRetention(context, now);
}

/** Returns an inode's new links with its spare link last, and updates the fields about that link. */
function orderSpareLink(context: Context, id: InodeId, all: Links): Links {
  const spareIn = inodeOf(context.state, id)!.trash?.spare?.parent;
  if (spareIn === undefined) return all;
  const shown = all.filter(({ parent }) => parent !== spareIn);
  const spare = all.filter(({ parent }) => parent === spareIn);
  const hasBoth = shown.length > 0 && spare.length > 0;
  const spareLink = { parent: spareIn, shownLink: shown.length === 1 ? shown[0] : undefined };
  patchInode(context, id, { trash: { spare: hasBoth ? spareLink : undefined } });
  return [...shown, ...spare];
}

/** Updates a directory's counts and timestamps for one added or removed child. */
function countChild(context: Context, parent: InodeId, child: Inode, delta: 1 | -1): void {
  const directory = inodeOf(context.state, parent)!;
  const nlink = directory.nlink + (child.kind === "directory" ? delta : 0);
  patchKnown(context, directory, {
    childCount: directory.childCount + delta,
    nlink,
    height: nlink > 2 ? directory.height : undefined,
    ...directoryTimes(context, directory),
  });
}

/** Adds a directory entry for the inode under an unused name. The caller updates `nlink`. */
export function addLink(context: Context, child: Inode, link: Link): void {
  setLinks(context, child.id, [...linksOf(context.state, child.id), link]);
  addEdge(context, child, link);
}

/** Gives a file a further name, and queues its copy in the UFS. */
export function addHardLink(context: Context, file: Inode, link: Link): void {
  addLink(context, file, link);
  countHardLink(context, file.mountId, 1);
  const ctime = context.seenAt ?? context.wallTime;
  const linked = patchInode(context, file.id, { nlink: file.nlink + 1, ctime });
  if (ufsMayHave(linked)) queueHardLink(context, linked, link);
}

/** Adds the directory entry for a link that the inode already records. */
export function addEdge(context: Context, child: Inode, link: Link): void {
  putEdge(context, child, link);
  countChild(context, link.parent, child, 1);
  raiseAncestorHeights(context, child, link);
  context.notes.changes.link(link.parent, child.id);
}

function putEdge({ state }: Context, { id, kind }: Inode, { parent, name }: Link): void {
  state.write(edge, edgeKey(parent, name), { child: id, kind });
}

/** Removes a link and sets `nlink` if given. The caller queues any UFS change. */
export function removeLink(context: Context, child: Inode, link: Link, nlink?: number): void {
  context.state.delete(edgeKey(link.parent, link.name));
  const rest = linksOf(context.state, child.id).filter((each) => !isSameLink(each, link));
  setLinks(context, child.id, rest, nlink);
  countChild(context, link.parent, child, -1);
  context.notes.changes.link(link.parent, child.id);
}

/** Makes `link` the primary link, whose UFS object holds the file's content. */
export function makePrimaryLink(context: Context, { id }: Inode, link: Link): void {
  const rest = linksOf(context.state, id).filter((each) => !isSameLink(each, link));
  setLinks(context, id, [link, ...rest]);
}

function isSameLink(a: Link, b: Link): boolean {
  return a.parent === b.parent && a.name === b.name;
}

/**
 * Renames one of an inode's links to an unused name, keeping its position in the inode's list of
 * links. With `isShown`, also updates the inode's ctime and notifies clients that its status
 * changed.
 */
export function moveLink(
  context: Context,
  child: Inode,
  { from, to, isShown }: { readonly from: Link; readonly to: Link; readonly isShown: boolean },
): void {
  const moved = linksOf(context.state, child.id).map((each) =>
    isSameLink(each, from) ? to : each,
  );
  context.state.delete(edgeKey(from.parent, from.name));
  putEdge(context, child, to);
  setLinks(context, child.id, moved, isShown ? child.nlink : undefined);
  if (from.parent === to.parent) {
    const times = directoryTimes(context, inodeOf(context.state, to.parent)!);
    trackChange(context, patchInode(context, to.parent, times));
  } else {
    countChild(context, from.parent, child, -1);
    countChild(context, to.parent, child, 1);
  }
  raiseAncestorHeights(context, child, to);
  context.notes.changes.link(from.parent, child.id);
  if (from.parent !== to.parent) context.notes.changes.link(to.parent, child.id);
}

/** Swaps the inodes of two entries, preserving each inode's link order. */
export function exchangeLinks(
  context: Context,
  first: { readonly inode: Inode; readonly link: Link },
  second: { readonly inode: Inode; readonly link: Link },
): void {
  for (const [{ inode: child, link: from }, { link: to }] of [
    [first, second],
    [second, first],
  ] as const) {
    const { id, kind, nlink } = child;
    const moved = linksOf(context.state, id).map((each) => (isSameLink(each, from) ? to : each));
    context.state.write(edge, edgeKey(to.parent, to.name), { child: id, kind });
    setLinks(context, id, moved, nlink);
    countChild(context, from.parent, child, -1);
    countChild(context, to.parent, child, 1);
    context.notes.changes.link(from.parent, id);
    if (from.parent !== to.parent) context.notes.changes.link(to.parent, id);
  }
  raiseAncestorHeights(context, first.inode, second.link);
  raiseAncestorHeights(context, second.inode, first.link);
}

/**
 * Unlinks a file and queues the deletion of its UFS object. If this is the first (primary) of
 * several hard links, its object has the file's content and is renamed to the next link instead.
 */
export function dropFileLink(context: Context, child: Inode, link: Link): void {
  const withdrawn = withdrawUploads(context, child.id);
  if (withdrawn !== undefined) {
    forgetFileLink(context, inodeOf(context.state, child.id)!, link);
    requeueUploads(context, child.id, withdrawn, { left: link });
    if (child.nlink === 1) leavePlace(context, child, link, withdrawn.formerId);
    return;
  }
  if (withdrawCreation(context, child, link)) {
    forgetFileLink(context, child, link);
    releaseName(context, link);
    return;
  }
  if (ufsMayHave(child)) {
    const isPrimary = isPrimaryLink(context.state, child, link);
    const successor = isPrimary ? linksOf(context.state, child.id)[1] : undefined;
    if (successor === undefined) queueDelete(context, child, link, "file");
    else {
      // The rename below puts the content at the next link's UFS path, so a failed upload to that
      // path no longer needs to be retried.
      const unwritten = failedLinkWrite(context, child, successor);
      if (unwritten !== undefined) dropFailed(context, unwritten);
      queueRename(context, child, { from: link, to: successor });
    }
  }
  forgetFileLink(context, child, link);
}

/** Unlinks a file without changing the UFS. */
export function forgetFileLink(context: Context, child: Inode, link: Link): void {
  if (child.nlink === 1) {
    const failed = forgetFailed(context, child);
    if (failed !== undefined) leavePlace(context, failed, link, failed.formerId ?? failed.id);
    if (child.lineage?.readers !== undefined) inputRemoved(context, child);
  } else countHardLink(context, child.mountId, -1);
  const unwritten = failedLinkWrite(context, child, link);
  if (unwritten !== undefined) dropFailed(context, unwritten);
  const lastQuotas = child.nlink === 1 ? lastQuotasOf(context, child, link) : undefined;
  removeLink(context, child, link, child.nlink - 1);
  if (child.nlink === 1) patchInternal(context, child.id, { lastParent: link.parent, lastQuotas });
  if (child.trash?.spare?.shownLink?.parent === link.parent)
    retainBySpareLink(context, child.id, link);
  retireInode(context, child.id);
}

/**
 * Handles the deletion of a file that is an input of recorded jobs. Drops the reference to its
 * previous version in the UFS, and notifies the leader that the input changed.
 */
function inputRemoved(context: Context, file: Inode): void {
  const { id } = file;
  if (formerOf(file) !== undefined) transition(context, id, { kind: "formerLost" });
  context.notes.events.push({ kind: "inputChanged", inode: id });
}

/**
 * Removes an empty directory without changing the UFS. If it has extended attributes, the inode is
 * left to garbage collection, because deleting them here would need a blocking disk read.
 */
export function forgetDirectory(context: Context, child: Inode, link: Link): void {
  forgetFailed(context, child);
  if (child.xattrCount === undefined) {
    removeLink(context, child, link);
    deleteInode(context, child.id);
    return;
  }
  removeLink(context, child, link, 0);
  retireInode(context, child.id);
}
