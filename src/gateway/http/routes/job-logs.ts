/**
 * Routes that read what jobs print, and the files of failed ones. A cursor holds all state, so any
 * gateway can continue it.
 */
import { Readable } from "node:stream";
import { failedRunOf, failureListOf } from "../../../api/failed-runs.ts";
import { fromApiPath } from "../../../api/paths.ts";
import {
  failedFileQuery,
  failedRun,
  failureList,
  failureQuery,
} from "../../../api/schemas/failed-runs.ts";
import { fileBytes } from "../../../api/schemas/files.ts";
import * as schemas from "../../../api/schemas/job-logs.ts";
import { affectedJobs, jobParams } from "../../../api/schemas/lineage.ts";
import { type WatchCursor, watchStart } from "../../../client/lineage/logs/job-logs.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { LineageId, WriteId } from "../../../lib/ids.ts";
import type { Api } from "../api.ts";
import { describeIn } from "./describe.ts";

const describe = describeIn("lineage");
/** Browsers must never render a job's file. */
const binaryType = "application/octet-stream";

export function jobLogRoutes(api: Api): void {
  api.get(
    "/lineage/jobs/:id/logs",
    describe("getJobLogs", "Read the standard output and error of one attempt of a job", {
      params: jobParams,
      querystring: schemas.jobLogQuery,
      response: { 200: schemas.jobLogPage },
    }),
    async ({ client, params, query }) => {
      const [continued = 0, offset = 0] = numbersOf(query.after ?? "0.0");
      const resolve = () => client.jobs.resolve(params.id);
      const { lineage, attempt, place } = await client.failedRuns.findLog(
        params.id,
        continued || query.attempt,
        resolve,
      );
      const epoch = attempt ?? (await client.lineages.get(lineage)).attempts.at(-1)?.epoch;
      if (epoch === undefined) return { entries: [], next: "0.0", more: false, finished: false };
      const page = await client.jobLogs.page({ lineage, epoch: epoch as WriteId, offset, place });
      const { entries, next, more, isFinished } = page;
      return { entries, next: `${epoch}.${next.offset}`, more, finished: isFinished };
    },
  );

  api.get(
    "/lineage/failures",
    describe("listFailures", "List the jobs whose last run has failed and left no record", {
      response: { 200: failureList },
    }),
    async ({ client }) => failureListOf(await client.failedRuns.withdrawn()),
  );

  api.get(
    "/lineage/jobs/:id/failure",
    describe("getJobFailure", "Describe a failed attempt of a job, and list its kept files", {
      params: jobParams,
      querystring: failureQuery,
      response: { 200: failedRun },
    }),
    async ({ client, params, query }) =>
      failedRunOf(await client.failedRuns.get(params.id, query.attempt)),
  );

  api.get(
    "/lineage/jobs/:id/failure/content",
    describe("readJobFailureFile", "Read a kept file of a failed attempt", {
      params: jobParams,
      querystring: failedFileQuery,
      response: {
        200: { description: "The file", content: { [binaryType]: { schema: fileBytes } } },
      },
    }),
    async ({ client, params, query }, reply) => {
      const { files } = await client.failedRuns.get(params.id, query.attempt);
      const path = fromApiPath(query.path);
      const file = files.find((each) => each.kind === "file" && each.path === path);
      if (file === undefined)
        throw new WeirError("NotFound", `Cannot read "${path}": the attempt has no such file`);
      return reply.type(binaryType).send(Readable.from(client.failedRuns.read(file)));
    },
  );

  api.delete(
    "/lineage/jobs/:id/failure",
    describe("deleteJobFailures", "Remove the failed attempts and the checkpoints of a job", {
      params: jobParams,
      response: { 200: affectedJobs },
    }),
    async ({ client, params }) => ({ ids: await client.failedRuns.remove(params.id) }),
  );

  api.get(
    "/lineage/output",
    describe("getWatchedOutput", "Read the output of all jobs that a run or repro request runs", {
      querystring: schemas.outputQuery,
      response: { 200: schemas.outputPage },
    }),
    async ({ client, query: { watch, after } }) => {
      const page = await client.jobLogs.watched(watch, after ? cursorOf(after) : watchStart);
      return { ...page, next: textOf(page.next) };
    },
  );
}

function textOf({ position: { list, index, newest }, open }: WatchCursor): string {
  const triples = open.map(({ lineage, epoch, offset }) => [lineage, epoch, offset]);
  return [[list, index, newest], ...triples].map((triple) => triple.join(".")).join("_");
}

function cursorOf(text: string): WatchCursor {
  const [first, ...rest] = text.split("_").map(numbersOf);
  const [list, index, newest] = first as [number, number, number];
  const triples = rest as [LineageId, WriteId, number][];
  const open = triples.map(([lineage, epoch, offset]) => ({ lineage, epoch, offset }));
  return { position: { list, index, newest }, open };
}

function numbersOf(text: string): number[] {
  return text.split(".").map(Number);
}
