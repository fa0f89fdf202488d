/** Routes for the state of the cluster, its upgrade, its problems and its workers. */
import { clusterOf, workerOf } from "../../../api/cluster.ts";
import { reportCluster } from "../../../client/monitoring/cluster-report.ts";
import { checkHealth } from "../../../client/monitoring/problems.ts";
import { findNamedWorker, forgetWorker } from "../../../client/admin/workers.ts";
import type { WeirClient } from "../../../client/client.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { WorkerInfo } from "../../../rpc/protocol/types/workers.ts";
import type { Problem } from "../../../rpc/protocol/problems.ts";
import type { Gateway } from "../../context.ts";
import type { Api } from "../api.ts";
import * as schemas from "../../../api/schemas/cluster.ts";
import { idParams } from "../../../api/schemas/fields.ts";
import { describeIn } from "./describe.ts";

const describe = describeIn("cluster");
/** How long to wait for a master once the quorum is known to be lost. */
const outageTimeoutMs = 700;

export function clusterRoutes(api: Api, { config, quorum }: Gateway): void {
  const health = { config: { health: true } };
  const timeoutMs = () => (quorum.state === "lost" ? outageTimeoutMs : undefined);
  const aboutWorker = { params: idParams, response: { 200: schemas.workerDetail } };

  api.get(
    "/cluster",
    {
      ...health,
      ...describe("getCluster", "Show masters, elections, workers and capacity", {
        response: { 200: schemas.cluster },
      }),
    },
    async ({ client }) => clusterOf(await reportCluster(client.masters, config, timeoutMs())),
  );

  api.post(
    "/cluster/upgrade/finalize",
    describe("finalizeUpgrade", "Raise the cluster version, which cannot be undone", {
      body: schemas.finalizeRequest,
      response: { 200: schemas.finalizedUpgrade },
    }),
    ({ client, body }) =>
      client.masters.call(
        masterApi.finalizeUpgrade,
        { version: body?.version, force: body?.force === true },
        { deadlineMs: config.client.operationTimeoutMs, idempotent: true },
      ),
  );

  api.get(
    "/problems",
    {
      ...health,
      ...describe("listProblems", "List the conditions that need an operator", {
        response: { 200: schemas.problemList },
      }),
    },
    async ({ client }) => {
      const { problems, warnings } = await checkHealth(client.masters, config, timeoutMs());
      return { problems: problems.map(problemOf), warnings: warnings.map(problemOf) };
    },
  );

  api.get(
    "/workers",
    describe("listWorkers", "List the workers", { response: { 200: schemas.workerList } }),
    async ({ client }) => ({
      workers: (await client.replicas.workers({ countsDeleted: true })).map(workerOf),
    }),
  );

  api.get(
    "/workers/:id",
    describe("getWorker", "Show a worker and its unpersisted data", aboutWorker),
    ({ client, params }) => detailOf(client, params),
  );

  api.put(
    "/workers/:id/drain",
    describe("drainWorker", "Start moving unpersisted data off a worker", {
      ...aboutWorker,
      body: schemas.drainRequest,
    }),
    async ({ client, params, body }) => {
      await client.replicas.drain((await findWorker(client, params)).id, body ?? {});
      return detailOf(client, params);
    },
  );

  api.delete(
    "/workers/:id/drain",
    describe("undrainWorker", "Return a draining worker to service", aboutWorker),
    async ({ client, params }) => {
      await client.replicas.drain((await findWorker(client, params)).id, { end: true });
      return detailOf(client, params);
    },
  );

  api.delete(
    "/workers/:id",
    describe("forgetWorker", "Remove a stopped or unreachable worker from the cluster", {
      params: idParams,
      querystring: schemas.forgetQuery,
      response: { 200: schemas.forgottenWorker },
    }),
    async ({ client, params, query }) => ({
      lostBlockFiles: await forgetWorker(client.replicas, await findWorker(client, params), query),
    }),
  );
}

/** @throws WeirError `NotFound` */
export async function findWorker(client: WeirClient, { id }: { id: number }): Promise<WorkerInfo> {
  return findNamedWorker(String(id), await client.replicas.workers());
}

async function detailOf(client: WeirClient, params: { id: number }): Promise<schemas.WorkerDetail> {
  const worker = await findWorker(client, params);
  return { ...workerOf(worker), unpersisted: await client.replicas.unpersistedOn(worker.id) };
}

function problemOf(problem: Problem): schemas.ClusterProblem {
  return { ...problem, examples: [...problem.examples] };
}
