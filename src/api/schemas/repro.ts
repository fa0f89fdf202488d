/** Schemas for finding stale jobs and bringing them up to date. */
import * as z from "zod";
import { apiPath } from "./common.ts";
import { count, shownPath } from "./fields.ts";
import {
  codeUpload,
  force,
  jobCondition,
  jobReference,
  recordedCode,
  warnings,
} from "./lineage.ts";

/** `GET /lineage/status`: all jobs, or those that a path or job depends on */
export const statusQuery = z.strictObject({
  path: apiPath.optional(),
  job: jobReference.optional(),
});

/** Body of `POST /lineage/status` and `POST /lineage/repro` */
export const reproRequest = statusQuery.extend({
  job: z.union([jobReference, z.int().min(1)]).optional(),
  code: z
    .array(codeUpload.extend({ job: count.optional().describe("Adds a new file to this job") }))
    .max(10_000)
    .default([])
    .describe("Edited code files. Files that are not listed count as unchanged."),
  removedCode: z.array(z.string()).max(10_000).optional().describe("Paths of deleted code files"),
  force: force.unwrap().optional().describe(force.description!),
});
export type ReproRequest = z.infer<typeof reproRequest>;

const reason = z.object({
  kind: z.enum(["new", "input", "code", "parameter", "output", "upstream"]),
  message: z.string(),
  path: z.string().optional().describe("The file that changed"),
  job: count.optional().describe("The stale upstream job"),
});

const summary = {
  id: count,
  name: z.string().optional(),
  path: shownPath.describe("Its first output"),
  reasons: z.array(reason),
  warnings,
};

export const lineageStatus = z.object({
  jobs: z
    .array(
      z.object({
        ...summary,
        state: z
          .enum([...jobCondition.options, "stale"])
          .describe("As in `GET /lineage/graph`, but `stale` if an idle job is out of date"),
        stale: z.boolean(),
        own: z.boolean().describe("False for another user's job, which `repro` does not run"),
        updates: count
          .optional()
          .describe("Until this version has succeeded: the one whose outputs are in place"),
        parents: z.array(count).describe("The jobs that produce its inputs"),
        ...recordedCode,
      }),
    )
    .describe("In dependency order"),
});
export type LineageStatus = z.infer<typeof lineageStatus>;

/** `POST /lineage/repro?waitMs=` */
export const reproResult = z.object({
  finished: z.boolean().describe("False if `waitMs` ran out; repeat the request to continue"),
  steps: z.array(
    z.object({
      ...summary,
      result: z
        .enum(["ran", "reused", "unchanged", "skipped"])
        .describe(
          "`reused`: an earlier run's outputs were copied. `skipped`: the job is stale, but belongs to another user",
        ),
    }),
  ),
});
export type ReproResult = z.infer<typeof reproResult>;
