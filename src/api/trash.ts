/** Converts entries of the trash to their JSON form. */
import type { TrashEntry as Entry } from "../client/trash/entries.ts";
import { epochMsOf, pick } from "./fields.ts";
import { toApiPath } from "./paths.ts";
import type { TrashEntry } from "./schemas/trash.ts";

/** @param maxFiles How many of the files inside a directory to list. */
export function trashEntryOf({ top, items }: Entry, maxFiles: number): TrashEntry {
  const files = items.filter(({ kind }) => kind !== "directory");
  const listed = top.kind === "directory" && maxFiles > 0 ? files : undefined;
  return {
    ...pick(top, "id", "kind", "uid", "user"),
    path: toApiPath(top.path),
    files: files.length,
    directories: items.length - files.length,
    bytes: items.reduce((sum, { size }) => sum + size, 0),
    deletedAtMs: epochMsOf(top.deletedAt),
    remainingMs: items.reduce((least, each) => Math.min(least, each.remainingMs), Infinity),
    contents: listed
      ?.sort((a, b) => (a.path < b.path ? -1 : 1))
      .slice(0, maxFiles)
      .map(({ path, kind, size }) => ({ path: toApiPath(path), kind, bytes: size })),
  };
}
