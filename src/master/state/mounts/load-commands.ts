/**
 * Names that a store has, as workers listed them. A listing is older than the state that it meets: what was changed here
 * since wins, and a listing that may show something as it was before our own side effect is refused.
 *
 * Invariant: only what the store is known to have had is taken away or replaced. A name stays while it has content that
 * is nowhere else (not persisted, being written, a directory with names), and while a side effect on it is pending.
 */
import type { InodeId, WriteId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../rpc/protocol/leader-commands.ts";
import { adoptBase, baseOf, releaseName } from "../writeback/base-versions.ts";
import {
  type Context,
  makeInode,
  needDirectory,
  patchInode,
  patchUnseen,
  refuse,
} from "../core/context.ts";
import { mayBeSameObject } from "./fingerprints.ts";
import { currentReplicas, hasDiverged, unwrittenName } from "../writeback/hard-links.ts";
import { arrivalKey, tombstoneKey } from "../core/keys.ts";
import {
  addEdge,
  edgeIfAny,
  forgetDirectory,
  forgetFileLink,
  isValidName,
  makeFirstLink,
  maxTargetBytes,
} from "../namespace/links.ts";
import { needSpaceToShow } from "../namespace/heights.ts";
import type { Inode, Link, Mount } from "../core/model.ts";
import { placeholdersFor } from "./pending-attributes.ts";
import { edgeOf, firstLinkOf, inodeOf, isReachable, linksOf, mountOf } from "../core/queries.ts";
import { ufsMayHold, writeFurtherName } from "../writeback/queue.ts";
import type { PointReader } from "../../metastore/types.ts";
import { withoutLineage } from "../without-lineage.ts";

/** Result: the status of the directory is not shown; `Stale` asks for a new listing. */
export function loadPage(
  context: Context,
  command: Extract<Command, { kind: "loadPage" }>,
): CommandResult {
  const directory = needDirectory(context, command.directory);
  const mount = mountOf(context.state, directory.mountId);
  if (mount === undefined || !isReachable(context.state, directory.id)) {
    refuse("NotFound", `directory ${directory.id} was removed`);
  }
  const movedIndex = movedIndexOf(context.state, directory);
  const changedIndex = command.omitsChanged === true ? 0 : directory.removedIndex;
  if (command.listedAtIndex < Math.max(changedIndex, movedIndex)) {
    refuse("Stale", `the store was listed at index ${command.listedAtIndex}, before a change`);
  }
  if (command.entries.length > 0) takeAsStored(context, directory);
  for (const entry of command.entries) {
    if (isValidName(entry.name)) takeEntry(context, { directory, mount }, entry);
  }
  for (const { name, inode } of command.missing ?? []) {
    takeAway(context, { directory, mount }, name, { inode, isReplaced: false });
  }
  if (command.last) takeEnd(context, directory, command.startedAtMs);
  return { ok: true };
}

/** The last log index at which a directory came to another path in its mount: by itself, or with one above it. */
function movedIndexOf(reader: PointReader, directory: Inode): number {
  let index = 0;
  for (let inode = directory; !inode.mountPoint; inode = parentOf(reader, inode)) {
    index = Math.max(index, inode.movedIndex ?? 0);
  }
  return index;
}

/** Of a directory that can be reached, and is not the root. */
function parentOf(reader: PointReader, { id }: Inode): Inode {
  return inodeOf(reader, firstLinkOf(reader, id)!.parent)!;
}

interface Place {
  readonly directory: Inode;
  readonly mount: Mount;
}

/** Whether a side effect is pending that takes the name out of the store. */
function hasTombstone({ state }: Context, { directory, mount }: Place, name: string): boolean {
  return mount.pendingOps > 0 && state.get(tombstoneKey(directory.id, name)) !== undefined;
}

/** Whether a side effect is pending that brings the name into the store. */
function hasArrival({ state }: Context, { directory, mount }: Place, name: string): boolean {
  return mount.pendingOps > 0 && state.get(arrivalKey(directory.id, name)) !== undefined;
}

function takeEntry(context: Context, at: Place, entry: UfsEntry): void {
  const { directory } = at;
  if (hasTombstone(context, at, entry.name)) return;
  const existing = edgeIfAny(context, directory.id, entry.name);
  if (existing === undefined) {
    addEntry(context, directory, entry);
    return;
  }
  const inode = inodeOf(context.state, existing.child)!;
  if (hasArrival(context, at, entry.name)) return;
  if (isSameKind(inode, entry) && !hasDiverged(context.state, inode, directory.id, entry)) {
    const link: Link = { parent: directory.id, name: entry.name };
    if (isContentName(context.state, inode, link)) refresh(context, inode, entry);
    takeAsStored(context, inode);
  } else if (takeAway(context, at, entry.name, { inode: inode.id, isReplaced: true })) {
    addEntry(context, directory, entry);
  }
}

/** The store has the directory, and so those above it: it is to see them moved and removed, whoever made them there. */
function takeAsStored(context: Context, directory: Inode): void {
  for (let inode = directory; isCacheDirectory(inode); inode = parentOf(context.state, inode)) {
    patchInode(context, inode.id, { persistence: "persisted" });
  }
}

/** Whether it is a directory that only a listing can show to be in the store. */
export function isCacheDirectory(inode: Inode): boolean {
  return inode.kind === "directory" && !inode.mountPoint && !ufsMayHold(inode);
}

/** Whether the inode can stand for what the store shows now: neither kind nor target of an inode ever change. */
export function isSameKind(inode: Inode, entry: UfsEntry): boolean {
  return inode.kind === entry.kind && (inode.kind !== "symlink" || inode.target === entry.target);
}

/**
 * Whether what the store has under this name of an inode tells what its content is. Under its further names it has copies of
 * its own, which look otherwise.
 */
export function isContentName(reader: PointReader, { id }: Inode, { parent, name }: Link): boolean {
  const first = firstLinkOf(reader, id);
  return first?.parent === parent && first.name === name;
}

/** What the store has under a name that is new here. */
function addEntry(context: Context, directory: Inode, entry: UfsEntry): void {
  const { kind, mode, uid, gid, target, mtime, size, fingerprint } = entry;
  if (kind === "symlink" && (target === undefined || target.length > maxTargetBytes)) return;
  if (kind === "directory") needSpaceToShow(context, { parent: directory.id, name: entry.name });
  const isFile = kind === "file";
  const writeId = context.position as number as WriteId;
  const since = context.wallTime.sec;
  // Times to live count from now on: of a file by its source.
  const { mtime: modified, ctime: changed } = directory;
  const link: Link = { parent: directory.id, name: entry.name };
  const made = makeInode(
    context,
    { kind, mode, uid, gid, mountId: directory.mountId, target: isFile ? undefined : target },
    {
      ...placeholdersFor(entry),
      loaded: false,
      mtime,
      ctime: mtime,
      atime: mtime,
      persistence: "persisted",
      persistedVersion: 1,
      link,
      ...(isFile
        ? {
            size,
            form: "source",
            source: { writeId, fingerprint, size, since, holes: entry.holes },
          }
        : { size: 0 }),
      movedAt: !isFile ? context.wallTime : undefined,
    },
  );
  addEdge(context, made, link);
  adoptBase(context, link, entry);
  // One that was not loaded did not change itself, it became known.
  if (!directory.loaded) {
    patchInode(context, directory.id, { mtime: modified, ctime: changed });
  }
}

/** A file whose object changed in the store gets the new content as its next version; a pending change here wins. */
function refresh(context: Context, inode: Inode, entry: UfsEntry): void {
  if (!isRefreshable(inode) || entry.kind !== "file") return;
  const { fingerprint } = entry;
  const source = inode.source!;
  if (source.fingerprint === fingerprint) return;
  // The end of the change that was asked for here says how the object looks with it.
  const isChanging = inode.attributesOp !== undefined;
  if (isChanging && mayBeSameObject(source.fingerprint, fingerprint, { hasNewTime: true })) return;
  adoptBase(context, firstLinkOf(context.state, inode.id)!, { ...entry, mode: inode.mode });
  if (inode.nlink > 1 && mayBeSameObject(source.fingerprint, fingerprint, { hasNewTime: false })) {
    // A new ctime alone is no reason to write every copy again.
    patchUnseen(context, inode.id, { source: { ...source, fingerprint } });
    return;
  }
  takeContent(context, inode, entry);
  const now = inodeOf(context.state, inode.id)!;
  for (const link of linksOf(context.state, inode.id).slice(1))
    writeFurtherName(context, now, link);
}

/** Makes an object the next version of a clean file. */
function takeContent(
  context: Context,
  inode: Inode,
  { size, fingerprint, mtime, holes }: Pick<UfsEntry, "size" | "fingerprint" | "mtime" | "holes">,
): void {
  if (inode.readers !== undefined)
    context.notes.events.push({ kind: "inputChanged", inode: inode.id });
  patchInode(context, inode.id, {
    size,
    mtime,
    ctime: context.wallTime,
    source: {
      writeId: context.position as number as WriteId,
      fingerprint,
      size,
      holes,
    },
    version: inode.version + 1,
    persistedVersion: inode.version + 1,
    // A job that made the former content makes this one no more.
    ...withoutLineage(inode),
  });
}

/** Whether the content of the inode is nothing but the store's object. */
export function isRefreshable(inode: Inode): boolean {
  return (
    inode.kind === "file" &&
    inode.form === "source" &&
    inode.persistence === "persisted" &&
    inode.lease === undefined &&
    inode.draft === undefined
  );
}

/** Takes a name away that still leads to `inode`, if nothing would be lost by it; whether it did. */
function takeAway(
  context: Context,
  at: Place,
  name: string,
  { inode, isReplaced }: { readonly inode: InodeId; readonly isReplaced: boolean },
): boolean {
  const { directory, mount } = at;
  if (edgeOf(context.state, directory.id, name)?.child !== inode) return false;
  if (hasTombstone(context, at, name) || hasArrival(context, at, name)) return false;
  const node = inodeOf(context.state, inode)!;
  if (node.childCount > 0 || staysWithout(node, mount, { isReplaced })) return false;
  const link: Link = { parent: directory.id, name };
  const needsHeir =
    node.kind === "file" && node.nlink > 1 && isContentName(context.state, node, link);
  if (needsHeir && !promoteCopy(context, node)) return false;
  if (node.kind === "directory") forgetDirectory(context, node, link);
  else forgetFileLink(context, node, link);
  releaseName(context, link);
  return true;
}

/**
 * Takes a clean file's content from another hard link, because the first has lost its object.
 * Returns false while queued operations on the other names still rely on the first.
 */
function promoteCopy(context: Context, file: Inode): boolean {
  const { state } = context;
  const others = linksOf(state, file.id).slice(1);
  const isArriving = (link: Link) =>
    state.get(arrivalKey(link.parent, link.name)) !== undefined &&
    unwrittenName(context, file, link) === undefined;
  if (others.some(isArriving)) return false;
  const current = currentReplicas(state, file).find(
    ({ link }) => !isContentName(state, file, link),
  );
  const heir = current?.link ?? others.find((link) => baseOf(state, link).object !== undefined);
  if (heir === undefined) return true;
  const object = baseOf(state, heir).object!;
  makeFirstLink(context, file, heir);
  if (current === undefined) takeContent(context, file, object);
  else
    patchInode(context, file.id, { source: { ...file.source!, fingerprint: object.fingerprint } });
  return true;
}

/**
 * Whether the inode keeps its name although the store does not have it; names in a directory are looked at besides. Where
 * directories are only what their objects' keys have in common, one is gone with its last object: when that was removed
 * through here, nobody meant the directory. `isReplaced`: the store has something else under the name.
 */
export function staysWithout(
  inode: Inode,
  mount: Pick<Mount, "uri" | "layers" | "writeLayer">,
  { isReplaced }: { readonly isReplaced: boolean },
): boolean {
  if (inode.mountPoint || inode.persistence !== "persisted" || inode.lease !== undefined)
    return true;
  if (inode.kind !== "directory") return inode.kind === "file" && inode.form !== "source";
  return inode.hasLostNames === true && !isReplaced && hasOnlyKeys(mount);
}

/** Whether what is written to the mount's store has keys, and no directories. */
function hasOnlyKeys({ uri, layers, writeLayer }: Parameters<typeof staysWithout>[1]): boolean {
  const written = layers?.find(({ name }) => name === writeLayer)?.uri ?? uri;
  return written.startsWith("s3:");
}

/** The directory reflects the store as of `startedAtMs`. */
function takeEnd(context: Context, { id, loaded }: Inode, startedAtMs: number | undefined): void {
  if (!loaded) {
    patchInode(context, id, { loaded: true, syncedAtMs: startedAtMs });
    context.notes.events.push({ kind: "directoryLoaded", directory: id });
  } else if (startedAtMs !== undefined) {
    patchUnseen(context, id, { syncedAtMs: startedAtMs });
  }
}
