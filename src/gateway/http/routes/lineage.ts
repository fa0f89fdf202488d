/** Routes that record, run and inspect jobs. Ordinary users see only their own. */
import { atMountPoint } from "../../../client/admin/lineages.ts";
import type { LineageId } from "../../../lib/ids.ts";
import type { LineageInfo } from "../../../rpc/protocol/namespace.ts";
import type { Api } from "../api.ts";
import { fromApiPath, toApiPath } from "../paths.ts";
import { idParams } from "../schemas/fields.ts";
import * as schemas from "../schemas/lineage.ts";
import { describeIn } from "./describe.ts";
import { waitFor } from "./recovery.ts";

const describe = describeIn("lineage");

export function lineageRoutes(api: Api): void {
  api.get(
    "/lineage/jobs",
    describe("listJobs", "List the recorded jobs, oldest first", {
      querystring: schemas.lineageJobQuery,
      response: { 200: schemas.lineageJobPage },
    }),
    async ({ client, query: { label = "", after = "0", limit } }) => {
      const cut = label.indexOf("=");
      const labels = cut < 0 ? {} : { [label.slice(0, cut)]: label.slice(cut + 1) };
      const page = await client.lineages.page({ after: Number(after) as LineageId, limit, labels });
      return { jobs: page.lineages.map(jobOf), next: page.more ? String(page.next) : undefined };
    },
  );

  api.post(
    "/lineage/jobs",
    describe("recordJob", "Record a job without running it", {
      body: schemas.newLineageJob,
      response: { 201: schemas.lineageJob },
    }),
    async ({ client, body: { inputs, outputs, mountPoint, maxAttempts, ...settings } }, reply) => {
      const id = await client.lineages.record({
        inputs: inputs.map(fromApiPath),
        outputs: outputs.map(fromApiPath),
        job: { ...settings, ...atMountPoint(mountPoint), attempts: maxAttempts },
      });
      return reply.code(201).send(jobOf(await client.lineages.get(id)));
    },
  );

  api.get(
    "/lineage/jobs/:id",
    describe("getJob", "Show a job", { params: idParams, response: { 200: schemas.lineageJob } }),
    async ({ client, params }) => jobOf(await client.lineages.get(params.id as LineageId)),
  );

  api.get(
    "/lineage/jobs/:id/logs",
    describe("getJobLogs", "Show a job's last eight attempts with their output", {
      params: idParams,
      response: { 200: schemas.jobLogs },
    }),
    async ({ client, params }) => logsOf(await client.lineages.get(params.id as LineageId)),
  );

  api.post(
    "/lineage/jobs/:id/run",
    describe("runJob", "Run a job, first computing any missing inputs", {
      params: idParams,
      querystring: schemas.waitQuery,
      response: { 200: schemas.runResult },
    }),
    async ({ client: { lineages }, params, query }, reply) => {
      const id = params.id as LineageId;
      const done = await waitFor(reply, query.waitMs, (signal) => lineages.run(id, signal));
      return { finished: done !== undefined, job: jobOf(done ?? (await lineages.get(id))) };
    },
  );

  api.post(
    "/lineage/jobs/:id/invalidate",
    describe("invalidateJob", "Mark a job and its dependents to run again on the current inputs", {
      params: idParams,
      response: { 200: schemas.affectedJobs },
    }),
    async ({ client, params }) => ({
      ids: [...(await client.lineages.invalidate(params.id as LineageId))],
    }),
  );

  api.delete(
    "/lineage/jobs/:id",
    describe("deleteJob", "Remove a job; its outputs remain as ordinary files", {
      params: idParams,
      querystring: schemas.cascadeQuery,
      response: { 200: schemas.affectedJobs },
    }),
    async ({ client, params, query }) => ({
      ids: [...(await client.lineages.delete(params.id as LineageId, query))],
    }),
  );
}

function jobOf({
  job,
  owner,
  inputs,
  outputs,
  id,
  state,
  failures,
}: LineageInfo): schemas.LineageJob {
  const { environment, shell = false, deterministic = true, labels = {}, ...settings } = job;
  return {
    ...settings,
    ...{ id, state, failures, shell, deterministic, labels },
    inputs: inputs.map(({ path, version }) => ({ path: toApiPath(path), version })),
    outputs: outputs.map(({ path, size, hash }) => ({ path: toApiPath(path), size, sha256: hash })),
    argv: [...job.argv],
    mountPoint: job.mount?.point,
    maxAttempts: job.attempts,
    environmentNames: Object.keys(environment),
    uid: owner.isAdmin ? undefined : owner.uid,
  };
}

function logsOf({ attempts, state }: LineageInfo): schemas.JobLogs {
  return {
    attempts: attempts.map(({ epoch, error, log, ...attempt }, index) => {
      const isRunning = state === "running" && index === attempts.length - 1;
      const outcome = error === undefined ? "done" : "failed";
      return {
        ...attempt,
        id: epoch,
        state: isRunning ? "running" : outcome,
        log: error ?? log ?? "",
      };
    }),
  };
}
