/** Routes that record, run and inspect jobs. Ordinary users see only their own. */
import { withMetrics } from "../../../client/lineage/incremental-runs/definition.ts";
import { atMountPoint } from "../../../client/lineage/lineages.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { attemptsOf, jobOf, outputFileOf } from "../../../api/lineage.ts";
import type { Api } from "../api.ts";
import { codeBodyLimit, uploadedCode } from "../job-code.ts";
import { fromApiPath } from "../../../api/paths.ts";
import * as schemas from "../../../api/schemas/lineage.ts";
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
    {
      bodyLimit: codeBodyLimit,
      ...describe("recordJob", "Record or update a job without running it", {
        body: schemas.newLineageJob,
        response: { 200: schemas.submittedJob, 201: schemas.submittedJob },
      }),
    },
    async ({ client, body }, reply) => {
      const { name, inputs, outputs, mountPoint, maxAttempts, timeoutMs, force, ...rest } = body;
      const { code: files, workingDirectory, declaredCode, ...settings } = rest;
      const code = uploadedCode({ code: files, workingDirectory, declaredCode });
      const metrics = settings.metrics && fromApiPath(settings.metrics);
      const { id, action } = await client.jobs.submit({
        name,
        force,
        inputs: inputs.map(fromApiPath),
        outputs: withMetrics(outputs.map(fromApiPath), metrics),
        job: {
          ...settings,
          ...atMountPoint(mountPoint),
          attempts: maxAttempts,
          timeoutMs,
          code,
          metrics,
        },
      });
      const job = jobOf(await client.lineages.get(id));
      return reply.code(action === "unchanged" ? 200 : 201).send({ ...job, action });
    },
  );

  api.get(
    "/lineage/jobs/:id",
    describe("getJob", "Show a job", {
      params: schemas.jobParams,
      response: { 200: schemas.lineageJob },
    }),
    async ({ client, params }) =>
      jobOf(await client.lineages.get(await client.jobs.resolve(params.id))),
  );

  api.get(
    "/lineage/jobs/:id/attempts",
    describe("getJobAttempts", "List a job's last eight attempts", {
      params: schemas.jobParams,
      response: { 200: schemas.jobAttempts },
    }),
    async ({ client, params }) =>
      attemptsOf(await client.lineages.get(await client.jobs.resolve(params.id))),
  );

  api.post(
    "/lineage/jobs/:id/run",
    describe("runJob", "Run a job, first computing any missing inputs", {
      params: schemas.jobParams,
      querystring: schemas.runQuery,
      response: { 200: schemas.runResult },
    }),
    async ({ client, params, query }, reply) => {
      const { lineages } = client;
      const id = await client.jobs.resolve(params.id);
      const watch = query.watch === undefined ? undefined : { id: query.watch };
      const done = await waitFor(reply, query.waitMs, (signal) =>
        lineages.run(id, signal, watch),
      ).catch(async (error: unknown) => {
        if (query.discard) await client.jobs.withdrawAfter(error, id);
        throw error;
      });
      return { finished: done !== undefined, job: jobOf(done ?? (await lineages.get(id))) };
    },
  );

  api.post(
    "/lineage/jobs/:id/invalidate",
    describe("invalidateJob", "Run a job and its dependents again on the current inputs", {
      params: schemas.jobParams,
      response: { 200: schemas.affectedJobs },
    }),
    async ({ client, params }) => ({
      ids: [...(await client.lineages.invalidate(await client.jobs.resolve(params.id)))],
    }),
  );

  api.get(
    "/lineage/jobs/:id/manifest",
    describe("getJobManifest", "List the files of one of a job's outputs", {
      params: schemas.jobParams,
      querystring: schemas.manifestQuery,
      response: { 200: schemas.manifestPage },
    }),
    async ({ client, params, query }) => {
      const { id, outputs, diverged } = await client.lineages.get(
        await client.jobs.resolve(params.id),
      );
      const output = query.diverged
        ? diverged?.outputs.find(({ index }) => index === query.output)?.output
        : outputs[query.output];
      if (output === undefined) {
        const reason = `it has no ${query.diverged ? "differing " : ""}output ${query.output}`;
        throw new WeirError("NotFound", `Cannot list the files of lineage ${id}: ${reason}`);
      }
      if (output.kind === undefined) return { files: [outputFileOf(output)] };
      const page = await client.lineages.manifestPage(id, output.inode, Number(query.after ?? 0));
      return { files: page.files.map(outputFileOf), next: page.next?.toString() };
    },
  );

  api.post(
    "/lineage/jobs/:id/accept",
    describe("acceptJob", "Replace a job's lost outputs with the result of a rerun that differed", {
      params: schemas.jobParams,
      response: { 200: schemas.lineageJob },
    }),
    async ({ client, params }) => {
      const id = await client.lineages.accept(await client.jobs.resolve(params.id));
      return jobOf(await client.lineages.get(id));
    },
  );

  api.delete(
    "/lineage/jobs/:id",
    describe("deleteJob", "Remove a job; its outputs remain as ordinary files", {
      params: schemas.jobParams,
      querystring: schemas.cascadeQuery,
      response: { 200: schemas.affectedJobs },
    }),
    async ({ client, params, query }) => ({
      ids: await client.failedRuns.remove(params.id, async () =>
        client.lineages.delete(await client.jobs.resolve(params.id), query),
      ),
    }),
  );
}
