/**
 * Decides the owners, modes and ACLs of a job's outputs. Modes are not part of an output's hash, so
 * a recovery never changes one.
 *
 * Invariants
 * 1. A new output has the mode that its job gave it, without setuid and setgid.
 * 2. An output that replaces another lets nobody but its owner read or write more than before. It is
 *    executable if its job says so, but only for those who may read or execute the old one.
 */
import type { InodeId } from "../../../../lib/ids.ts";
import { permission, setGroupId } from "../../../../rpc/inode-rules/access.ts";
import { accessAclName, defaultAclName } from "../../../../rpc/inode-rules/acl.ts";
import { assuredPermissions, intersectRights } from "../../../../rpc/inode-rules/intersection.ts";
import {
  areSameRights,
  limitedTo,
  type Rights,
  withMode,
} from "../../../../rpc/inode-rules/rights.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import { maxOutputBatch } from "../../../../rpc/protocol/lineage/job-outputs.ts";
import type { PointReader } from "../../../metastore/types.ts";
import { putXattr } from "../../access/xattrs.ts";
import { type Context, patchInode, refuse, requireAtMost } from "../../context/context.ts";
import type { Inode } from "../../core/model.ts";
import type { Lineage } from "../../core/records/lineage.ts";
import { inodeOf, may, pathOf, primaryLinkOf, rightsOf } from "../../core/queries.ts";
import { lineageOf } from "../../core/lineage-queries.ts";
import { defaultsBelow } from "../../core/path-policies.ts";
import { outputModes } from "./hidden-outputs.ts";
import { callerOf } from "../../lineage/input-commands.ts";
import { entriesOf, isHiddenOutput } from "../../lineage/outputs.ts";
import { requireLineage } from "../../lineage/records.ts";
import { sourceOf } from "../../lineage/runs.ts";

/**
 * Returns the rights that a new output inherits. A file loses its setuid and setgid bits, as it would
 * after a write.
 */
function inheritedRights(reader: PointReader, old: Inode): Rights {
  return { ...rightsOf(reader, old), mode: old.kind === "directory" ? old.mode : old.mode & 0o777 };
}

function hasRights(reader: PointReader, node: Inode, rights: Rights): boolean {
  return node.mode === rights.mode && areSameRights(inheritedRights(reader, node), rights);
}

/** Returns whether `node`, an entry of a directory output, has the rights to replace `old`. */
export function hasRightsOf(reader: PointReader, node: Inode, old: Inode): boolean {
  return hasRights(reader, node, rightsFor(reader, node, old));
}

/** Gives the owner the bits of `mode`, and makes a file executable for its readers as `mode` does. */
function widened(rights: Rights, mode: number, kind: Inode["kind"]): Rights {
  const executable = kind === "file" ? mode & (rights.mode >> 2) & 0o011 : 0;
  const wider = rights.mode | (mode & 0o700) | executable;
  return wider === rights.mode ? rights : withMode(rights, wider);
}

/**
 * Returns the rights of an output that a job has computed.
 * @param given The mode that the job gave a declared output. That of an entry is in its manifest.
 */
function rightsOfResult(reader: PointReader, heir: Inode, old: Inode, given?: number): Rights {
  const present = inheritedRights(reader, old);
  const { root, index } = heir.lineage?.part ?? {};
  const [entry] = index === undefined ? [] : entriesOf(reader, { inode: root! }, index, index + 1);
  const raw = given ?? entry?.mode;
  if (raw === undefined) return present;
  const mode = raw & (heir.kind === "directory" ? 0o1777 : 0o777);
  const record = lineageOf(reader, heir.lineage!.producer!)!;
  if (!record.committed && isPlainPlaceholder(old, heir, record))
    return { ...present, mode: mode | (present.mode & setGroupId) };
  // The job's umask is not its own choice. Those whom it lets read may thus keep writing, as they
  // would if the job had overwritten the file.
  const limit = withMode(present, mode | ((mode & 0o044) >> 1));
  return widened(limitedTo(present, limit), mode, heir.kind);
}

/** Returns the rights of the earlier run's inode of which an unpublished output is a copy, if any. */
function originalRightsOf(
  reader: PointReader,
  node: Inode,
  output: number | undefined,
): Rights | undefined {
  const record = node.lineage?.producer && lineageOf(reader, node.lineage?.producer);
  const source = record && sourceOf(reader, record);
  if (!record || !source) return undefined;
  const root = node.lineage?.part?.root ?? node.id;
  const index =
    output ??
    record.staged?.outputs.find((each) => each.output.inode === root)?.index ??
    record.outputs.findIndex(({ inode }) => inode === root);
  let found: { readonly inode: InodeId } | undefined = source.outputs[index];
  const entry = node.lineage?.part?.index;
  if (found !== undefined && entry !== undefined)
    [found] = entriesOf(reader, found, entry, entry + 1);
  const original = found && inodeOf(reader, found.inode);
  if (original?.kind === node.kind) return inheritedRights(reader, original);
  if (record.history!.isRerun === true) return undefined;
  // The original was deleted during the copy, and may have been private.
  return { mode: node.mode & 0o700, uid: record.owner.uid, gid: node.gid };
}

/** Returns whether `node` only holds the place of `heir`, with rights that no user has chosen. */
function isPlainPlaceholder(node: Inode, heir: Inode, { owner }: Lineage): boolean {
  return (
    node.lineage?.producer === heir.lineage?.producer &&
    node.writeType === "MUST_CACHE" &&
    node.uid === owner.uid &&
    node.acl === undefined &&
    (node.mode & 0o777) === (node.kind === "file" ? outputModes.file : outputModes.directory)
  );
}

/** Returns the rights of `heir`, a copy of an inode with the rights `kept`. */
function rightsOfCopy(
  reader: PointReader,
  heir: Inode,
  kept: Rights,
  replaced: Inode | undefined,
): Rights {
  const record = lineageOf(reader, heir.lineage!.producer!)!;
  if (replaced === undefined || isPlainPlaceholder(replaced, heir, record)) return kept;
  const present = widened(inheritedRights(reader, replaced), kept.mode, heir.kind);
  // An owner can change the mode, and so must be entitled to both the content and the path. The
  // job's owner always is.
  const needed = permission.read | (heir.kind === "directory" ? permission.execute : 0);
  const keepsOwner =
    present.uid === kept.uid || (assuredPermissions(kept, present.uid) & needed) === needed;
  return intersectRights(present, kept, keepsOwner ? present.uid : record.owner.uid);
}

interface Origin {
  /** The index of the declared output, if the record does not list the inode yet. */
  readonly output?: number;
  /** The mode that the job gave a declared output. */
  readonly given?: number | undefined;
}

function rightsFor(reader: PointReader, heir: Inode, replaced?: Inode, origin?: Origin): Rights {
  const kept = originalRightsOf(reader, heir, origin?.output);
  return kept
    ? rightsOfCopy(reader, heir, kept, replaced)
    : rightsOfResult(reader, heir, replaced ?? heir, origin?.given);
}

/**
 * Gives an output its rights, given the one that it replaces. A copy of an earlier run's output grants
 * only the access that the original grants too.
 */
export function inheritRights(
  context: Context,
  id: InodeId,
  replaced: Inode | undefined,
  origin?: Origin,
): void {
  const { state } = context;
  const heir = inodeOf(state, id)!;
  const rights = rightsFor(state, heir, replaced, origin);
  if (hasRights(state, heir, rights)) return;
  const { mode, uid, gid, acls } = rights;
  let node = patchInode(context, id, { mode, uid, gid });
  for (const [name, acl] of [
    [accessAclName, acls?.access],
    [defaultAclName, acls?.defaults],
  ] as const) {
    node = patchInode(context, id, putXattr(context, node, name, acl));
  }
}

/**
 * Returns whether a job may replace `old`, which must still be linked. The new output inherits the
 * owner of `old`, so replacing it amounts to writing it: the job's owner must own it or have write
 * permission. Neither is needed if a path policy would give any new file there that same owner.
 */
export function mayReplace(reader: PointReader, record: Lineage, old: Inode): boolean {
  return (
    old.uid === record.owner.uid ||
    may(reader, callerOf(reader, record), old, permission.write) ||
    old.uid === defaultsBelow(reader, primaryLinkOf(reader, old.id)!.parent).owner?.uid
  );
}

/**
 * Gives entries of an unpublished output directory the owner, mode and ACLs of the entries that
 * they will replace. Skips entries that have been removed or published meanwhile.
 */
export function inheritOutputRights(
  context: Context,
  { lineage, entries }: CommandOf<"inheritOutputRights">,
): void {
  const { state } = context;
  const record = requireLineage(context, lineage);
  requireAtMost(entries.length, maxOutputBatch, "entries");
  for (const { inode, replaces } of entries) {
    const [node, old] = [inodeOf(state, inode), inodeOf(state, replaces)];
    const path = old && pathOf(state, replaces);
    if (node?.lineage?.producer !== lineage || old?.kind !== node.kind || path === undefined)
      continue;
    if (
      node.lineage?.part === undefined ||
      !isHiddenOutput(inodeOf(state, node.lineage?.part.root))
    )
      continue;
    if (!mayReplace(state, record, old)) {
      refuse("PermissionDenied", `"${path}" now belongs to another user; move or remove it first`);
    }
    inheritRights(context, inode, old);
  }
}
