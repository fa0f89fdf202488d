/** Routes that tell what is cached, and who uses it. */
import { cachedDataOf, topOf } from "../../../api/cache.ts";
import { fromApiPath } from "../../../api/paths.ts";
import * as schemas from "../../../api/schemas/cache.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { Api } from "../api.ts";
import { describeIn } from "./describe.ts";

export function cacheRoutes(api: Api): void {
  api.get(
    "/files/cached",
    describeIn("files")("getCached", "Show how much of a file or tree is cached, or wait for it", {
      querystring: schemas.cachedQuery,
      response: { 200: schemas.cachedData },
    }),
    async ({ client, query: { exact, knownOnly, wait: percent, timeoutMs, ...query } }, reply) => {
      const [path, leaving] = [fromApiPath(query.path), new AbortController()];
      const { signal } = leaving;
      reply.raw.once("close", () =>
        leaving.abort(new WeirError("Cancelled", "Cannot measure: the client has left")),
      );
      const survey = await (percent === undefined
        ? client.cache.measure(path, { exact, lists: !knownOnly, signal })
        : client.cache.waitFor(path, { percent, timeoutMs, signal }));
      return cachedDataOf(path, survey);
    },
  );

  api.get(
    "/top",
    describeIn("cluster")("getTop", "Show the users and paths that use the cache the most", {
      querystring: schemas.topQuery,
      response: { 200: schemas.top },
    }),
    async ({ client, query }) => topOf(await client.cache.top(fromApiPath(query.path), query)),
  );
}
