/** Schemas for the history of a job: its runs, their differences, checkouts and tags. */
import * as z from "zod";
import { apiPath, queryFlag } from "./common.ts";
import { count, epochMs, shownPath, textMap } from "./fields.ts";
import { jobIo } from "./job-io.ts";
import { jobReference } from "./lineage.ts";

const runReference = z
  .string()
  .min(1)
  .max(255)
  .describe("The id or tag of a run, or a job's name for its current run");
export const runParams = z.object({ run: runReference });
export const tagParams = runParams.extend({ tag: z.string().min(1).max(255) });

const metricValue = z.union([z.number(), z.boolean(), z.string()]);

const outputState = z
  .enum(["current", "kept", "partial", "gone"])
  .describe(
    "`current`: the job's present run. `kept`: the history has its outputs. `partial`: only some outputs were left to keep.",
  );
const jobLabel = z.string().describe("The job's name, or else the path of its first output");
const only = "Leave out the upstream runs";

/** `GET /lineage/runs/{run}`: a version of a job that succeeded, with the versions that copied it */
export const lineageRun = z.object({
  id: count.describe("The lineage id. `/lineage/jobs/{id}` has its code, files and logs."),
  name: z.string().optional().describe("The job's name"),
  finishedAtMs: epochMs,
  durationMs: count,
  io: jobIo.optional(),
  argv: z.array(z.string()),
  params: textMap.describe(
    "The parameters of the run and its upstream runs. A list of runs adds `command` and `env.NAME` where those differ, with the variables' values hidden. Where needed, a name begins with its upstream job and a colon.",
  ),
  metrics: z
    .record(z.string(), metricValue)
    .describe("The values in its metrics file. Nested keys are joined with dots."),
  tags: z.array(z.string()),
  keptFor: z.array(z.string()).describe("The tags of downstream runs that keep this run"),
  outputs: outputState,
  copies: z.array(count).describe("The later versions that copied its outputs instead of running"),
  upstream: z
    .array(z.object({ id: count, job: jobLabel, params: textMap, outputs: outputState }))
    .describe("The runs of the owner's jobs that led to it, one per job, in dependency order"),
});
export type LineageRun = z.infer<typeof lineageRun>;

/** `GET /lineage/runs?path=` or `?job=`: the runs of one job, newest first */
export const runsQuery = z.strictObject({
  path: apiPath.optional().describe("An output of the job"),
  job: jobReference.optional(),
  sort: z.string().min(1).optional().describe("A metric or parameter, largest first"),
  ascending: queryFlag.describe("Smallest or oldest first"),
  limit: z.coerce.number().int().min(1).optional(),
});
export const lineageRuns = z.object({ runs: z.array(lineageRun) });
export type LineageRuns = z.infer<typeof lineageRuns>;

const change = z.enum(["added", "removed", "modified"]);
const fileChange = z.object({ path: shownPath, change });

/** `GET /lineage/runs/{run}/diff?to=` */
export const diffQuery = z.strictObject({
  to: runReference
    .optional()
    .describe(
      "Default: the job's current run, which itself is compared with the run that it replaced",
    ),
});
export const runDiff = z.object({
  from: count,
  to: count,
  upstream: z
    .array(z.object({ name: jobLabel, from: count.optional(), to: count.optional() }))
    .describe("The upstream jobs whose runs differ. The other lists include their differences."),
  code: z.array(
    z.object({
      path: z.string(),
      change,
      patch: z.string().optional().describe("A unified diff, unless the file is binary or large"),
    }),
  ),
  parameters: z
    .array(z.object({ name: z.string(), from: z.string().optional(), to: z.string().optional() }))
    .describe("The values of environment variables may be secrets and are not shown"),
  packages: z
    .array(z.object({ name: z.string(), from: z.string().optional(), to: z.string().optional() }))
    .describe("The versions of the packages that differ in the job's Python environment"),
  inputs: z.array(fileChange),
  outputs: z.array(fileChange),
  metrics: z.array(
    z.object({ name: z.string(), from: metricValue.optional(), to: metricValue.optional() }),
  ),
});
export type RunDiff = z.infer<typeof runDiff>;

/** Body of `POST /lineage/runs/{run}/checkout?waitMs=` */
export const checkoutRequest = z.strictObject({
  force: z.boolean().default(false).describe("Replace files that the job did not produce"),
  only: z.boolean().default(false).describe(only),
});
export const checkoutResult = z.object({
  finished: z.boolean().describe("False if `waitMs` ran out; repeat the request to continue"),
  run: lineageRun.optional(),
  steps: z
    .array(
      z.object({
        id: count,
        job: jobLabel,
        result: z
          .enum(["restored", "recomputed", "unchanged"])
          .describe("`restored`: copied from its kept outputs"),
      }),
    )
    .describe("The runs that are in place so far, in dependency order"),
  warnings: z.array(z.string()).describe("How the files still differ from those of the run"),
});
export type CheckoutResult = z.infer<typeof checkoutResult>;

/** `PUT /lineage/runs/{run}/tags/{tag}?only=` */
export const tagQuery = z.strictObject({ only: queryFlag.describe(only) });
export const tagResult = lineageRun.extend({
  kept: z.array(count).describe("The upstream runs that the tag keeps"),
  warnings: z.array(z.string()).describe("The upstream runs that it cannot keep"),
});
export type TagResult = z.infer<typeof tagResult>;
