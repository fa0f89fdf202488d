/** Routes for the table of UFS mounts. */
import type { FastifyReply } from "fastify";
import { httpStatusOf, WeirError } from "../../../lib/errors.ts";
import { mountOf, savingsOf } from "../../../api/storage.ts";
import type { Gateway } from "../../context.ts";
import type { Api } from "../api.ts";
import { fromApiPath, toApiPath } from "../../../api/paths.ts";
import { sendProblem } from "../problem.ts";
import { pathQuery } from "../../../api/schemas/common.ts";
import * as schemas from "../../../api/schemas/mounts.ts";
import { describeIn } from "./describe.ts";
import { generationsOf } from "../../../api/data-sets.ts";
import { dataSet, dataSetQuery, fileList, fileListQuery } from "../../../api/schemas/data-sets.ts";

const describe = describeIn("mounts");

export function mountRoutes(api: Api, { quorum }: Gateway): void {
  /**
   * Awaits the creation or update of a mount, and returns whether it succeeded. If the cluster is
   * healthy but the UFS is unreachable, the request's settings are probably wrong, so respond with
   * 422 instead of 503.
   */
  const isAccepted = async (reply: FastifyReply, change: Promise<unknown>): Promise<boolean> => {
    try {
      await change;
      return true;
    } catch (error) {
      if (!(error instanceof WeirError) || httpStatusOf[error.code] < 500) throw error;
      const isRefusal =
        error.outcome === "notApplied" &&
        error.code !== "SessionExpired" &&
        error.code !== "DiskFull";
      if (!isRefusal || quorum.state !== "present") throw error;
      const workers = await reply.request.client.replicas.workers();
      if (!workers.some(({ state }) => state === "live")) throw error;
      sendProblem(reply, error, 422);
      return false;
    }
  };

  api.get(
    "/mounts",
    describe("listMounts", "List the mounts", { response: { 200: schemas.mountList } }),
    async ({ client }) => ({ mounts: (await client.mounts.all()).map(mountOf) }),
  );

  api.get(
    "/mounts/savings",
    describe("getCacheSavings", "Show the UFS bytes and requests that the cache has saved", {
      response: { 200: schemas.cacheSavings },
    }),
    async ({ client }) => savingsOf(await client.mounts.traffic()),
  );

  api.get(
    "/data-sets",
    describe("getDataSet", "List the generations of a data set, and its running build", {
      querystring: dataSetQuery,
      response: { 200: dataSet },
    }),
    async ({ client, query }) =>
      generationsOf(
        await client.dataSets.generations(fromApiPath(query.path), { withUsers: query.jobs }),
      ),
  );

  api.get(
    "/data-sets/files",
    describe("listDataSetFiles", "List the files below a directory of a data set, by their rank", {
      querystring: fileListQuery,
      response: { 200: fileList },
    }),
    async ({ client, query: { path, generation, from, limit, hosts } }) => {
      const list = await client.dataSets.fileList(fromApiPath(path), generation);
      const page = await list.slice(from, from + limit, { withHosts: hosts });
      const files = page.map((file) => ({ ...file, path: toApiPath(file.path) }));
      return {
        generation: list.generation,
        directory: toApiPath(list.directory),
        graceMs: list.graceMs,
        length: list.length,
        files,
      };
    },
  );

  api.post(
    "/mounts",
    describe("addMount", "Mount a UFS, or a union of several", {
      body: schemas.newMount,
      response: { 201: schemas.mount },
    }),
    async ({ client: { mounts }, body }, reply) => {
      const { uri, layers } = body;
      const path = fromApiPath(body.path);
      if (uri === undefined ? layers === undefined : (layers ?? body.writeLayer) !== undefined) {
        const expected = 'expected either "uri", or "layers" with an optional "writeLayer"';
        throw new WeirError("InvalidArgument", `Cannot mount at "${path}": ${expected}`);
      }
      const options = { ...body, asOf: body.asOf === undefined ? undefined : new Date(body.asOf) };
      const adding = layers
        ? mounts.addUnion(path, { ...options, layers })
        : mounts.add(path, uri!, options);
      if (!(await isAccepted(reply, adding))) return reply;
      return reply.code(201).send(mountOf(await mounts.get(path)));
    },
  );

  api.patch(
    "/mounts",
    describe("updateMount", "Change a mount while it is in use", {
      querystring: pathQuery,
      body: schemas.mountChanges,
      response: { 200: schemas.mount },
    }),
    async ({ client: { mounts }, query, body }, reply) => {
      const { path } = await mounts.get(fromApiPath(query.path));
      if (!(await isAccepted(reply, mounts.update(path, body)))) return reply;
      return mountOf(await mounts.get(path));
    },
  );

  api.delete(
    "/mounts",
    describe("removeMount", "Remove a mount; its files stay in the UFS", {
      querystring: schemas.unmountQuery,
      response: { 200: schemas.unmounted },
    }),
    async ({ client, query }) => ({
      discarded: await client.mounts.remove(fromApiPath(query.path), query),
    }),
  );
}
