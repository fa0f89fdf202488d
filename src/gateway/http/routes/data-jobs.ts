/** Routes that start, watch and cancel background operations on files and trees. */
import type { TreeOpId } from "../../../lib/ids.ts";
import type { DataPolicyRun, TreeOpInfo } from "../../../rpc/protocol/namespace.ts";
import type { Api } from "../api.ts";
import { fromApiPath, toApiMessage, toApiPath } from "../paths.ts";
import { type DataJob, dataJob, dataJobList, newDataJob } from "../schemas/data-jobs.ts";
import { idParams } from "../schemas/fields.ts";
import { describeIn, epochMsOf } from "./describe.ts";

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

export function dataJobOf(treeOp: TreeOpInfo): DataJob {
  const { id, work, path, caller, totalBytes, leftMs } = treeOp;
  const job = work.kind === "data" ? work.job : undefined;
  const settings = work.kind === "migrate" ? work.migration : job;
  return {
    ...progressOf(treeOp),
    id,
    kind: work.kind === "data" ? work.job.what : work.kind,
    path: path && toApiPath(path),
    pattern: settings?.pattern && toApiPath(settings.pattern),
    replicas: job?.replicas,
    bytesPerSecond: settings?.bytesPerSecond,
    dryRun: work.kind === "migrate" && work.isDryRun,
    uid: caller?.uid,
    totalBytes,
    remainingMs: leftMs,
  };
}

export function progressOf(progress: TreeOpInfo | DataPolicyRun) {
  const { state, scanned, done, failed, movedBytes = 0 } = progress;
  // Recursive remove, chmod and chown have no filter, so the master does not count matches for
  // them. Report every processed entry as matched.
  const matched = Math.max(progress.matched, done + failed);
  return {
    ...{ state, scanned, matched, done, failed, movedBytes },
    startedAtMs: epochMsOf(progress.startedAt),
    processedBytes: progress.matchedBytes,
    failures: progress.failures.map(({ path, code, detail }) => ({
      path: toApiPath(path),
      code,
      detail: toApiMessage(detail),
    })),
    samples: progress.samples.map(toApiPath),
  };
}
