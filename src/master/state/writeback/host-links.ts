/**
 * Hard links in a local UFS, where the names of a file share one object. Such a name is an *alias* of the
 * primary link. A link that the UFS has refused is a copy, as in any other UFS (hard-links.ts).
 *
 * Invariants
 * 1. Content and attributes are written through the primary link only. The base versions of its aliases
 *    follow it, except for those that a queued rename or delete has left behind.
 * 2. A change that a sync finds under any of the names is a change of the file.
 * 3. Operations on the names of a file run one after the other, and each reports the ctime that it has
 *    caused. Any other ctime may stand for a rewrite, and makes a new version.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { BaseVersion } from "../../../rpc/protocol/conflicts.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchInternal, transition } from "../context/context.ts";
import { oldObjectIn, sourceOf } from "../core/file-states.ts";
import { arrivalKey } from "../core/keys.ts";
import type { Inode, Link } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { inodeOf, isPrimaryLink, linksOf, primaryLinkOf } from "../core/queries.ts";
import { hasLaterCtime, isSameHostFile, mayBeSameObject } from "../mounts/fingerprints.ts";
import { mirrorsHost } from "./host-mirror.ts";
import { baseOf, patchBase, putBase, sourceNameOf, targetNameOf } from "./base-versions.ts";

/** Returns the fingerprint of the object at a file's primary link, even if the file uses none of its bytes. */
export function objectFingerprintOf(file: Inode): string | undefined {
  return (sourceOf(file) ?? oldObjectIn(file))?.fingerprint;
}

function hasObject(file: Inode, fingerprint: string | undefined): boolean {
  const own = objectFingerprintOf(file);
  return own !== undefined && fingerprint !== undefined && isSameHostFile(own, fingerprint);
}

/** Returns whether `base` is that of an alias of the file. The file may have lost that name. */
export function isAliasBase(reader: PointReader, file: Inode, base: BaseVersion): boolean {
  if (base.copyOf === undefined || base.inode !== file.id) return false;
  return hasObject(file, base.object?.fingerprint) && mirrorsHost(reader, file.mountId);
}

/** Like `isAliasBase`, but also if the result of making the alias was lost. */
export function mayBeAliasBase(reader: PointReader, file: Inode, base: BaseVersion): boolean {
  return isAliasBase(reader, file, base) || hasObject(file, base.linked);
}

export function isAlias(reader: PointReader, file: Inode, link: Link): boolean {
  if (file.kind !== "file" || file.nlink < 2 || isPrimaryLink(reader, file, link)) return false;
  return isAliasBase(reader, file, baseOf(reader, link));
}

/** Returns the further links of a file that have, or will get, objects of their own. */
export function copiesOf(reader: PointReader, file: Inode): Link[] {
  const others = linksOf(reader, file.id).slice(1);
  return others.filter((link) => !isAlias(reader, file, link));
}

/** Returns whether the entry at `link` is the object that the file shares with an alias. */
export function isSharedObject(reader: PointReader, file: Inode, link: Link, entry: UfsEntry) {
  if (file.nlink < 2 || !hasObject(file, entry.fingerprint)) return false;
  const names = isPrimaryLink(reader, file, link) ? linksOf(reader, file.id) : [link];
  return names.some((each) => isAlias(reader, file, each));
}

/** Returns whether a queued operation will give the file a name, which changes its ctime. */
function awaitsName(reader: PointReader, { id }: Inode): boolean {
  return linksOf(reader, id).some(
    ({ parent, name }) => reader.get(arrivalKey(parent, name)) !== undefined,
  );
}

/**
 * Returns whether the entry may have a name from an attempt whose result is still unknown. That result, or
 * the retry, tells whose ctime it has. Attempts that fail, as for hours on a full disk, add no name.
 */
export function isBeingLinked(reader: PointReader, file: Inode, entry: UfsEntry): boolean {
  if (file.nlink < 2) return false;
  const links = linksOf(reader, file.id);
  if (!links.some((link) => hasObject(file, baseOf(reader, link).linked))) return false;
  const storedNames = 1 + links.filter((link) => isAlias(reader, file, link)).length;
  return (entry.linkCount ?? 1) > storedNames;
}

/**
 * Returns whether the entry of an alias shows a change of the file. Write-back through the primary link
 * does not invalidate the listings of other directories, so only the ctime tells an outdated one.
 */
export function showsChangeOf(reader: PointReader, file: Inode, link: Link, entry: UfsEntry) {
  if (!isAlias(reader, file, link) || !hasObject(file, entry.fingerprint)) return false;
  if (file.attributesOp !== undefined || awaitsName(reader, file)) return false;
  return hasLaterCtime(entry.fingerprint, sourceOf(file)?.fingerprint ?? "");
}

/** Gives a file's aliases the base version that its primary link has. */
export function updateAliases(context: Context, id: InodeId): void {
  const { state } = context;
  const file = inodeOf(state, id);
  if (file === undefined || file.nlink < 2) return;
  const primary = baseOf(state, primaryLinkOf(state, id)!);
  const { object, rights, inode } = primary;
  if (inode !== id || primary.copyOf !== undefined || !hasObject(file, object?.fingerprint)) return;
  for (const link of linksOf(state, id)) {
    if (!isAlias(state, file, link)) continue;
    const copyOf = file.persistedVersion;
    putBase(context, link, { object, rights, inode, copyOf, hasLatestCtime: true });
  }
}

/** Notes that no unknown name can change a file's ctime, if Weir has loaded all that the entry counts. */
export function noteLinkCount(context: Context, id: InodeId, { linkCount }: UfsEntry): void {
  const { state } = context;
  const file = inodeOf(state, id)!;
  if (linkCount !== file.nlink || copiesOf(state, file).length > 0) return;
  const link = primaryLinkOf(state, id)!;
  const base = baseOf(state, link);
  if (base.hasUnknownLinks === true)
    putBase(context, link, { ...base, hasUnknownLinks: undefined });
}

/** Returns the file to whose object an operation adds an alias, or from which it removes one. */
export function aliasedFileOf(reader: PointReader, op: WritebackOp): Inode | undefined {
  const { action } = op;
  const isLink = action.kind === "persist" && !action.primary;
  if ((!isLink && action.kind !== "delete") || !mirrorsHost(reader, op.mountId)) return undefined;
  const base = baseOf(reader, sourceNameOf(op));
  if (base.linked === undefined && base.copyOf === undefined) return undefined;
  const id = isLink ? action.inode : base.inode;
  const file = id && inodeOf(reader, id);
  if (file === undefined || (isLink && isAliasBase(reader, file, base))) return undefined;
  return mayBeAliasBase(reader, file, base) ? file : undefined;
}

/**
 * Returns the files whose object has, or has had, an alias that an operation concerns. Call it before the
 * operation's result is applied, and pass them to `updateAliases`.
 */
export function linkedFilesOf(reader: PointReader, op: WritebackOp): InodeId[] {
  const bases = [sourceNameOf(op), targetNameOf(op)].map((link) => baseOf(reader, link));
  const ids = new Set(bases.map(({ inode, copyOf }) => (copyOf === undefined ? undefined : inode)));
  const own = op.action.inode && inodeOf(reader, op.action.inode);
  if (own?.kind === "file" && own.nlink > 1) ids.add(own.id);
  ids.delete(undefined);
  return ids.size > 0 && mirrorsHost(reader, op.mountId) ? ([...ids] as InodeId[]) : [];
}

/** Records the ctime of a file that has gained or lost an alias. */
export function recordLinkChange(context: Context, id: InodeId, fingerprint: string): void {
  const { state } = context;
  const file = inodeOf(state, id);
  const known = file && objectFingerprintOf(file);
  if (file === undefined || known === undefined) return;
  const isSame = (other: string) => mayBeSameObject(known, other, { hasNewTime: false });
  // Another fingerprint is that of a copy, or shows an outside change.
  if (!isSame(fingerprint)) return;
  const old = oldObjectIn(file);
  if (old === undefined) transition(context, id, { kind: "sourceChanged", patch: { fingerprint } });
  else transition(context, id, { kind: "oldObjectChanged", oldObject: { ...old, fingerprint } });
  const link = primaryLinkOf(state, id);
  if (link === undefined) return;
  const { object } = baseOf(state, link);
  if (object !== undefined && isSame(object.fingerprint))
    patchBase(context, link, { object: { ...object, fingerprint } });
  // A listing that is in flight may show the earlier ctime, and would make a new version of it.
  patchInternal(context, link.parent, { removedIndex: context.index });
  context.notes.events.push({ kind: "ufsChanged", names: [link] });
}
