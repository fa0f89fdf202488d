/**
 * Creates and discards job outputs that are not published at their paths yet. They are ordinary
 * inodes below a directory without a parent, so they have no path and are never written back.
 *
 * Invariant: a lineage's `hidden` directory contains only its own outputs, of three kinds: empty
 * placeholders (declared), outputs of the running attempt (staged), and outputs of a rerun that
 * differ from the recorded ones (diverged).
 */
import { type InodeId, type LineageId, rootInodeId } from "../../../../lib/ids.ts";
import { hiddenOutputPrefix } from "../../../../lib/reserved-names.ts";
import { setGroupId } from "../../../../rpc/inode-rules/access.ts";
import type { JobOwner, LineageOutput } from "../../../../rpc/protocol/lineage/jobs.ts";
import type { PathPolicy } from "../../../../rpc/protocol/path-policy.ts";
import { putNewRights, rightsOfNew } from "../../access/xattrs.ts";
import { type Context, createInode, patchInode } from "../../context/context.ts";
import { outputTreeKey } from "../../core/keys.ts";
import { type Inode, type InodePatch, type Link, removedInodeId } from "../../core/model.ts";
import type { Lineage } from "../../core/records/lineage.ts";
import { inodeOf, nextId } from "../../core/queries.ts";
import { policyMode } from "../namespace/entries.ts";
import { addEdge, addLink, forgetFileLink } from "../../namespace/links.ts";
import { defaultsBelow } from "../../core/path-policies.ts";
import { moveToRemoved } from "../removal/trees.ts";
import { releaseCharge } from "../../lineage/output-quotas.ts";
import { outputTree } from "../../core/output-rows.ts";
import { releaseOutput } from "../../lineage/output-work.ts";
import { isHiddenOutput } from "../../lineage/outputs.ts";

export const outputModes = { file: 0o644, directory: 0o755, symlink: 0o777 } as const;

interface NewOutput {
  readonly kind: keyof typeof outputModes;
  readonly owner: JobOwner;
  /** The directory from which the output inherits its mount, group and ACLs. */
  readonly parent: Inode;
}

export function createHiddenDirectory(context: Context): InodeId {
  const { mountId } = inodeOf(context.state, rootInodeId)!;
  return createInode(context, { kind: "directory", mode: 0, uid: 0, gid: 0, mountId }).id;
}

/** Creates an empty output in a hidden directory. */
export function createHidden(context: Context, hidden: InodeId, output: NewOutput): InodeId {
  const link = { parent: hidden, name: `${hiddenOutputPrefix}${nextId(context.state, "Inode")}` };
  const policy = defaultsBelow(context.state, output.parent.id).owner;
  return createOutput(context, { ...output, policy }, { link });
}

/**
 * Creates an inode with the owner, mode and ACLs that it would get if the job's owner created it in
 * `parent`.
 */
export function createOutput(
  context: Context,
  { kind, owner, parent, policy }: NewOutput & { readonly policy: PathPolicy["owner"] },
  fields: InodePatch & { readonly link: Link },
): InodeId {
  const wanted = { fileKind: kind, mode: outputModes[kind] };
  const mode =
    policy === undefined || kind === "symlink" ? wanted.mode : policyMode(wanted, policy);
  const rights = rightsOfNew(context, parent, { kind, mode, umask: 0 });
  const inherited = parent.mode & setGroupId;
  const isDirectory = kind === "directory";
  const attributes = {
    kind,
    mode: rights.mode | (isDirectory ? inherited : 0),
    uid: policy?.uid ?? owner.uid,
    gid: policy?.gid ?? (inherited === 0 ? owner.gid : parent.gid),
    mountId: parent.mountId,
  };
  const created = createInode(context, attributes, {
    writeType: "MUST_CACHE",
    createdAtMs: isDirectory ? context.clusterTimeMs : undefined,
    ...fields,
  });
  if ((rights.access ?? rights.defaults) !== undefined) {
    patchInode(context, created.id, putNewRights(context, created.id, rights));
  }
  addEdge(context, created, fields.link);
  return created.id;
}

/** Makes an empty file or directory an output of the lineage. */
export function attach(context: Context, lineage: LineageId, id: InodeId): void {
  const isDirectory = inodeOf(context.state, id)!.kind === "directory";
  const part = isDirectory ? { root: id, index: undefined } : undefined;
  const { mountId } = patchInode(context, id, { lineage: { producer: lineage, part } });
  if (!isDirectory) return;
  context.state.write(outputTree, outputTreeKey(id), {
    lineage,
    mountId,
    entries: 0,
    unfilled: 0,
    changedIndex: 0,
    unpersistedFiles: 0,
    unpersistedBytes: 0,
    deletedInputs: 0,
  });
}

/**
 * Deletes an output if it has not been published. This does not detach the inode from its job;
 * `releaseOutput` does.
 */
export function removeHidden(context: Context, { inode }: LineageOutput): void {
  releaseCharge(context, inode);
  const node = inodeOf(context.state, inode);
  if (node?.link === undefined || !isHiddenOutput(node)) return;
  if (node.kind === "directory") moveToRemoved(context, node, node.link);
  else forgetFileLink(context, node, node.link);
}

/**
 * Deletes the lineage's staged or diverged outputs, as selected by `results`, and then its hidden
 * directory if that is empty. Returns the updated record, which the caller must store.
 */
export function discard(
  context: Context,
  id: LineageId,
  record: Lineage,
  ...results: ("staged" | "diverged")[]
): Lineage {
  const now = { ...record };
  for (const result of results) {
    for (const { output } of record[result]?.outputs ?? []) {
      removeHidden(context, output);
      releaseOutput(context, id, output);
    }
    now[result] = undefined;
  }
  const hidden = record.hidden && inodeOf(context.state, record.hidden);
  if (hidden?.childCount !== 0) return now;
  addLink(context, hidden, { parent: removedInodeId, name: String(hidden.id) });
  return { ...now, hidden: undefined };
}
