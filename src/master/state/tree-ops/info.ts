/**
 * Builds the status that clients see for a background operation on a directory tree, including an
 * estimate of the remaining time.
 */
import type { TreeOpId } from "../../../lib/ids.ts";
import type { TreeOpInfo } from "../../../rpc/protocol/types/tree-ops.ts";
import { wholeUsage } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { TreeOp } from "../core/records/tree-ops.ts";
import { clockOf, inodeUsageOf, pathOf } from "../core/queries.ts";

export function treeOpInfoOf(reader: PointReader, id: TreeOpId, treeOp: TreeOp): TreeOpInfo {
  const { root, ...shown } = treeOp;
  const top = pathOf(reader, root);
  const below = pathBelowRoot(treeOp);
  const path = top === undefined || !below ? top : `${top === "/" ? "" : top}/${below}`;
  return { id, path, ...shown, ...estimateOf(reader, treeOp) };
}

function pathBelowRoot({ work }: TreeOp): string | undefined {
  if (work.kind === "restore") return work.job.to ?? work.job.below;
  return work.kind === "data" ? work.job.below : undefined;
}

type Estimate = Pick<TreeOpInfo, "leftMs" | "totalBytes" | "totalFiles">;

/** Returns the size of the whole work, and extrapolates the remaining time from the progress. */
function estimateOf(reader: PointReader, treeOp: TreeOp): Estimate {
  const { work, state, startedAt } = treeOp;
  if (work.kind === "change" || work.kind === "defaults" || state === "done") return {};
  // Only the end of a restore's listing tells how much the bucket had.
  if (work.kind === "restore" || (state === "cancelled" && work.kind !== "data")) return {};
  const { part, ...totals } = (work.kind === "data" ? partOfJob : partOfMigration)(reader, treeOp);
  const { totalBytes = Infinity, totalFiles = Infinity } = totals;
  // The targets of symbolic links are not in the totals of a tree.
  if (treeOp.matchedBytes > totalBytes || treeOp.matched > totalFiles) return {};
  // The totals are today's. A cancelled job must not look complete once its other files are deleted.
  if (state === "cancelled") return treeOp.matched < totalFiles ? totals : {};
  if (part === 0) return totals;
  const tookMs = Math.max(0, clockOf(reader).wallTime.sec - startedAt.sec) * 1000;
  return { ...totals, leftMs: Math.max(0, Math.round(tookMs / part - tookMs)) };
}

interface Completion {
  /** Completed fraction from 0 to 1. Zero also means unknown. */
  readonly part: number;
  readonly totalBytes?: number;
  readonly totalFiles?: number | undefined;
}

/**
 * Estimates the progress of a data job, such as loading a tree into the cache. Counts bytes, or the
 * directory entries scanned if the job affects only some files.
 */
function partOfJob(reader: PointReader, { root, work, matchedBytes, scanned }: TreeOp): Completion {
  const range = work.kind === "data" ? work.job.range : undefined;
  if (work.kind === "data" && range !== undefined) {
    const { part } = partOf(scanned, range.to - range.from);
    const isAll = work.job.what !== "free" && work.job.pattern === undefined;
    return isAll ? { part, totalBytes: range.bytes, totalFiles: work.job.rangeFiles } : { part };
  }
  const below = inodeUsageOf(reader, root);
  if (work.kind !== "data" || below?.complete !== true) return { part: 0 };
  const { what, pattern } = work.job;
  const { bytes, files, directories } = wholeUsage(below.usage);
  const totalBytes = Math.min(bytes, Number.MAX_SAFE_INTEGER);
  if (pattern !== undefined) return partOf(scanned, files + directories);
  if (what === "free") return { ...partOf(scanned, files + directories), totalFiles: files };
  return { ...partOf(matchedBytes, totalBytes), totalBytes, totalFiles: files };
}

/** Estimates a migration's progress as the fraction of bytes moved times the fraction scanned. */
function partOfMigration(reader: PointReader, treeOp: TreeOp): Completion {
  const { root, openDirectories, scanned, matched, matchedBytes, movedBytes = 0 } = treeOp;
  const { part } = partOf(movedBytes, matchedBytes);
  if (openDirectories === 0) return { part, totalBytes: matchedBytes, totalFiles: matched };
  const below = inodeUsageOf(reader, root);
  if (below?.complete !== true) return { part: 0 };
  const { files, directories } = below.usage;
  return { part: part * partOf(scanned, files + directories).part };
}

function partOf(passed: number, all: number): Completion {
  return { part: all === 0 ? 0 : Math.min(1, passed / all) };
}
