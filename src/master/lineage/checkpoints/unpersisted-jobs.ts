/**
 * Collects the information about a job that the leader uses to decide which job outputs to persist
 * (checkpoint) next.
 */
import type { InodeId, LineageId, MountId } from "../../../lib/ids.ts";
import type { UnpersistedJob } from "../../../lineage/graph-algorithms/recovery-time.ts";
import { type Inode, removedInodeId } from "../../state/core/model.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { inodeOf, mountOf } from "../../state/core/queries.ts";
import {
  canBeRecomputed,
  isAsRecorded,
  isRepeatable,
  lineageOf,
} from "../../state/core/lineage-queries.ts";
import { writebackErrorOf } from "../../state/core/op-queries.ts";
import type { PointReader } from "../../metastore/types.ts";
import { fileInputsOf, producersOf } from "../../state/lineage/inputs.ts";
import { entriesOf, outputTreeOf } from "../../state/lineage/outputs.ts";
import { isKept } from "../../state/lineage/runs.ts";

const sampleSize = 16;

export interface KnownJob extends UnpersistedJob {
  /** Cluster time at which the last successful run finished, or 0. */
  readonly madeAtMs: number;
  /**
   * True if all outputs that can be persisted are queued for write-back. For an output directory,
   * it is enough that one batch of its files is queued.
   */
  readonly isInTransit: boolean;
  /** The inputs declared as files, and their recorded versions. */
  readonly inputs: readonly { readonly inode: InodeId; readonly version: number }[];
  /** Deleted outputs that other jobs use as inputs. */
  readonly deleted: readonly InodeId[];
  /**
   * True if an output directory has deleted files that other jobs may use as inputs. Those files
   * are not listed in `deleted`.
   */
  readonly hasDeletedParts: boolean;
  /** The distinct mounts of the outputs that can still be persisted. */
  readonly mounts: readonly MountId[];
  /** True if recomputation is at risk, for example because an input was changed or removed. */
  readonly isUrgent: boolean;
  /** False if the job was recorded with `checkpoint: lazy`. */
  readonly isEager: boolean;
}

/**
 * Describes a job, or returns undefined if all its outputs are persisted or no longer needed. The
 * cost does not depend on the size of its directories.
 * @param hasBatch Whether a batch of files from its directory outputs is being persisted.
 */
export function unpersistedJobOf(
  reader: PointReader,
  id: LineageId,
  hasBatch: boolean,
): KnownJob | undefined {
  const record = lineageOf(reader, id);
  if (record === undefined || record.history?.isArchived === true) return undefined;
  const found = { bytes: 0, readers: 0, isStorable: true, isInTransit: record.committed };
  const mounts = new Set<MountId>();
  const deleted: InodeId[] = [];
  let isNeeded = false;
  let hasDeletedParts = false;
  for (const { inode, kind } of record.outputs) {
    const file = inodeOf(reader, inode);
    const tree = kind && record.committed ? outputTreeOf(reader, inode) : undefined;
    if (tree !== undefined) {
      // If a newer job version has removed this directory, treat its files as deleted, even though
      // they are unlinked only gradually.
      hasDeletedParts ||= tree.deletedInputs > 0 || (record.isSuperseded === true && !isKept(file));
      if (tree.unpersistedFiles === 0 || file?.link?.parent === removedInodeId) continue;
      const sample = sampleOf(reader, inode);
      isNeeded = true;
      found.readers += Math.max(0, ...sample.map(({ lineage }) => lineage?.readers ?? 0));
      found.bytes += Math.max(1, tree.unpersistedBytes);
      // Fall back to one of the output's files if its root directory is gone. That happens when a
      // user moves the files out and the directory is then removed or replaced.
      const holder = file ?? sample[0];
      const isStorable = holder ? canPersist(reader, holder) : isWritable(reader, tree.mountId);
      if (!isStorable) found.isStorable = false;
      else {
        mounts.add(tree.mountId);
        found.isInTransit &&= hasBatch;
      }
      continue;
    }
    if (file?.lineage?.producer !== id) continue;
    found.readers += file.lineage?.readers ?? 0;
    const isDeleted = file.nlink === 0;
    if (
      isDeleted
        ? file.lineage?.readers === undefined
        : record.committed && isCheckpointed(record, file)
    )
      continue;
    isNeeded = true;
    if (isDeleted) deleted.push(inode);
    if (isDeleted || !canPersist(reader, file)) {
      found.isStorable = false;
    } else {
      if (record.committed) mounts.add(file.mountId);
      if (file.writeback.kind !== "queued") found.isInTransit = false;
    }
    if (record.committed && !isDeleted) found.bytes += Math.max(1, file.size);
  }
  if (hasDeletedParts) found.isStorable = false;
  else if (!isNeeded) return undefined;
  if (mounts.size === 0) found.isInTransit = false;
  // Non-deterministic outputs cannot be recomputed, so they must be persisted urgently.
  const isIrreproducible = record.committed && !isRepeatable(record);
  const inputs = fileInputsOf(record).map(({ inode, version }) => ({ inode, version }));
  const isUrgent = isIrreproducible || inputs.some((input) => isInputAtRisk(reader, input));
  const last = record.attempts.findLast(({ exitCode, error }) => {
    return exitCode === 0 && error === undefined;
  });
  // Recovery runs the job even if this version only copied a result. A copy has no log, and its
  // run has the duration of the original.
  const isCopy = record.history?.source !== undefined && last?.logPath === undefined;
  const ranMs = (isCopy ? record.history.run?.durationMs : undefined) ?? last?.durationMs ?? 0;
  const tookMs = isIrreproducible ? Number.MAX_SAFE_INTEGER : ranMs;
  const durationMs = record.committed ? tookMs : undefined;
  const madeAtMs = last === undefined ? 0 : last.startedMs + (last.durationMs ?? 0);
  const parents = producersOf(reader, record);
  const files = { inputs, deleted, hasDeletedParts, mounts: [...mounts] };
  const isEager = record.job.checkpoint !== "lazy";
  return { id, parents, durationMs, madeAtMs, isUrgent, isEager, ...files, ...found };
}

/** Returns whether the recorded version of an input may soon be unavailable for good. */
export function isInputAtRisk(reader: PointReader, input: KnownJob["inputs"][number]): boolean {
  const file = inodeOf(reader, input.inode);
  if (file === undefined || !isAsRecorded(file, input)) return true;
  return file.nlink === 0 && !canBeRecomputed(reader, file);
}

/**
 * Returns a few files that represent a directory output: the last ones, which are checkpointed
 * last. One worker has written all the files, so they are usually lost together.
 */
export function sampleOf(reader: PointReader, root: InodeId): Inode[] {
  const from = Math.max(0, (outputTreeOf(reader, root)?.entries ?? 0) - sampleSize);
  return [...entriesOf(reader, { inode: root }, from)].flatMap(({ inode }) => {
    const file = inodeOf(reader, inode);
    return file?.kind === "file" && file.nlink > 0 && file.lineage?.part?.root === root ? file : [];
  });
}

/**
 * Returns whether an output needs no checkpoint. With `checkpoint: lazy`, an empty file needs none,
 * unless it is inside an output directory.
 */
export function isCheckpointed({ job }: Lineage, { size, writeback, lineage }: Inode): boolean {
  if (writeback.kind === "persisted") return true;
  return size === 0 && lineage?.part === undefined && job.checkpoint === "lazy";
}

export function canPersist(reader: PointReader, file: Inode): boolean {
  return isWritable(reader, file.mountId) && writebackErrorOf(reader, file) === undefined;
}

function isWritable(reader: PointReader, mount: MountId): boolean {
  return mountOf(reader, mount)?.readOnly === false;
}
