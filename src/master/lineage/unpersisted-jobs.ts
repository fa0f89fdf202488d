/** What the state says of a recorded job and its outputs, as far as the choice of checkpoints goes by it. */
import type { InodeId, LineageId, MountId } from "../../lib/ids.ts";
import type { UnstoredJob } from "../../lineage/recovery-time.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, isAsRecorded, lineageOf, mountOf, refusalOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

export interface KnownJob extends UnstoredJob {
  /** Cluster time at which its last run had ended; 0 before. */
  readonly madeAtMs: number;
  /** All that can go to a store is on its way there. */
  readonly isInTransit: boolean;
  /** Each with the version that the job was recorded with. */
  readonly inputs: readonly { readonly inode: InodeId; readonly version: number }[];
  /** Outputs that were deleted, and that other jobs read. */
  readonly deleted: readonly InodeId[];
  /** Where its outputs go that are in no store yet, and could be: each mount once. */
  readonly mounts: readonly MountId[];
  /** One of these was changed or removed: soon nobody can make the outputs again. */
  readonly isUrgent: boolean;
}

/** Undefined where nobody has to run the job again: all that it made is in its store, or nothing needs it. */
export function unstoredJobOf(reader: PointReader, id: LineageId): KnownJob | undefined {
  const record = lineageOf(reader, id);
  if (record === undefined) return undefined;
  const found = { bytes: 0, readers: 0, isStorable: true, isInTransit: record.committed };
  const mounts = new Set<MountId>();
  const deleted: InodeId[] = [];
  let isNeeded = false;
  for (const { inode } of record.outputs) {
    const file = inodeOf(reader, inode);
    if (file?.lineageId !== id) continue;
    found.readers += file.readers ?? 0;
    const isDeleted = file.nlink === 0;
    if (isDeleted ? file.readers === undefined : record.committed && isStored(file)) continue;
    isNeeded = true;
    if (isDeleted) deleted.push(inode);
    if (isDeleted || !mayBeStored(reader, file)) {
      found.isStorable = false;
    } else {
      if (record.committed) mounts.add(file.mountId);
      if (file.persistence !== "pending") found.isInTransit = false;
    }
    if (record.committed && !isDeleted) found.bytes += file.size;
  }
  if (!isNeeded) return undefined;
  if (mounts.size === 0) found.isInTransit = false;
  const makers: LineageId[] = [];
  // Until a store has it, nothing that is made of it can be promised.
  const isUnique = record.committed && record.job.deterministic === false;
  let isUrgent = isUnique;
  for (const input of record.inputs) {
    const file = inodeOf(reader, input.inode);
    if (file?.lineageId !== undefined) makers.push(file.lineageId);
    if (file === undefined || (file.nlink === 0 && file.lineageId === undefined)) isUrgent = true;
    else if (!isAsRecorded(file, input)) isUrgent = true;
  }
  const last = record.attempts.findLast(({ exitCode, error }) => {
    return exitCode === 0 && error === undefined;
  });
  const tookMs = isUnique ? Number.MAX_SAFE_INTEGER : (last?.durationMs ?? 0);
  const durationMs = record.committed ? tookMs : undefined;
  const madeAtMs = last === undefined ? 0 : last.startedMs + (last.durationMs ?? 0);
  const parents = [...new Set(makers)];
  const inputs = record.inputs.map(({ inode, version }) => ({ inode, version }));
  const files = { inputs, deleted, mounts: [...mounts] };
  return { id, parents, durationMs, madeAtMs, isUrgent, ...files, ...found };
}

/** The outputs of a job that could go to their store, and are not on their way there. */
export function outputsToStore(reader: PointReader, id: LineageId): readonly Inode[] {
  const outputs = lineageOf(reader, id)?.outputs ?? [];
  return outputs.flatMap(({ inode }: { inode: InodeId }) => {
    const file = inodeOf(reader, inode);
    if (file?.lineageId !== id || file.nlink === 0 || isStored(file)) return [];
    return file.persistence !== "pending" && mayBeStored(reader, file) ? [file] : [];
  });
}

/** Of an empty file nothing can be lost. */
function isStored({ size, persistence }: Inode): boolean {
  return size === 0 || persistence === "persisted";
}

function mayBeStored(reader: PointReader, file: Inode): boolean {
  return mountOf(reader, file.mountId)?.readOnly === false && refusalOf(reader, file) === undefined;
}
