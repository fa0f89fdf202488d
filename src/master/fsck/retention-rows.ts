/**
 * Cross-checks retained inodes with their mounts' `kept` directories, the trash, and the charges of
 * retained and unlinked files. Pure.
 */
import { type KeptUsage, keptUsage } from "../../rpc/protocol/namespace.ts";
import { firstIdOf, trashExpiryKey, trashKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { type CheckContext, facts, recordOf, formatKey } from "./check-context.ts";
import type { Found } from "./finding.ts";
import {
  type UnlinkedUsage,
  unlinkedUsage,
  unlinkedWeightOf,
} from "../state/context/unlinked-usage.ts";
import { trashedFile, trashRecord } from "../state/retention/trash-items.ts";
import { detachedPathOf } from "../state/core/file-states.ts";

export function checkRetainedInode(context: CheckContext, inode: Inode): void {
  const { id, link } = inode;
  const retained = inode.trash?.retained;
  const report = (is: string, wanted: string) =>
    context.report({ check: "names", inode: id, subject: `inode ${id}`, is, wanted });
  if (retained !== undefined)
    for (const each of retained.charge.directories) addUsage(context, each, retained.charge, -1);
  for (const each of inode.lastQuotas ?? [])
    addUnlinked(context, each, unlinkedWeightOf(inode), -1);
  const mount = context.tables.mounts.get(inode.mountId);
  if (mount === undefined) return;
  if (id === mount.kept) context.relation.add(facts.retention(`directory ${id}`), 1);
  if (id === mount.root && mount.kept !== undefined)
    context.relation.add(facts.retention(`directory ${mount.kept}`), -1);
  if (id === mount.kept && (detachedPathOf(inode) === undefined || inode.mode !== 0o700))
    report("holds retained files, but is not hidden and private", "a hidden path and mode 700");
  const isTrashed =
    retained?.isTrash === true || (inode.trash?.spare ?? inode.trash?.trashedFile) !== undefined;
  if (isTrashed && !context.known.has(facts.trashed(id, inode.trash?.trashedFile ?? 0)))
    report("is in the trash, but has no item there", "an item, without which it never expires");
  const isKept = link !== undefined && link.parent === mount.kept;
  if (isKept !== (retained !== undefined)) {
    const is = isKept ? "is among the retained files" : "is marked as retained";
    report(is, "both the mark and a link in its mount's directory of retained files");
  }
}

/** Must precede the checks of inodes. */
export function checkTrashedFileRow(context: CheckContext, key: string, value: Uint8Array): void {
  const file = recordOf(context, trashedFile, key, value);
  if (file === undefined) return;
  context.known.add(facts.trashed(file.inode, firstIdOf(key)));
  context.relation.add(itemsFact(firstIdOf(key)), file.items);
}

const itemsFact = (file: number) => facts.retention(`the items of trashed file ${file}`);

export function checkTrashRow(context: CheckContext, key: string, value: Uint8Array): void {
  const item = recordOf(context, trashRecord, key, value);
  if (item === undefined) return;
  checkTrashExpiryRow(context, trashExpiryKey(item.expiresAtMs, item), -1);
  context.relation.add(itemsFact(item.file), -1);
  if (trashKey(item) === key) return;
  const [subject, is] = [`row ${formatKey(key)}`, "records another path or id"];
  context.report({ check: "row", subject, is, wanted: "those in its key" });
}

export function checkTrashExpiryRow({ relation }: CheckContext, key: string, count = 1): void {
  relation.add(facts.retention(`row ${formatKey(key)}`), count);
}

export function checkKeptUsageRow(context: CheckContext, key: string, value: Uint8Array): void {
  const usage = recordOf(context, keptUsage, key, value);
  if (usage !== undefined) addUsage(context, firstIdOf(key), usage, 1);
}

function addUsage({ relation }: CheckContext, directory: number, usage: KeptUsage, sign: 1 | -1) {
  for (const unit of ["bytes", "inodes"] as const) {
    const subject = `the ${unit} charged to directory ${directory}`;
    if (usage[unit] > 0) relation.add(facts.retention(subject), sign * usage[unit]);
  }
}

export function checkUnlinkedUsageRow(context: CheckContext, key: string, value: Uint8Array): void {
  const usage = recordOf(context, unlinkedUsage, key, value);
  if (usage !== undefined) addUnlinked(context, firstIdOf(key), usage, 1);
}

function addUnlinked(
  { relation }: CheckContext,
  directory: number,
  usage: UnlinkedUsage,
  sign: 1 | -1,
) {
  for (const unit of ["high", "low", "inodes"] as const) {
    const subject = `open, deleted files ("${unit}") charged to directory ${directory}`;
    if (usage[unit] > 0) relation.add(facts.retention(subject), sign * usage[unit]);
  }
}

export function describeRetentionDifference(subject: string, excess: number): Found {
  return {
    check: "usage",
    subject: `the count of ${subject}`,
    is: `is ${Math.abs(excess)} too ${excess > 0 ? "high" : "low"}`,
    wanted: "agreement with the retained files",
  };
}
