/**
 * Collects the information about a job that the leader uses to decide which job outputs to persist
 * (checkpoint) next.
 */
import type { InodeId, LineageId, MountId } from "../../lib/ids.ts";
import type { UnpersistedJob } from "../../lineage/recovery-time.ts";
import type { Inode } from "../state/core/model.ts";
import {
  inodeOf,
  isAsRecorded,
  lineageOf,
  mountOf,
  writebackErrorOf,
} from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

export interface KnownJob extends UnpersistedJob {
  /** Cluster time at which the last successful run finished, or 0. */
  readonly madeAtMs: number;
  /** True if every output that can be persisted is queued for write-back. */
  readonly isInTransit: boolean;
  /** The input files and their recorded versions. */
  readonly inputs: readonly { readonly inode: InodeId; readonly version: number }[];
  /** Deleted outputs that other jobs use as inputs. */
  readonly deleted: readonly InodeId[];
  /** The distinct mounts of the outputs that can still be persisted. */
  readonly mounts: readonly MountId[];
  /** True if recomputation is at risk, for example because an input was changed or removed. */
  readonly isUrgent: boolean;
  /** False if the job was recorded with `checkpoint: lazy`. */
  readonly isEager: boolean;
}

/** Describes a job, or returns undefined if all its outputs are persisted or no longer needed. */
export function unpersistedJobOf(reader: PointReader, id: LineageId): KnownJob | undefined {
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
    if (isDeleted ? file.readers === undefined : record.committed && isPersisted(file)) continue;
    isNeeded = true;
    if (isDeleted) deleted.push(inode);
    if (isDeleted || !canPersist(reader, file)) {
      found.isStorable = false;
    } else {
      if (record.committed) mounts.add(file.mountId);
      if (file.persistence !== "pending") found.isInTransit = false;
    }
    if (record.committed && !isDeleted) found.bytes += file.size;
  }
  if (!isNeeded) return undefined;
  if (mounts.size === 0) found.isInTransit = false;
  const producers: LineageId[] = [];
  // Non-deterministic outputs cannot be recomputed, so they must be persisted urgently.
  const isIrreproducible = record.committed && record.job.deterministic === false;
  let isUrgent = isIrreproducible;
  for (const input of record.inputs) {
    const file = inodeOf(reader, input.inode);
    if (file?.lineageId !== undefined) producers.push(file.lineageId);
    if (file === undefined || (file.nlink === 0 && file.lineageId === undefined)) isUrgent = true;
    else if (!isAsRecorded(file, input)) isUrgent = true;
  }
  const last = record.attempts.findLast(({ exitCode, error }) => {
    return exitCode === 0 && error === undefined;
  });
  const tookMs = isIrreproducible ? Number.MAX_SAFE_INTEGER : (last?.durationMs ?? 0);
  const durationMs = record.committed ? tookMs : undefined;
  const madeAtMs = last === undefined ? 0 : last.startedMs + (last.durationMs ?? 0);
  const parents = [...new Set(producers)];
  const inputs = record.inputs.map(({ inode, version }) => ({ inode, version }));
  const files = { inputs, deleted, mounts: [...mounts] };
  const isEager = record.job.checkpoint !== "lazy";
  return { id, parents, durationMs, madeAtMs, isUrgent, isEager, ...files, ...found };
}

/** Returns the job's outputs that can be persisted and are not yet queued for write-back. */
export function outputsToPersist(reader: PointReader, id: LineageId): readonly Inode[] {
  const outputs = lineageOf(reader, id)?.outputs ?? [];
  return outputs.flatMap(({ inode }: { inode: InodeId }) => {
    const file = inodeOf(reader, inode);
    if (file?.lineageId !== id || file.nlink === 0 || isPersisted(file)) return [];
    return file.persistence !== "pending" && canPersist(reader, file) ? [file] : [];
  });
}

/** An empty file counts as persisted, because it has no data to lose. */
function isPersisted({ size, persistence }: Inode): boolean {
  return size === 0 || persistence === "persisted";
}

function canPersist(reader: PointReader, file: Inode): boolean {
  return (
    mountOf(reader, file.mountId)?.readOnly === false &&
    writebackErrorOf(reader, file) === undefined
  );
}
