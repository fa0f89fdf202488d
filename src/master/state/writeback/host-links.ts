/**
 * Hard links in a local UFS, where the names of a file share one object. Such a name is an *alias* of the
 * primary link. A link that the UFS has refused is a copy, as in any other UFS (hard-links.ts).
 *
 * Invariants
 * 1. Content and attributes are written through the primary link only. The base versions of its aliases
 *    follow it, except for those that a queued rename or delete has left behind.
 * 2. A change that a sync finds under any of the names is a change of the file.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { BaseVersion } from "../../../rpc/protocol/conflicts.ts";
import type { UfsEntry } from "../../../rpc/protocol/leader-commands.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, transition } from "../context/context.ts";
import { oldObjectIn, sourceOf } from "../core/file-states.ts";
import { arrivalKey } from "../core/keys.ts";
import type { Inode, Link, WritebackOp } from "../core/model.ts";
import { inodeOf, isPrimaryLink, linksOf, primaryLinkOf } from "../core/queries.ts";
import {
  hasLaterCtime,
  hasUnknownCtime,
  isSameHostFile,
  mayBeSameObject,
  withUnknownCtime,
} from "../mounts/fingerprints.ts";
import { mirrorsHost } from "./host-mirror.ts";
import { baseOf, putBase, sourceNameOf, targetNameOf } from "./base-versions.ts";

function hasObject(file: Inode, fingerprint: string | undefined): boolean {
  const own = (sourceOf(file) ?? oldObjectIn(file))?.fingerprint;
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
export function awaitsName(reader: PointReader, { id }: Inode): boolean {
  return linksOf(reader, id).some(
    ({ parent, name }) => reader.get(arrivalKey(parent, name)) !== undefined,
  );
}

/**
 * Returns whether the entry of an alias shows a change of the file. Write-back through the primary link
 * does not invalidate the listings of other directories, so only the ctime tells an outdated one.
 */
export function showsChangeOf(reader: PointReader, file: Inode, link: Link, entry: UfsEntry) {
  if (!isAlias(reader, file, link) || !hasObject(file, entry.fingerprint)) return false;
  if (file.attributesOp !== undefined || awaitsName(reader, file)) return false;
  const own = sourceOf(file)?.fingerprint;
  const known = hasUnknownCtime(own) ? baseOf(reader, link).object?.fingerprint : own;
  return hasLaterCtime(entry.fingerprint, known ?? "");
}

/** Gives a file's aliases the base version that its primary link has. */
export function updateAliases(context: Context, id: InodeId): void {
  const { state } = context;
  const file = inodeOf(state, id);
  if (file === undefined || file.nlink < 2) return;
  const { object, rights, inode, copyOf } = baseOf(state, primaryLinkOf(state, id)!);
  if (inode !== id || copyOf !== undefined || !hasObject(file, object?.fingerprint)) return;
  for (const link of linksOf(state, id)) {
    if (!isAlias(state, file, link)) continue;
    putBase(context, link, { object, rights, inode, copyOf: file.persistedVersion });
  }
}

/**
 * Returns the files whose object has, or has had, an alias that an operation concerns. Call it before the
 * operation's result is applied, and pass them to `afterLinkedChange`.
 */
export function linkedFilesOf(reader: PointReader, op: WritebackOp): InodeId[] {
  const bases = [sourceNameOf(op), targetNameOf(op)].map((link) => baseOf(reader, link));
  const ids = new Set(bases.map(({ inode, copyOf }) => (copyOf === undefined ? undefined : inode)));
  const own = op.action.inode && inodeOf(reader, op.action.inode);
  if (own?.kind === "file") {
    const isLinked = own.nlink > 1 || (op.action.kind === "persist" && !op.action.primary);
    if (isLinked || hasUnknownCtime(sourceOf(own)?.fingerprint)) ids.add(own.id);
  }
  ids.delete(undefined);
  return ids.size > 0 && mirrorsHost(reader, op.mountId) ? ([...ids] as InodeId[]) : [];
}

/**
 * Operations on different names of a file run concurrently, and each changes its ctime. No result is
 * therefore certain to have the last one, and a wrong one would fail reads and make a new version. So the
 * ctime counts as unknown until the next sync records it.
 */
export function afterLinkedChange(context: Context, id: InodeId): void {
  const known = sourceOf(inodeOf(context.state, id))?.fingerprint;
  if (known === undefined) return;
  updateAliases(context, id);
  const fingerprint = withUnknownCtime(known);
  if (fingerprint !== known)
    transition(context, id, { kind: "sourceChanged", patch: { fingerprint } });
}

/** Returns whether the entry differs from the file's object only in a ctime that Weir does not know yet. */
export function showsOnlyCtime(file: Inode | undefined, entry: UfsEntry): boolean {
  const known = sourceOf(file)?.fingerprint;
  return (
    hasUnknownCtime(known) && mayBeSameObject(known!, entry.fingerprint, { hasNewTime: false })
  );
}
