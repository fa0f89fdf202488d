/** Routes for the earlier runs of jobs. Ordinary users see only their own. */
import { checkoutOf, diffOf, taggedOf } from "../../../api/history.ts";
import { fromApiPath } from "../../../api/paths.ts";
import * as schemas from "../../../api/schemas/history.ts";
import { waitQuery } from "../../../api/schemas/lineage.ts";
import { sortRuns } from "../../../client/lineage/history/parameters.ts";
import type { CheckoutStep } from "../../../client/lineage/history/runs.ts";
import { summariesOf, summaryOf } from "../../../client/lineage/history/summaries.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { Api } from "../api.ts";
import { describeIn } from "./describe.ts";
import { waitFor } from "./recovery.ts";

const describe = describeIn("lineage");

export function historyRoutes(api: Api): void {
  api.get(
    "/lineage/runs",
    describe("listRuns", "List the runs of a job, by default newest first", {
      querystring: schemas.runsQuery,
      response: { 200: schemas.lineageRuns },
    }),
    async ({ client, query: { path, job, ...order } }) => {
      if ((path === undefined) === (job === undefined)) {
        throw new WeirError("InvalidArgument", 'Cannot list runs: expected either "path" or "job"');
      }
      const runs =
        job === undefined
          ? await client.runs.ofPath(fromApiPath(path!))
          : await client.runs.ofJob(job);
      return { runs: sortRuns(summariesOf(runs), order) };
    },
  );

  api.get(
    "/lineage/runs/:run",
    describe("getRun", "Show a run", {
      params: schemas.runParams,
      response: { 200: schemas.lineageRun },
    }),
    async ({ client, params }) => summaryOf(await client.runs.get(params.run)),
  );

  api.get(
    "/lineage/runs/:run/diff",
    describe("diffRuns", "Compare the code, parameters, files and metrics of two runs", {
      params: schemas.runParams,
      querystring: schemas.diffQuery,
      response: { 200: schemas.runDiff },
    }),
    async ({ client, params, query }) => diffOf(await client.runs.diff(params.run, query.to)),
  );

  api.post(
    "/lineage/runs/:run/checkout",
    describe("checkoutRun", "Put the outputs of a run and its upstream runs back at their paths", {
      params: schemas.runParams,
      querystring: waitQuery,
      body: schemas.checkoutRequest,
      response: { 200: schemas.checkoutResult },
    }),
    async ({ client, params, query, body }, reply) => {
      const steps: CheckoutStep[] = [];
      const done = await waitFor(reply, query.waitMs, (signal) =>
        client.runs.checkout(params.run, { ...body, signal, onStep: (step) => steps.push(step) }),
      );
      return done === undefined ? { finished: false, steps, warnings: [] } : checkoutOf(done);
    },
  );

  api.put(
    "/lineage/runs/:run/tags/:tag",
    describe("tagRun", "Tag a run, which keeps it and its upstream runs until the tag is removed", {
      params: schemas.tagParams,
      querystring: schemas.tagQuery,
      response: { 200: schemas.tagResult },
    }),
    async ({ client, params, query }) =>
      taggedOf(await client.runs.tag(params.run, params.tag, query)),
  );

  api.delete(
    "/lineage/runs/:run/tags/:tag",
    describe("untagRun", "Remove a tag from a run", {
      params: schemas.tagParams,
      response: { 200: schemas.lineageRun },
    }),
    async ({ client, params }) => summaryOf(await client.runs.untag(params.tag, params.run)),
  );
}
