/**
 * Moves a hidden output to its path in bounded time, replacing the job's previous output.
 *
 * In a bucket, renaming the old directory costs a copy per object. Deleting it in place would avoid
 * that, but every upload, rename and listing of the new tree would have to wait. An object that
 * another program adds just before the rename survives under the hidden name.
 *
 * Invariants
 * 1. Only unmodified outputs of the same job are replaced, and the entries that the job adopts or
 *    was told to replace (existing-entries.ts). Before a directory is replaced, the leader checks
 *    that it contains no other files. The replacement fails if anything has changed since then.
 * 2. A replaced output is kept for the job's history if the retention policy says so. Otherwise a
 *    directory is renamed in the UFS before anything is written at its path. Garbage
 *    collection then deletes its objects one by one, so objects unknown to Weir are never deleted.
 * 3. The job's owner must still be allowed to make the change.
 */
import type { WritebackOpId } from "../../../../lib/ids.ts";
import { exchangePath } from "../../../../lib/reserved-names.ts";
import { permission } from "../../../../rpc/inode-rules/access.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import type { LineageOutput } from "../../../../rpc/protocol/lineage/jobs.ts";
import { requireRemovable, requireWriteIn, requireWriteOrOwn } from "../../access/permissions.ts";
import { requireNoOtherLease } from "../../content/leases.ts";
import { type Context, refuse, transition } from "../../context/context.ts";
import { type Inode, type Link, removedInodeId } from "../../core/model.ts";
import type { Lineage } from "../../core/records/lineage.ts";
import { edgeOf, inodeOf, nextId } from "../../core/queries.ts";
import { isRepeatable } from "../../core/lineage-queries.ts";
import { disksAround, requireNoDiskWithin } from "../../mounts/disks.ts";
import { ufsPathOfLink } from "../../mounts/ufs-paths.ts";
import { dropDirectory, requireWritableDirectory } from "../namespace/entries.ts";
import { requireDepthToMove } from "../../namespace/heights.ts";
import { dropFileLink, moveLink } from "../../namespace/links.ts";
import { putPolicy } from "../../policies/policy-rows.ts";
import { defaultsBelow, ownPolicy } from "../../core/path-policies.ts";
import { requireWithinQuota } from "../../policies/quotas.ts";
import { moveToRemoved } from "../removal/trees.ts";
import { queue, queueAttributes, queueCreate } from "../../writeback/queue.ts";
import { ufsMayHave } from "../../writeback/queue-rows.ts";
import { passOnObjects, passOnTree, removeSurplus, vacate } from "./existing-entries.ts";
import { keepOutput } from "./history.ts";
import { callerOf, requireAccess } from "../../lineage/input-commands.ts";
import { releaseCharge } from "../../lineage/output-quotas.ts";
import { inheritRights } from "./output-rights.ts";
import { persistOutput } from "../../lineage/output-work.ts";
import {
  foreignFileReason,
  isHiddenOutput,
  isOfJob,
  occupantOf,
  outputTreeOf,
  outputLinkOf,
} from "../../lineage/outputs.ts";

/** Returns the directory in which an output is to be published. */
export function requireOutputLink(
  context: Context,
  { path }: { path: string },
  outputLink: Link,
): Inode {
  if (context.depths.of(outputLink.parent) === undefined) {
    refuse("NotFound", `the directory of output "${path}" was removed; record the job again`);
  }
  return inodeOf(context.state, outputLink.parent)!;
}

type Checks = Pick<CommandOf<"commitAttempt">, "checked" | "existing">;

/** Fails with `Busy` if an entry that the job did not produce has changed since it was checked. */
export function requireUnchanged({ state }: Context, { existing = [] }: Checks): void {
  for (const { inode, link, version, ctime, childCount } of existing) {
    const node = inodeOf(state, inode);
    const isSame =
      node?.version === version &&
      node.ctime.sec === ctime.sec &&
      node.ctime.nsec === ctime.nsec &&
      node.childCount === childCount &&
      (link ? edgeOf(state, link.parent, link.name)?.child === inode : node.nlink > 0) &&
      node.lease === undefined;
    if (!isSame) refuse("Busy", "an existing output changed while it was being replaced");
  }
}

/** Publishes `output` in the place of the record's output number `index`. Its job gave it `mode`. */
export function switchOutput(
  context: Context,
  {
    lineage: id,
    checked,
    keeps,
    existing = [],
  }: Pick<CommandOf<"commitAttempt">, "lineage" | "keeps"> & Checks,
  record: Lineage,
  { index, output, mode }: { index: number; output: LineageOutput; mode?: number | undefined },
): void {
  const { state } = context;
  const { path, inode } = output;
  const to = outputLinkOf(state, record, index);
  const parent = requireOutputLink(context, output, to);
  const node = inodeOf(state, inode);
  if (node?.link === undefined || !isHiddenOutput(node)) {
    refuse("NotFound", `the new version of "${path}" was removed`);
  }
  if (node.mountId !== parent.mountId) refuse("CrossMount", `"${path}" is now on another mount`);
  const asOwner = { ...context, caller: callerOf(state, record) };
  requireAccess(asOwner, { inode: parent.id, path }, permission.execute);
  requireWriteIn(asOwner, requireWritableDirectory(asOwner, parent.id));
  requireDepthToMove(context, node, node.link, to);
  requireNoDiskWithin(context, to);
  const old = occupantOf(state, to);
  const entries = existing.filter((each) => each.output === index);
  const isExisting = old !== undefined && entries[0]?.inode === old.id;
  if (entries.length > 0 && !isExisting && !checked?.some(({ root }) => root === old?.id)) {
    refuse("Busy", `"${path}" changed while it was being replaced`);
  }
  inheritRights(context, inode, old?.kind === node.kind ? old : undefined, { given: mode });
  if (old !== undefined) {
    if (old.kind === node.kind && isVacant(old)) requireWriteIn(asOwner, old);
    else if (isExisting ? old.kind !== node.kind : !isOfJob(state, id, record, old)) {
      refuse("AlreadyExists", foreignFileReason(path));
    }
    requireRemovable(asOwner, parent, old);
    // The new output inherits the owner of `old`, so replacing `old` needs the same permission as
    // writing it. Skip the check if a path policy would give any new file here that same owner.
    if (old.uid !== defaultsBelow(state, parent.id).owner?.uid) requireWriteOrOwn(asOwner, old);
    requireNoOtherLease(context, old);
    const checkedIndex = checked?.find(({ root }) => root === old.id)?.index ?? -1;
    const tree =
      old.childCount > 0 && !isExisting ? outputTreeOf(state, old.lineage!.part!.root)! : undefined;
    if (tree !== undefined && tree.changedIndex > checkedIndex) {
      refuse("Busy", `"${path}" changed while it was being replaced`);
    }
    if (old.kind === node.kind) inheritPolicy(context, output, old);
    removeSurplus(asOwner, entries);
    const rest = inodeOf(state, old.id)!;
    const isKept = old.lineage?.producer !== id && keepOutput(context, rest, to, keeps === true);
    if (isExisting) vacate(context, rest, to, inode);
    else if (!isKept) remove(context, rest, to);
  }
  releaseCharge(context, inode);
  moveLink(context, inodeOf(state, inode)!, { from: node.link, to, isShown: true });
  if (!isExisting) passOnObjects(context, entries);
  else if (node.kind === "directory") passOnTree(context, entries);
  const wasInUfs = old !== undefined && ufsMayHave(old);
  const hadData = old?.kind === "file" || old?.childCount !== 0;
  // Upload now if the output cannot be recomputed, or is a directory without files. Lineage
  // checkpoints upload only files, so they would never create such a directory in the UFS.
  const mustPersist = record.committed || !isRepeatable(record) || output.files === 0;
  if (mustPersist || isExisting || (wasInUfs && hadData)) persistOutput(context, output);
  else if (wasInUfs && node.kind === "directory") queueCreate(context, inodeOf(state, inode)!);
}

/** Returns whether the inode is an empty directory that belongs to no job. */
function isVacant({ loaded, childCount, mountPoint, lineage }: Inode): boolean {
  return loaded && childCount === 0 && !mountPoint && lineage?.producer === undefined;
}

function inheritPolicy(context: Context, { inode, path }: LineageOutput, old: Inode): void {
  const policy = ownPolicy(context.state, old);
  if (policy === undefined) return;
  const node = inodeOf(context.state, inode)!;
  const usage = context.usage.totalOf(node);
  if (policy.quota !== undefined) requireWithinQuota(path, policy.quota, usage);
  putPolicy(context, node, policy);
  // The old output may be kept, but there must not be one more share with each run.
  if (policy.cacheShare !== undefined)
    putPolicy(context, old, { ...policy, cacheShare: undefined });
}

function remove(context: Context, old: Inode, link: Link): void {
  if (old.kind !== "directory") dropFileLink(context, old, link);
  else if (old.childCount === 0) dropDirectory(context, old, link);
  else {
    if (ufsMayHave(old)) hideReplacedDirectory(context, old, link);
    moveToRemoved(context, old, link);
  }
}

/**
 * Queues a UFS rename of a replaced output directory to a hidden name in its disk's root. That
 * path stays valid until the tree is deleted, even if its former ancestors are renamed.
 */
function hideReplacedDirectory(context: Context, old: Inode, link: Link): void {
  // Make the directory private first, because after the move the permissions of its former
  // ancestors no longer protect it.
  queueAttributes(context, old, { rights: { mode: 0o700 } });
  const from = ufsPathOfLink(context.state, link)!;
  const { above } = disksAround(context, link);
  const to = exchangePath(
    above === undefined ? "" : `${above}/`,
    nextId(context.state, "WritebackOp") as WritebackOpId,
  );
  queue(context, {
    mountId: old.mountId,
    action: { kind: "rename", from, to, inode: old.id, of: "directory" },
    directories: [link.parent, removedInodeId],
    tombstone: link,
    moves: true,
  });
  transition(context, old.id, { kind: "detached", path: to });
}
