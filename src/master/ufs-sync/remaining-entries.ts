/**
 * Completes the listing of a renamed directory with the entries that are still at its old path,
 * because the UFS refuses to copy them (see `remaining` in a queued rename).
 */
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { pathInUfs, remainingPathsOf } from "../state/core/op-queries.ts";

export interface RemainingName {
  readonly name: string;
  /** The UFS path at which the entry still is. */
  readonly path: string;
  readonly isDirectory: boolean;
}

/** Returns the names in `directory` that are such files, or directories above one. */
export function remainingNames(
  renames: readonly WritebackOp[],
  directory: string,
): RemainingName[] {
  const found = new Map<string, RemainingName>();
  for (const op of renames) {
    if (op.action.kind !== "rename" || directory.length < op.action.to.length) continue;
    for (const each of remainingPathsOf(op) ?? []) {
      if (!each.startsWith(`${directory}/`)) continue;
      const [name = "", ...below] = each.slice(directory.length + 1).split("/");
      const path = pathInUfs(`${directory}/${name}`, [op]);
      found.set(name, { name, path, isDirectory: below.length > 0 });
    }
  }
  return [...found.values()];
}

/** Merges both sets. A file counts at its old path, where it is read, and a directory at its new. */
export function withRemaining(
  listed: readonly UfsEntry[],
  remaining: readonly UfsEntry[],
): readonly UfsEntry[] {
  if (remaining.length === 0) return listed;
  const entries = new Map(listed.map((entry) => [entry.name, entry]));
  for (const entry of remaining) {
    if (entry.kind !== "directory" || !entries.has(entry.name)) entries.set(entry.name, entry);
  }
  return [...entries.values()];
}
