/** Routes that start, watch and cancel background operations on files and trees. */
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { TreeOpId } from "../../../lib/ids.ts";
import type { TreeOpInfo } from "../../../rpc/protocol/types/tree-ops.ts";
import { dataJobOf } from "../../../api/policies.ts";
import type { Api } from "../api.ts";
import { fromApiPath } from "../../../api/paths.ts";
import {
  dataJob,
  dataJobList,
  type NewDataJob,
  newDataJob,
} from "../../../api/schemas/data-jobs.ts";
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
    describe("startDataJob", "Load, free, persist, replicate or restore a file or tree", {
      body: newDataJob,
      response: { 201: dataJob },
    }),
    async ({ client, body }, reply) => reply.code(201).send(dataJobOf(await start(client, body))),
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

function start({ treeOps }: WeirClient, body: NewDataJob): Promise<TreeOpInfo> {
  const { kind, pattern, replicas, bytesPerSecond, asOfMs, to, dryRun } = body;
  const path = fromApiPath(body.path);
  const refusal = (reason: string) =>
    new WeirError("InvalidArgument", `Cannot ${kind} "${path}": ${reason}`);
  if (kind !== "restore") {
    if ((asOfMs ?? to ?? dryRun) !== undefined)
      throw refusal("asOfMs, to and dryRun apply only to a restore");
    const job = { what: kind, pattern: pattern && fromApiPath(pattern), replicas, bytesPerSecond };
    return treeOps.startDataJob(path, job);
  }
  if (asOfMs === undefined) throw refusal("asOfMs is missing");
  if ((pattern ?? replicas ?? bytesPerSecond) !== undefined)
    throw refusal("pattern, replicas and bytesPerSecond do not apply to a restore");
  return treeOps.startRestore(path, { asOf: new Date(asOfMs), to: to && fromApiPath(to), dryRun });
}
