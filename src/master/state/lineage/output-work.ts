/**
 * Uploads the files of a job's output directory, or detaches (releases) them from the job, in
 * bounded steps.
 */
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { LineageOutput } from "../../../rpc/protocol/lineage/jobs.ts";
import { withoutLineage } from "../content/content.ts";
import { type Context, patchInode } from "../context/context.ts";
import { outputEntryKey, outputTreeKey, outputWorkKey } from "../core/keys.ts";
import { inodeOf, isReachable, isRetained } from "../core/queries.ts";
import { isEntryFull, persistFile, queueCreate } from "../writeback/queue.ts";
import { ufsMayHave } from "../writeback/queue-rows.ts";
import { type OutputTree, outputTree, outputWork } from "../core/output-rows.ts";
import { entriesOf, outputTreeOf } from "./outputs.ts";

/** Manifest entries per step. */
const stepEntries = 128;

export function patchTree({ state }: Context, root: InodeId, patch: Partial<OutputTree>): void {
  state.write(outputTree, outputTreeKey(root), { ...outputTreeOf(state, root)!, ...patch });
}

/**
 * Queues the upload of an output. A large directory is only started here, and later log entries
 * continue it.
 */
export function persistOutput(context: Context, { inode, kind }: LineageOutput): void {
  persistInode(context, inode);
  if (kind === "directory") persistEntries(context, inode, 0);
}

/**
 * Detaches an output from its job, so that its files become ordinary files. A large directory is
 * only started here, and later log entries continue it.
 */
export function releaseOutput(context: Context, id: LineageId, output: LineageOutput): void {
  detach(context, id, output.inode);
  if (output.kind === "directory") releaseEntries(context, output.inode);
}

export function stepOutputs(context: Context, { root }: CommandOf<"stepOutputs">): void {
  const work = context.state.read(outputWork, outputWorkKey(root));
  if (work?.action === "persist") persistEntries(context, root, work.next);
  else if (work?.action === "release") releaseEntries(context, root);
}

/**
 * Returns whether the current log entry has done enough work that the rest must wait. The limit per
 * step is not sufficient, because one entry may affect many directory outputs.
 */
function isSpent(context: Context): boolean {
  return context.notes.changes.size > 8 * stepEntries || isEntryFull(context);
}

function persistEntries(context: Context, root: InodeId, from: number): void {
  const { state } = context;
  let next = from;
  for (const { inode } of entriesOf(state, { inode: root }, from, from + stepEntries)) {
    if (isSpent(context)) break;
    if (inodeOf(state, inode)?.lineage?.part !== undefined) persistInode(context, inode);
    next++;
  }
  if (next === outputTreeOf(state, root)!.entries) state.delete(outputWorkKey(root));
  else state.write(outputWork, outputWorkKey(root), { action: "persist", next });
}

function persistInode(context: Context, id: InodeId): void {
  const node = inodeOf(context.state, id);
  if (node === undefined || node.trash?.retained?.isStored === false) return;
  if (!isReachable(context.state, id) && !isRetained(context.state, id)) return;
  if (node.kind === "file") persistFile(context, node);
  else if (!ufsMayHave(node)) queueCreate(context, node);
}

function releaseEntries(context: Context, root: InodeId): void {
  const { state } = context;
  const { lineage, entries } = outputTreeOf(state, root)!;
  const left = isSpent(context) ? entries : Math.max(0, entries - stepEntries);
  for (const { inode } of entriesOf(state, { inode: root }, left)) detach(context, lineage, inode);
  for (let index = left; index < entries; index++) state.delete(outputEntryKey(root, index));
  if (left > 0) {
    patchTree(context, root, { entries: left });
    state.write(outputWork, outputWorkKey(root), { action: "release", next: 0 });
  } else {
    state.delete(outputTreeKey(root));
    state.delete(outputWorkKey(root));
  }
}

function detach(context: Context, id: LineageId, inode: InodeId): void {
  const node = inodeOf(context.state, inode);
  if (node?.lineage?.producer !== id) return;
  patchInode(context, inode, withoutLineage(node, { producedVersion: node.version }));
}
