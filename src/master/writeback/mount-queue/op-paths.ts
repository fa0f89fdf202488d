/** The paths that a write-back operation claims in the order of its queue. */
import type { WritebackOp } from "../../state/core/records/writeback.ts";
import { remainingPathsOf } from "../../state/core/op-queries.ts";

export function pathsOf(op: WritebackOp): readonly string[] {
  const { action } = op;
  const reads = action.kind === "persist" && action.reads !== undefined ? [action.reads] : [];
  if (action.kind !== "rename") return [action.path, ...reads, ...(op.formerPaths ?? [])];
  return [action.from, ...(remainingPathsOf(op) ?? [action.to]), ...(op.formerPaths ?? [])];
}

/** Whether a permanently failed operation still blocks later ones on its paths. */
export function blocksOthers({ action, failed }: WritebackOp): boolean {
  return action.kind === "delete" || action.kind === "rename" || failed?.keepsPlace === true;
}

/**
 * Returns a synthetic path derived from the inode id. Operations on the same path run in order, so
 * this serializes the uploads of one file even if they use different names.
 */
export function contentPathOf({ action }: WritebackOp): readonly string[] {
  return action.kind === "persist" ? [`\0${action.inode}`] : [];
}

/** Returns a synthetic path inside a directory, which overlaps none of its entries. */
export function sidePathOf(path: string): string {
  return `${path}/\0`;
}
