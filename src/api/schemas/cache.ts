/** Schemas for the contents of the cache. */
import * as z from "zod";
import { apiPath, queryFlag } from "./common.ts";
import { dataJob } from "./data-jobs.ts";
import { count, shownPath, totalBytes } from "./fields.ts";

/** Query of `GET /files/cached` */
export const cachedQuery = z.strictObject({
  path: apiPath,
  exact: queryFlag.describe("Count every file, which takes minutes for millions"),
  knownOnly: queryFlag.describe("List nothing in the UFS. Ignored with `exact` or `wait`."),
  wait: z.coerce
    .number()
    .min(0)
    .max(100)
    .optional()
    .describe("Wait for this percentage. A fraction, such as 0.95 or 1, is refused."),
  timeoutMs: z.coerce
    .number()
    .int()
    .min(0)
    .max(86_400_000)
    .default(45_000)
    .describe("The longest wait. With 0, there is one check."),
});

/** `GET /files/cached` */
export const cachedData = z.object({
  path: shownPath,
  percent: z.number().describe("The cached percentage of `bytes`, rounded down to a tenth"),
  bytes: totalBytes.describe("The size of the files, including the targets of symbolic links"),
  cachedBytes: totalBytes.describe("On at least one worker that responds"),
  files: totalBytes,
  estimated: z.boolean().describe("Whether the figures come from a sample"),
  complete: z.boolean().describe("False if any of the next three is not 0"),
  unlistedDirectories: totalBytes.describe(
    "Directories whose files in the UFS are not all known. With any, `percent` is an upper bound.",
  ),
  unreadableDirectories: totalBytes.describe("Directories that the caller may not list"),
  uncomputedOutputs: totalBytes.describe("Outputs of jobs that have yet to succeed"),
  unresponsiveWorkers: z.array(count).describe("Workers whose data counts as not cached"),
  skippedLinks: dataJob.shape.skippedLinks,
  reached: z
    .boolean()
    .optional()
    .describe("With `wait`: whether an exact and complete count has found that percentage"),
});
export type CachedData = z.infer<typeof cachedData>;

const topRow = z.object({
  readBytes: totalBytes.describe("A file that is opened with FUSE passthrough counts whole"),
  writtenBytes: totalBytes,
  missBytes: totalBytes.describe("Fetched from the UFS for readers"),
  fetchRequests: totalBytes.describe("Read requests to the UFS, also for loads"),
  occupiedBytes: totalBytes.describe("In the workers' tiers now. The user is the file's owner."),
});
export type TopRow = z.infer<typeof topRow>;

/** Query of `GET /top` */
export const topQuery = z.strictObject({
  path: apiPath.default("/"),
  depth: z.coerce.number().int().min(0).max(4096).default(2).describe("Levels below the path"),
  windowMs: z.coerce.number().int().min(0).max(300_000).default(60_000),
  limit: z.coerce.number().int().min(1).max(1000).default(10).describe("Rows of each list"),
  sortBy: topRow.keyof().optional().describe("Default: a row's largest part of any total"),
});

/** `GET /top`. Where many files are in use, the figures are estimates from a sample. */
export const top = z.object({
  windowMs: count,
  total: topRow,
  users: z.array(topRow.extend({ uid: count.optional().describe("Absent if unknown or hidden") })),
  paths: z.array(
    topRow.extend({ path: shownPath.optional().describe("Absent for deleted files") }),
  ),
  allUsers: z.boolean().describe("False if one row stands for everybody but the caller"),
  unresponsiveWorkers: z.array(count).describe("Workers that are missing from `occupiedBytes`"),
});
export type Top = z.infer<typeof top>;
