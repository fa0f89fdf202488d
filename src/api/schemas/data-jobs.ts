/** Schemas for data jobs: operations on a file or tree that the masters run in the background. */
import * as z from "zod";
import { apiPath } from "./common.ts";
import { bytesPerSecond, count, epochMs, positive, shownPath, totalBytes } from "./fields.ts";

const kinds = ["load", "free", "persist", "replicate", "restore"] as const;
const settings = {
  pattern: z.string().optional().describe("Glob for the path below the directory"),
  replicas: positive.optional().describe("Required for `replicate`"),
  bytesPerSecond,
};

/** Body of `POST /data-jobs`, which returns the `DataJob` */
export const newDataJob = z.strictObject({
  kind: z.enum(kinds),
  path: apiPath,
  ...settings,
  asOfMs: count
    .optional()
    .describe("Required for `restore`: the time whose files come back, in Unix milliseconds"),
  to: apiPath.optional().describe("For `restore`: another path on the same mount"),
  dryRun: z.boolean().optional().describe("For `restore`: only report what would be restored"),
});
export type NewDataJob = z.input<typeof newDataJob>;

export const jobProgress = z.object({
  id: count,
  state: z
    .enum(["running", "done", "cancelled"])
    .describe("`done` does not imply success: `failed` counts the files that failed"),
  startedAtMs: epochMs,
  scanned: count.describe("Directory entries examined"),
  matched: count.describe("Files selected so far"),
  done: count.describe("Files finished"),
  failed: count.describe("Files that failed"),
  processedBytes: totalBytes.describe("Size of the files selected so far"),
  movedBytes: totalBytes.describe(
    "Bytes loaded, freed, persisted, replicated, migrated or restored",
  ),
  failures: z
    .array(z.object({ path: shownPath, code: z.string(), detail: z.string() }))
    .describe("The first few failures"),
  samples: z.array(shownPath).describe("The first few matches of a dry run"),
});

/** `GET /data-jobs/{id}`, and the result of `POST /data-jobs/{id}/cancel` */
export const dataJob = jobProgress.extend({
  kind: z
    .enum([...kinds, "migrate", "change", "remove", "defaults"])
    .describe(
      "`migrate` runs a migration policy; `change` is a recursive chmod or chown; `defaults` applies a mount's default owner and modes",
    ),
  path: shownPath.optional().describe("Absent if it was deleted"),
  ...settings,
  dryRun: z.boolean(),
  uid: count.optional().describe("The user who started it; absent for an admin"),
  totalBytes: totalBytes.optional().describe("The size of all files to process, if known"),
  totalFiles: count
    .optional()
    .describe("The number of all files to process, also after a cancellation, if known"),
  remainingMs: count.optional().describe("Estimated time until the job finishes"),
  restore: z
    .object({
      from: shownPath.describe("The path whose past is restored at `path`"),
      asOfMs: epochMs,
      unchanged: count.describe("Files that already equal their old version"),
      directories: count.describe("Directories that were created, or got their old rights"),
      privateDirectories: count.describe("Those that got mode 0700 in place of their own rights"),
      skipped: count.describe("Files and directories that were left as they are"),
      skips: z.array(z.object({ path: shownPath, reason: z.string() })).describe("The first few"),
    })
    .optional()
    .describe("The report of a restore. In a dry run, `matched` counts the files to restore"),
  skippedLinks: z
    .object({
      count,
      samples: z.array(z.object({ path: shownPath, target: z.string(), reason: z.string() })),
    })
    .optional()
    .describe(
      "Symbolic links that were not followed, if any, and the first few. They are no failures",
    ),
});
export type DataJob = z.infer<typeof dataJob>;

/** `GET /data-jobs`: running and recent jobs, oldest first */
export const dataJobList = z.object({ jobs: z.array(dataJob) });
export type DataJobList = z.infer<typeof dataJobList>;
