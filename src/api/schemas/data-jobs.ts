/** Schemas for data jobs: operations on a file or tree that the masters run in the background. */
import * as z from "zod";
import { apiPath } from "./common.ts";
import { bytesPerSecond, count, epochMs, positive, shownPath, totalBytes } from "./fields.ts";

const kinds = ["load", "free", "persist", "replicate"] as const;
const settings = {
  pattern: z.string().optional().describe("Glob for the path below the directory"),
  replicas: positive.optional().describe("Required for `replicate`"),
  bytesPerSecond,
};

/** Body of `POST /data-jobs`, which returns the `DataJob` */
export const newDataJob = z.strictObject({ kind: z.enum(kinds), path: apiPath, ...settings });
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
  movedBytes: totalBytes.describe("Bytes loaded, freed, persisted, replicated or migrated"),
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
