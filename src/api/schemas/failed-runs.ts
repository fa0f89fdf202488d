/** Schemas for what is kept of a failed attempt. */
import * as z from "zod";
import { count, epochMs, idText, shownPath } from "./fields.ts";
import { jobIo } from "./job-io.ts";

/** `GET /lineage/jobs/{id}/failure` */
export const failureQuery = z.strictObject({
  attempt: idText.optional().describe("The id of an attempt; default: the newest failed one"),
});
export const failedRun = z.object({
  job: count.describe("The id that the job's version had"),
  name: z.string().optional(),
  attempt: count,
  startedMs: epochMs,
  durationMs: count,
  io: jobIo.optional(),
  exitCode: z.int().optional(),
  error: z.string(),
  files: z.array(
    z.object({
      path: z.string().describe("Relative; begins with outputs, work, home or checkpoint"),
      size: count,
      mode: count,
      target: z.string().optional().describe("Set for a symbolic link"),
    }),
  ),
  omittedFiles: count.describe("At least so many files exceeded the limits, and were not kept"),
});
export type FailedRunInfo = z.infer<typeof failedRun>;

/** `GET /lineage/jobs/{id}/failure/content` */
export const failedFileQuery = failureQuery.extend({ path: z.string().min(1).max(8192) });

/** `GET /lineage/failures`: the jobs whose last run has failed and left no record, as `weir run` does */
export const failureList = z.object({
  failures: z
    .array(
      failedRun
        .pick({
          job: true,
          name: true,
          attempt: true,
          startedMs: true,
          durationMs: true,
          exitCode: true,
        })
        .extend({
          path: shownPath.describe("The job's first output"),
          remainingJob: count.optional().describe("The job's earlier version, if it has one"),
        }),
    )
    .describe("Newest first. `/lineage/jobs/{job}/failure` and `/logs` tell more."),
  truncated: z.boolean().describe("Older ones were left out"),
});
export type FailureList = z.infer<typeof failureList>;
