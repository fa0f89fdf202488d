/** Schemas for the trash. */
import * as z from "zod";
import { apiPath } from "./common.ts";
import { count, epochMs, idText, pageLimit, positive, shownPath, totalBytes } from "./fields.ts";

const trashFile = z.object({
  path: shownPath,
  kind: z.string().describe("file, symlink or another file type"),
  bytes: totalBytes,
});

export const trashEntry = z.object({
  id: positive.describe("Tells deletions of the same path apart"),
  path: shownPath.describe("The path at the time of the deletion"),
  kind: z.string().describe("file, directory, symlink or another file type"),
  files: count,
  directories: count,
  bytes: totalBytes,
  uid: count.describe("The user who deleted it"),
  user: z.string().optional().describe("The name of that user, if the cluster knows it"),
  deletedAtMs: epochMs,
  remainingMs: count.describe("Time until the first of its files is deleted for good"),
  contents: z.array(trashFile).optional().describe("The first files inside a directory, by path"),
});
export type TrashEntry = z.infer<typeof trashEntry>;

/** Query parameters of `GET /trash`. */
export const trashQuery = z.strictObject({
  path: apiPath.default("/"),
  limit: pageLimit,
  offset: z.coerce.number().int().min(0).default(0),
  files: z.coerce
    .number()
    .int()
    .min(0)
    .max(10_000)
    .default(0)
    .describe("How many of the files inside each directory to list"),
});
export const trashList = z.object({
  entries: z.array(trashEntry).describe("Newest first"),
  total: count.describe("Number of entries on all pages"),
});

/** Body of `POST /trash/restore`. */
export const trashRestore = z.strictObject({
  path: apiPath,
  id: positive.optional().describe("Default: the last deletion at or below the path"),
  to: apiPath.optional().describe("Another path on the same mount"),
  force: z.boolean().default(false).describe("Moves files that are in the way to the trash"),
});

/** Query parameters of `DELETE /trash`. */
export const trashSelection = z.strictObject({ path: apiPath, id: idText.optional() });

export const trashOutcome = z.object({
  done: count.describe("Files and directories that were restored or deleted"),
  left: count.describe("Those that are still in the trash at or below the path"),
});
