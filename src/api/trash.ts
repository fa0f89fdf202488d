/** Converts entries of the trash to their JSON form. */
import type { ScannedEntry } from "../client/trash/scan.ts";
import { epochMsOf, pick } from "./fields.ts";
import { toApiPath } from "./paths.ts";
import type { TrashEntry } from "./schemas/trash.ts";

/** @param maxFiles How many of the files inside a directory to list. */
export function trashEntryOf(entry: ScannedEntry, maxFiles: number): TrashEntry {
  return { ...trashTotalsOf(entry), contents: trashContentsOf(entry, maxFiles)?.toArray() };
}

export function trashTotalsOf({ top, items }: ScannedEntry): Omit<TrashEntry, "contents"> {
  const totals = { files: 0, directories: 0, bytes: 0, remainingMs: Infinity };
  for (const { kind, size, remainingMs } of items) {
    totals[kind === "directory" ? "directories" : "files"]++;
    totals.bytes += size;
    totals.remainingMs = Math.min(totals.remainingMs, remainingMs);
  }
  return {
    ...pick(top, "id", "kind", "uid", "user"),
    path: toApiPath(top.path),
    ...totals,
    deletedAtMs: epochMsOf(top.deletedAt),
  };
}

/** Returns the first files inside a deleted directory, or undefined if none are to be listed. */
export function trashContentsOf({ top, items }: ScannedEntry, maxFiles: number) {
  if (top.kind !== "directory" || maxFiles === 0) return undefined;
  return Iterator.from(items)
    .filter(({ kind }) => kind !== "directory")
    .take(maxFiles)
    .map(({ path, kind, size }) => ({ path: toApiPath(path), kind, bytes: size }));
}
