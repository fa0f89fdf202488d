/** Schemas for the generations and file lists of data sets. */
import * as z from "zod";
import { apiPath, queryFlag } from "./common.ts";
import { count, shownPath, totalBytes } from "./fields.ts";

export const indexSource = z.strictObject({
  kind: z.enum(["list", "inventory"]),
  uri: z.string().describe("A list of relative paths, or the manifest.json of an S3 Inventory"),
});

export const dataSetQuery = z.strictObject({
  path: apiPath,
  jobs: queryFlag.describe("Add `readByJob`, which takes a scan of all recorded jobs"),
});

/** `GET /data-sets?path=` */
export const dataSet = z.object({
  generations: z
    .array(
      z.object({
        number: count,
        name: z.string().optional(),
        isCurrent: z.boolean(),
        isClosed: z
          .boolean()
          .optional()
          .describe("Only the creator and administrators may read it"),
        sealedAtMs: count.describe("When its build ended, since the Unix epoch"),
        files: count,
        bytes: totalBytes,
        skipped: count.describe("Entries with a private mode, a special type or an invalid name"),
        source: indexSource.optional(),
        commit: z.string().optional().describe("Its commit on the Hugging Face Hub"),
        readByJob: count.optional().describe("A recorded job that keeps it"),
        damage: z.string().optional().describe("Why its index cannot be read"),
      }),
    )
    .describe("In the order in which they were last current"),
  readers: z
    .array(
      z.object({
        generation: count,
        host: z.string(),
        program: z.string(),
        user: z.string().optional().describe("The user of its token"),
        uids: z.array(count).describe("The local users for whom it has read"),
      }),
    )
    .describe("The clients that have used a generation lately. Only administrators see any"),
  build: z
    .object({ files: count, error: z.string().optional() })
    .optional()
    .describe("The running build: its files so far, and why it makes no progress"),
  error: z.string().optional().describe("Why the last build has failed"),
});
export type DataSet = z.infer<typeof dataSet>;

export const fileListQuery = z.strictObject({
  path: apiPath,
  generation: z.string().optional().describe("A number or a name. Default: the current one"),
  from: z.coerce.number().int().min(0).default(0).describe("The rank of the first file"),
  limit: z.coerce.number().int().min(0).max(20_000).default(1000),
  hosts: queryFlag.describe("Add the host that caches each file"),
});

/** `GET /data-sets/files?path=` */
export const fileList = z.object({
  generation: count.describe("Pass it with later pages, so that a sync does not shift them"),
  directory: shownPath.describe(
    "The stable path without symbolic links, with which those of the files begin",
  ),
  graceMs: count.describe("How long a replaced generation stays after its last use, such as this"),
  length: count.describe("The number of all files below the path"),
  files: z.array(z.object({ path: shownPath, size: count, host: z.string().optional() })),
});
