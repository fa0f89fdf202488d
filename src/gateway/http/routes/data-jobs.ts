/** Routes that start, watch and cancel background operations on files and trees. */
import type { TreeOpId } from "../../../lib/ids.ts";
import { dataJobOf } from "../../../api/policies.ts";
import type { Api } from "../api.ts";
import { fromApiPath } from "../../../api/paths.ts";
import { dataJob, dataJobList, newDataJob } from "../../../api/schemas/data-jobs.ts";
import { idParams } from "../../../api/schemas/fields.ts";
import { describeIn } from "./describe.ts";

const describe = describeIn("data jobs");

export function dataJobRoutes(api: Api): void {
  const aboutJob = { params: idParams, response: { 200: dataJob } };

  api.get(
    "/data-jobs",
    describe("listDataJobs", "List running and recent jobs", { response: { 200: dataJobList } }),
    async ({ client }) => ({ jobs: (await client.treeOps.all()).map(dataJobOf) }),
  );

  api.post(
    "/data-jobs",
    describe("startDataJob", "Load, free, persist or replicate a file or tree", {
      body: newDataJob,
      response: { 201: dataJob },
    }),
    async ({ client, body: { kind, path, pattern, replicas, bytesPerSecond } }, reply) => {
      const job = {
        what: kind,
        pattern: pattern && fromApiPath(pattern),
        replicas,
        bytesPerSecond,
      };
      const started = await client.treeOps.startDataJob(fromApiPath(path), job);
      return reply.code(201).send(dataJobOf(started));
    },
  );

  api.get(
    "/data-jobs/:id",
    describe("getDataJob", "Show a job's progress", aboutJob),
    async ({ client, params }) => dataJobOf(await client.treeOps.get(params.id as TreeOpId)),
  );

  api.post(
    "/data-jobs/:id/cancel",
    describe("cancelDataJob", "Stop a job without undoing its work", aboutJob),
    async ({ client, params }) => {
      await client.treeOps.cancel(params.id as TreeOpId);
      return dataJobOf(await client.treeOps.get(params.id as TreeOpId));
    },
  );
}
