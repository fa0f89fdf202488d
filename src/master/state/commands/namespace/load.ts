/**
 * Merges UFS listings into the namespace. A listing may be out of date by the time it is applied,
 * so changes made through Weir take precedence. A listing that may predate a completed write-back
 * is rejected.
 *
 * Invariant: only entries known to have been in the UFS are removed or replaced. Dirty files, files
 * being written, non-empty directories and names with queued write-back are kept.
 */
import { assert } from "../../../../lib/assert.ts";
import type { InodeId, WriteId } from "../../../../lib/ids.ts";
import { storageClassField } from "../../../../lib/object-properties.ts";
import { writeCapabilitiesOf } from "../../../../lib/ufs-capabilities.ts";
import { hasGivenTime, pickVersion } from "../../../../rpc/inode-rules/object-versions.ts";
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import { idsPerLookupRange } from "../../../../rpc/protocol/leader-commands.ts";
import type { UfsEntry } from "../../../../rpc/protocol/commands/leader-ufs.ts";
import type { Timestamp } from "../../../../rpc/protocol/namespace.ts";
import {
  adoptBase,
  baseOf,
  hasNewStoreTime,
  hasUnrecordedTime,
  patchBase,
  putBase,
  releaseName,
} from "../../writeback/base-versions.ts";
import {
  type Context,
  createInode,
  patchInode,
  patchInternal,
  refuse,
  requireDirectory,
  transition,
} from "../../context/context.ts";
import { currentDefaults, noteDefaultRights } from "../../mounts/default-rights.ts";
import { mayBeSameObject, isSameHostFile, layerOf } from "../../mounts/fingerprints.ts";
import {
  currentLinkObjects,
  hasDiverged,
  failedLinkWrite,
  isUntrackedCopy,
} from "../../writeback/hard-links.ts";
import {
  copiesOf,
  isBeingLinked,
  noteLinkCount,
  showsChangeOf,
  updateAliases,
} from "../../writeback/host-links.ts";
import { mirrorsHost } from "../../writeback/host-mirror.ts";
import { adoptXattrs } from "../../writeback/host-xattrs.ts";
import { arrivalKey, counterKey, tombstoneKey } from "../../core/keys.ts";
import {
  addEdge,
  forgetDirectory,
  forgetFileLink,
  isValidName,
  makePrimaryLink,
  maxTargetBytes,
} from "../../namespace/links.ts";
import { requireDepthToLoad } from "../../namespace/heights.ts";
import { type Inode, type Link, type Mount, storedId } from "../../core/model.ts";
import { placeholdersFor, settlePrefix } from "../../writeback/pending-attributes.ts";
import {
  edgeOf,
  inodeOf,
  isPrimaryLink,
  isReachable,
  isRefreshable,
  linksOf,
  mountOf,
  nextId,
  primaryLinkOf,
  rightsOf,
} from "../../core/queries.ts";
import { queueHardLink } from "../../writeback/queue.ts";
import { ufsMayHave } from "../../writeback/queue-rows.ts";
import type { PointReader } from "../../../metastore/types.ts";
import { withoutLineage } from "../../content/content.ts";
import { withoutHeaders } from "../../writeback/properties.ts";
import { noteMarker } from "../../writeback/markers.ts";
import { hasReservedEntries, isReserved } from "../../writeback/reserved-entries.ts";
import {
  adoptRights,
  asSuccessorOf,
  mergeOutsideRights,
  setBaseRights,
  showsOtherRights,
  storedRightsOf,
} from "../../writeback/ufs-rights.ts";
import { admitDirectory, requireKnownRights } from "../../conflicts/listed-directories.ts";
import { areSameRights, pickRights, withMode } from "../../../../rpc/inode-rules/rights.ts";
import { isPersisted, sourceOf } from "../../core/file-states.ts";
import { withSameEtag } from "../../mounts/buckets.ts";
import { addAlias, filesLinkedWith, mergeInodes } from "./linked-entries.ts";

/** Applies one page of a listing. `Stale` means that the directory must be listed again. */
export function loadPage(context: Context, command: CommandOf<"loadPage">): void {
  const directory = requireDirectory(context, command.directory);
  const mount = mountOf(context.state, directory.mountId);
  if (mount === undefined || !isReachable(context.state, directory.id)) {
    refuse("NotFound", `directory ${directory.id} was removed`);
  }
  const movedIndex = movedIndexOf(context.state, directory);
  const changedIndex = command.omitsChanged === true ? 0 : directory.removedIndex;
  if (command.listedAtIndex < Math.max(changedIndex, movedIndex)) {
    refuse(
      "Stale",
      `the UFS listing is outdated: the directory was changed or moved after it was listed at log index ${command.listedAtIndex}`,
    );
  }
  const { self, listedAtIndex } = command;
  if (command.entries.length > 0) requireKnownRights(context, directory, self);
  context.notes.events.push({ kind: "ufsLoaded", directory: directory.id });
  if (!admitDirectory(context, directory, self, listedAtIndex)) return;
  const { hasMarker, listedAtIndex: seenAtIndex } = command;
  if (hasMarker !== undefined) noteMarker(context, directory, { hasMarker, seenAtIndex });
  if (command.entries.length > 0) markInUfs(context, directory);
  for (const [position, entry] of command.entries.entries()) {
    if (isValidName(entry.name))
      mergeEntry(context, { directory, mount, listedAtIndex }, entry, command.ids?.[position]);
  }
  for (const { name, inode } of command.missing ?? []) {
    removeIfClean(context, { directory, mount, listedAtIndex }, name, { inode, isReplaced: false });
  }
  if (command.last) finishListing(context, directory, command.startedAtMs);
}

export function reserveLookupIds({ state }: Context): ResultOf<"reserveLookupIds"> {
  const first = nextId(state, "Inode") as InodeId;
  state.write(storedId, counterKey("Inode"), first + idsPerLookupRange);
  return { inode: first };
}

/** Returns the last log index at which the directory or an ancestor in its mount was moved. */
function movedIndexOf(reader: PointReader, directory: Inode): number {
  let index = 0;
  for (let inode = directory; !inode.mountPoint; inode = parentOf(reader, inode)) {
    index = Math.max(index, inode.movedIndex ?? 0);
  }
  return index;
}

/** Returns the parent of a reachable directory other than the root. */
function parentOf(reader: PointReader, { id }: Inode): Inode {
  return inodeOf(reader, primaryLinkOf(reader, id)!.parent)!;
}

interface ListedDirectory {
  readonly directory: Inode;
  readonly mount: Mount;
  readonly listedAtIndex: number;
}

/** Returns whether a queued operation will remove the name from the UFS, or has reserved it. */
function isOffLimits(
  { state }: Context,
  { directory, mount }: ListedDirectory,
  name: string,
): boolean {
  if (mount.pendingOps === 0) return false;
  const parent = directory.id;
  return state.get(tombstoneKey(parent, name)) !== undefined || isReserved(state, { parent, name });
}

/** Returns whether a queued operation will add the name to the UFS. */
function hasArrival(
  { state }: Context,
  { directory, mount }: ListedDirectory,
  name: string,
): boolean {
  return mount.pendingOps > 0 && state.get(arrivalKey(directory.id, name)) !== undefined;
}

function mergeEntry(
  context: Context,
  at: ListedDirectory,
  entry: UfsEntry,
  id: InodeId | undefined,
): void {
  const { directory } = at;
  if (isOffLimits(context, at, entry.name)) return;
  const existing = edgeOf(context.state, directory.id, entry.name);
  if (existing === undefined) {
    if (id !== undefined && (id >= nextId(context.state, "Inode") || inodeOf(context.state, id)))
      refuse("InvalidArgument", `inode id ${id} is in use or was not reserved`);
    if (!joinFile(context, directory, entry)) addEntry(context, at, entry, id);
    return;
  }
  if (hasArrival(context, at, entry.name)) return;
  const { state } = context;
  const link: Link = { parent: directory.id, name: entry.name };
  if (entry.copyOf !== undefined) adoptCopy(context, inodeOf(state, existing.child)!, link, entry);
  const inode = inodeOf(state, existing.child)!;
  if (inode.mountPoint) return;
  const successor = asSuccessorOf(state, inode, link, entry);
  if (
    !isSameKind(inode, entry) ||
    hasDiverged(state, inode, directory.id, entry) ||
    isOthersFile(state, inode, entry)
  ) {
    const isRemoved = removeIfClean(context, at, entry.name, { inode: inode.id, isReplaced: true });
    if (isRemoved && !joinFile(context, directory, entry)) addEntry(context, at, successor);
  } else if (inode.kind === "directory") {
    if (admitDirectory(context, inode, entry, at.listedAtIndex)) {
      markInUfs(context, inode);
      adoptXattrs(context, inode.id, entry);
    } else if (edgeOf(state, directory.id, entry.name) === undefined) addEntry(context, at, entry);
  } else {
    if (isRefreshable(inode) && recordsTime(context, inode, link, entry)) {
      patchBase(context, link, { object: pickVersion(entry) });
      if (context.clusterVersion >= 18 && hasOutsideMtime(inode, entry))
        patchInode(context, inode.id, { mtime: entry.mtime, ctime: context.wallTime });
    }
    if (isRefreshable(inode) && isUntrackedCopy(state, inode, directory.id, entry)) {
      const tracked = { object: pickVersion(entry), hasLatestCtime: true };
      putBase(context, link, { ...baseOf(state, link), ...tracked });
    }
    if (showsOtherRights(state, inode, link, entry)) {
      mergeOutsideRights(context, inode, {
        link,
        rights: pickRights(entry),
        index: at.listedAtIndex,
      });
    }
    if (!isPrimaryLink(state, inode, link) && !showsChangeOf(state, inode, link, entry)) return;
    refresh(context, inodeOf(state, inode.id)!, successor);
    if (isRefreshable(inode)) adoptXattrs(context, inode.id, entry);
    mergeInodes(context, inodeOf(state, inode.id)!, { link, entry });
    if (edgeOf(state, directory.id, entry.name)!.child !== inode.id)
      refreshByAlias(context, link, entry);
  }
}

/** Makes a new entry a hard link of the file that Weir knows under one of its other names, if any. */
function joinFile(context: Context, directory: Inode, entry: UfsEntry): boolean {
  const [file] = filesLinkedWith(context.state, directory.mountId, entry);
  if (file === undefined) return false;
  const link: Link = { parent: directory.id, name: entry.name };
  addAlias(context, file, { link, entry });
  keepTimes(context, directory);
  refreshByAlias(context, link, entry);
  return true;
}

/** Loads a change that the entry of a further hard link shows. */
function refreshByAlias(context: Context, link: Link, entry: UfsEntry): void {
  const { state } = context;
  const file = inodeOf(state, edgeOf(state, link.parent, link.name)!.child)!;
  if (!showsChangeOf(state, file, link, entry)) return;
  refresh(context, file, entry);
  adoptXattrs(context, file.id, entry);
}

/** Undoes the new timestamps of a directory during its first load, which is not a modification. */
function keepTimes(context: Context, { id, loaded, mtime, ctime }: Inode): void {
  if (!loaded) patchInode(context, id, { mtime, ctime });
}

/**
 * Returns whether to record the store's time of a file's object. No sync reads the rights again while
 * the object has that time, so the entry must show them, unless they are still to be loaded.
 */
function recordsTime(context: Context, file: Inode, link: Link, entry: UfsEntry): boolean {
  const { state, clusterVersion } = context;
  // Rights are not compared while a change of attributes is queued.
  if (clusterVersion < 18 || file.attributesOp !== undefined)
    return hasNewStoreTime(state, link, entry);
  const showsRights = entry.attributesPending !== true || file.attributesPending === true;
  return showsRights && hasUnrecordedTime(state, link, entry);
}

/** Returns whether another program has put a new mtime into the metadata of a file's object. */
function hasOutsideMtime(file: Inode, entry: UfsEntry): boolean {
  const isPending = file.attributesPending ?? entry.attributesPending ?? file.attributesOp;
  if (isPending !== undefined || file.nlink > 1) return false;
  return hasGivenTime(entry.mtime, entry) && !hasGivenTime(file.mtime, entry);
}

/**
 * Records the ETag that Weir's own rename or attribute change has given to a file's object. A new
 * version would fail the file's readers, and drop its cached blocks and its lineage.
 */
function adoptCopy(context: Context, file: Inode, link: Link, entry: UfsEntry): void {
  const { fingerprint, copyOf } = entry;
  if (!isRefreshable(file) || sourceOf(file)!.fingerprint !== copyOf) return;
  if (!isPrimaryLink(context.state, file, link)) return;
  const patch = withSameEtag(context.state, file, fingerprint);
  transition(context, file.id, { kind: "sourceChanged", patch });
  const base = baseOf(context.state, link);
  if (base.object) putBase(context, link, { ...base, object: { ...base.object, fingerprint } });
}

/**
 * Returns whether the entry has replaced the file's object and may deny access to a user who has
 * the file open. Such an entry needs a new inode.
 */
function isOthersFile(reader: PointReader, file: Inode, entry: UfsEntry): boolean {
  if (!isRefreshable(file) || file.nlink > 1 || file.attributesPending === true) return false;
  const known = sourceOf(file)!.fingerprint;
  if (
    mayBeSameObject(known, entry.fingerprint, { hasNewTime: true }) ||
    isSameHostFile(known, entry.fingerprint)
  )
    return false;
  const rights = storedRightsOf(entry);
  return (
    rights !== undefined &&
    !areSameRights(withMode(rights, rights.mode & file.mode), rightsOf(reader, file))
  );
}

/**
 * Marks a directory and its ancestors as persisted, so that renaming or removing them later is
 * written back to the UFS.
 */
function markInUfs(context: Context, directory: Inode): void {
  for (let inode = directory; isCacheDirectory(inode); inode = parentOf(context.state, inode)) {
    transition(context, inode.id, { kind: "stored" });
  }
}

/** Returns whether the inode is a directory that is not known to exist in the UFS. */
export function isCacheDirectory(inode: Inode): boolean {
  return inode.kind === "directory" && !inode.mountPoint && !ufsMayHave(inode);
}

/**
 * Returns whether the UFS entry matches the inode's file type and symlink target. An inode can
 * change neither, so a mismatch requires a new inode.
 */
export function isSameKind(inode: Inode, entry: UfsEntry): boolean {
  return inode.kind === entry.kind && (inode.kind !== "symlink" || inode.target === entry.target);
}

/**
 * Returns an entry's mtime. One that has none is dated by its discovery, which is never too early, so
 * that a clean-up by age spares it.
 */
function mtimeOf({ wallTime }: Context, entry: Pick<UfsEntry, "mtime" | "lacksMtime">): Timestamp {
  return entry.lacksMtime === true ? wallTime : entry.mtime;
}

/** Creates the inode for a newly discovered UFS entry. */
export function addEntry(
  context: Context,
  { directory, mount, listedAtIndex }: ListedDirectory,
  seen: UfsEntry,
  id?: InodeId,
): void {
  const layer = layerOf(seen.fingerprint);
  const entry = seen.hasDefaultRights
    ? currentDefaults(mount, { kind: seen.kind, layer }, seen)
    : seen;
  const { kind, mode, uid, gid, target, size, fingerprint } = entry;
  const mtime = mtimeOf(context, entry);
  if (kind === "symlink" && (target === undefined || target.length > maxTargetBytes)) return;
  if (kind === "directory") requireDepthToLoad(context, { parent: directory.id, name: entry.name });
  const isFile = kind === "file";
  const writeId = context.position as number as WriteId;
  const since = context.wallTime.sec;
  // The new inode stores the current time in `source.since` or `movedAt`, so that its TTL counts
  // from when Weir discovered it.
  const link: Link = { parent: directory.id, name: entry.name };
  const created = createInode(
    context,
    { kind, mode, uid, gid, mountId: directory.mountId, target: isFile ? undefined : target },
    {
      ...(id !== undefined && { id }),
      ...placeholdersFor(entry),
      loaded: false,
      mtime,
      ctime: mtime,
      atime: mtime,
      persistedVersion: 1,
      link,
      size: isFile ? size : 0,
      movedAt: !isFile ? context.wallTime : undefined,
    },
    {
      kind: "stored",
      source: isFile
        ? {
            writeId,
            fingerprint,
            size,
            since,
            holes: entry.holes,
            ...storageClassField(entry.storageClass),
          }
        : undefined,
    },
  );
  addEdge(context, created, link);
  const rights = entry.attributesPending === true ? undefined : pickRights(entry);
  adoptBase(context, link, entry, { inode: created.id, rights });
  if (rights !== undefined) adoptRights(context, created.id, rights);
  if (rights !== undefined && !isFile)
    setBaseRights(context, created, { link, rights, index: listedAtIndex });
  if (entry.hasDefaultRights) noteDefaultRights(context, created, layer);
  settlePrefix(context, created.id, entry.hasMarker);
  if (entry.xattrs !== undefined) adoptXattrs(context, created.id, entry);
  keepTimes(context, directory);
}

/**
 * If a file's UFS object was changed outside Weir, makes the changed object the file's new content.
 * Does nothing if the file has unpersisted changes.
 */
function refresh(context: Context, inode: Inode, entry: UfsEntry): void {
  if (!isRefreshable(inode) || entry.kind !== "file") return;
  const { fingerprint } = entry;
  const source = sourceOf(inode)!;
  if (source.fingerprint === fingerprint) return;
  // Weir's own queued attribute update may have changed the fingerprint. Do not treat that as new
  // content; the update records the new fingerprint when it completes.
  const isChanging = inode.attributesOp !== undefined;
  if (isChanging && mayBeSameObject(source.fingerprint, fingerprint, { hasNewTime: true })) return;
  const isNewContent = !mayBeSameObject(source.fingerprint, fingerprint, { hasNewTime: false });
  const tracksLinks = context.clusterVersion >= 18;
  if (tracksLinks && !isNewContent && isBeingLinked(context.state, inode, entry)) return;
  const link = primaryLinkOf(context.state, inode.id)!;
  const base = baseOf(context.state, link).rights;
  const stored = storedRightsOf(entry, base);
  // After an edit in place, the inode keeps the rights that the UFS could not store.
  const keepsRights =
    stored === undefined ||
    (base !== undefined &&
      areSameRights(base, stored) &&
      isSameHostFile(source.fingerprint, fingerprint));
  if (!keepsRights && inode.attributesPending !== true) adoptRights(context, inode.id, stored);
  else if (isNewContent)
    patchInode(context, inode.id, { mode: inode.mode & ((stored?.mode ?? 0) | 0o1777) });
  adoptBase(context, link, entry, { inode: inode.id, rights: stored ?? base });
  if (!tracksLinks && inode.nlink > 1 && !isNewContent) {
    // Weir's own link has changed the ctime, so just record the new fingerprint.
    transition(context, inode.id, { kind: "sourceChanged", patch: { fingerprint } });
    return;
  }
  assert(inode.extentCount === 0, "a UFS listing replaces unpersisted data");
  adoptContent(context, inode, { ...entry, mtime: mtimeOf(context, entry) });
  const now = inodeOf(context.state, inode.id)!;
  if (entry.hasDefaultRights && inode.defaultRights?.version === inode.version)
    noteDefaultRights(context, now, layerOf(fingerprint));
  updateAliases(context, inode.id);
  noteLinkCount(context, inode.id, entry);
  for (const each of copiesOf(context.state, now)) queueHardLink(context, now, each);
}

/** Makes the given UFS object the next version of a file that has no unpersisted changes. */
export function adoptContent(
  context: Context,
  inode: Inode,
  entry: Pick<UfsEntry, "size" | "fingerprint" | "mtime" | "holes" | "storageClass">,
): void {
  const { size, fingerprint, mtime, holes } = entry;
  if (inode.lineage?.readers !== undefined)
    context.notes.events.push({ kind: "inputChanged", inode: inode.id });
  const source = { writeId: context.position as number as WriteId, fingerprint, size, holes };
  transition(
    context,
    inode.id,
    { kind: "stored", source: { ...source, ...storageClassField(entry.storageClass) } },
    {
      size,
      mtime,
      ctime: context.wallTime,
      version: inode.version + 1,
      persistedVersion: inode.version + 1,
      properties: withoutHeaders(inode),
      // The content was replaced outside Weir, so the job that produced the file can no longer
      // recompute it.
      ...withoutLineage(inode),
    },
  );
}

/** Removes a name if it still refers to `inode` and no data would be lost. Returns true if so. */
function removeIfClean(
  context: Context,
  at: ListedDirectory,
  name: string,
  { inode, isReplaced }: { readonly inode: InodeId; readonly isReplaced: boolean },
): boolean {
  const { directory, mount } = at;
  if (edgeOf(context.state, directory.id, name)?.child !== inode) return false;
  if (isOffLimits(context, at, name) || hasArrival(context, at, name)) return false;
  const node = inodeOf(context.state, inode)!;
  if (hasReservedEntries(context.state, inode)) return false;
  if (node.childCount > 0 || survivesUfsRemoval(node, mount, { isReplaced })) return false;
  assert(node.extentCount === 0, "a UFS listing removes unpersisted data");
  const link: Link = { parent: directory.id, name };
  const needsSuccessor =
    node.kind === "file" && node.nlink > 1 && isPrimaryLink(context.state, node, link);
  if (needsSuccessor && !promoteHardLink(context, node)) return false;
  if (node.kind === "directory") forgetDirectory(context, node, link);
  else forgetFileLink(context, node, link);
  releaseName(context, link);
  return true;
}

/**
 * Each hard link of a file has its own object in the UFS. When the object that Weir reads from has
 * disappeared, switches to another link's object. Returns false if the switch must wait for queued
 * write-back.
 */
export function promoteHardLink(context: Context, file: Inode): boolean {
  const { state } = context;
  const others = linksOf(state, file.id).slice(1);
  const isArriving = (link: Link) =>
    state.get(arrivalKey(link.parent, link.name)) !== undefined &&
    failedLinkWrite(context, file, link) === undefined;
  if (others.some(isArriving)) return false;
  const isEligible = (link: Link) =>
    link.parent !== file.trash?.spare?.parent || others.length === 1;
  const current = currentLinkObjects(state, file).find(
    ({ link }) => isEligible(link) && !isPrimaryLink(state, file, link),
  );
  // An outdated copy can become the content only of a file that has no edits to lose.
  if (current === undefined && file.content.kind !== "object") return true;
  const successor =
    current?.link ??
    others.find((link) => isEligible(link) && baseOf(state, link).inode === file.id);
  if (successor === undefined) return true;
  const object = baseOf(state, successor).object!;
  makePrimaryLink(context, file, successor);
  if (mirrorsHost(state, file.mountId))
    putBase(context, successor, { ...baseOf(state, successor), copyOf: undefined });
  if (current === undefined) adoptContent(context, file, object);
  else
    transition(context, file.id, {
      kind: "sourceChanged",
      patch: { fingerprint: object.fingerprint },
    });
  return true;
}

/**
 * Returns whether to keep an inode that is missing from the UFS, for example because it is dirty.
 * Also keeps an S3 directory that vanished because Weir deleted its last object, or whose marker is
 * still to be written, unless something else now has its name (`isReplaced`). The caller must check
 * for children.
 */
export function survivesUfsRemoval(
  inode: Inode,
  mount: Mount,
  { isReplaced }: { readonly isReplaced: boolean },
): boolean {
  if (inode.mountPoint || !isPersisted(inode) || inode.lease !== undefined) return true;
  if (inode.kind !== "directory") return inode.kind === "file" && inode.content.kind !== "object";
  const awaitsMarker = inode.hasMarker === true && inode.attributesOp !== undefined;
  const isPrefix = !writeCapabilitiesOf(mount).hasDirectories;
  return (inode.hasLostNames === true || awaitsMarker) && !isReplaced && isPrefix;
}

/** Marks the directory as loaded and in sync with the UFS as of `startedAtMs`. */
function finishListing(
  context: Context,
  { id, loaded }: Inode,
  startedAtMs: number | undefined,
): void {
  if (!loaded) {
    patchInode(context, id, { loaded: true, syncedAtMs: startedAtMs });
    context.notes.events.push({ kind: "directoryLoaded", directory: id });
  } else if (startedAtMs !== undefined) {
    patchInternal(context, id, { syncedAtMs: startedAtMs });
  }
}
