/** Operations on trees as clients see them, with how long the rest will take. Pure. */
import type { TreeOpId } from "../../../lib/ids.ts";
import { type TreeOpInfo, wholeUsage } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { TreeOp } from "../core/model.ts";
import { clockOf, inodeUsageOf, pathOf } from "../core/queries.ts";

export function treeOpInfoOf(reader: PointReader, id: TreeOpId, treeOp: TreeOp): TreeOpInfo {
  const { root, ...shown } = treeOp;
  return { id, path: pathOf(reader, root), ...shown, ...outlookOf(reader, treeOp) };
}

type Outlook = Pick<TreeOpInfo, "leftMs" | "totalBytes">;

/** What is still to come if it goes on as it did. */
function outlookOf(reader: PointReader, treeOp: TreeOp): Outlook {
  const { work, state, startedAt } = treeOp;
  if (work.kind === "change" || state !== "running") return {};
  const { part, totalBytes } = (work.kind === "data" ? partOfJob : partOfMigration)(reader, treeOp);
  if (part === 0) return { totalBytes };
  const tookMs = Math.max(0, clockOf(reader).wallTime.sec - startedAt.sec) * 1000;
  return { totalBytes, leftMs: Math.max(0, Math.round(tookMs / part - tookMs)) };
}

interface Way {
  /** That is behind it, at most 1; 0: not known. */
  readonly part: number;
  readonly totalBytes?: number;
}

/** By the bytes that were looked at, or by names where only some files count. */
function partOfJob(reader: PointReader, { root, work, matchedBytes, scanned }: TreeOp): Way {
  const below = inodeUsageOf(reader, root);
  if (work.kind !== "data" || below?.complete !== true) return { part: 0 };
  const { what, pattern } = work.job;
  const { bytes, files, directories } = wholeUsage(below.usage);
  const totalBytes = Math.min(bytes, Number.MAX_SAFE_INTEGER);
  if (what === "free" || pattern !== undefined) return partOf(scanned, files + directories);
  return { ...partOf(matchedBytes, totalBytes), totalBytes };
}

/** By the bytes that went of those that were found, and by the names that were looked at as long as there are others. */
function partOfMigration(reader: PointReader, treeOp: TreeOp): Way {
  const { root, openDirectories, scanned, matchedBytes, movedBytes = 0 } = treeOp;
  const { part } = partOf(movedBytes, matchedBytes);
  if (openDirectories === 0) return { part, totalBytes: matchedBytes };
  const below = inodeUsageOf(reader, root);
  if (below?.complete !== true) return { part: 0 };
  const { files, directories } = below.usage;
  return { part: part * partOf(scanned, files + directories).part };
}

function partOf(passed: number, all: number): Way {
  return { part: all === 0 ? 0 : Math.min(1, passed / all) };
}
